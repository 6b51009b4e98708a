"""Finds a C++ compiler with which an nvcc works, and installs one if the image's does not."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
from pathlib import Path

from hostd.runner.project.step import Step, StepError, say

_OLDEST_GCC = 9
"""The headers of PyTorch 2 refuse older ones."""
_PROBE = """\
#include <cmath>
#include <functional>
namespace probe {
template <typename T> struct Plain { using type = T; };
template <typename T, typename = void> struct Box { template <typename U> using As = U; };
template <typename T> using BoxOf = Box<typename Plain<T>::type>;
template <typename T> typename BoxOf<T>::template As<T> unbox(BoxOf<T> &box) {
    return box.operator typename BoxOf<T>::template As<T>();
}
}
__global__ void kernel() {}
"""
"""Some versions of nvcc accept a GCC for which they rewrite this kind of call wrongly. The pybind11
in older releases of PyTorch has one."""


def fitting_compiler(step: Step, nvcc: Path, include: Path) -> str:
    """Return the compiler for nvcc's ``-ccbin``, or nothing if it keeps the image's default."""
    if _works(step, nvcc):
        return ""
    limit = re.search(r"__GNUC__ > (\d+)", (include / "crt/host_config.h").read_text())
    say("hostd: this nvcc does not work with the image's g++, so it gets another")
    with contextlib.suppress(StepError):
        if shutil.which("apt-get"):
            step.run("apt-get", "update", "-qq")
        if not shutil.which("g++") and _install(step, "g++") and _works(step, nvcc):
            return ""
        for major in range(int(limit[1]) if limit else 0, _OLDEST_GCC - 1, -1):
            path = _install(step, f"g++-{major}")
            if path and _works(step, nvcc, "-ccbin", path):
                return path
    step.warnings.append(
        "nvcc may not work with the image's g++, and apt offers none that fits; if the build"
        " fails, choose a PyTorch for a later CUDA, or an --image with NVIDIA's toolkit"
    )
    return ""


def _works(step: Step, nvcc: Path, *options: str) -> bool:
    source = step.scratch / "probe.cu"
    source.write_text(_PROBE)
    words = ["-std=c++17", "-c", str(source), "-o", str(source.with_suffix(".o"))]
    return step.ask(str(nvcc), *options, *words) is not None


def _install(step: Step, name: str) -> str | None:
    """Return the path of a compiler, if the image has it or its distribution offers it."""
    install = ["apt-get", "install", "-qqy", "--no-install-recommends", name]
    # For a name that it lacks, apt would take the plus signs for a regular expression.
    offered = (step.ask("apt-cache", "pkgnames", name) or "").split()
    if not shutil.which(name) and name in offered:
        step.run(*install, env={**os.environ, "DEBIAN_FRONTEND": "noninteractive"})
    return shutil.which(name)
