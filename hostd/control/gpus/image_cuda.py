"""Finds the CUDA that an image's programs need, from its files. Nothing in it is executed."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

from hostd.build.python.image_files import ImageFiles, ReadBlob
from hostd.fs.tree import Tree
from hostd.runtime.gpu import cuda_compat
from hostd.shared.cuda import TORCH, Build, Version, dotted, numbers

TOOLKIT = "/usr/local/cuda"
_RUNTIME_PACKAGE = r"nvidia_cuda_runtime(?:_cu\d+)?-(\d+\.\d+).*\.dist-info"
_CONDA_PACKAGE = r"(?:cuda-version|cudatoolkit)-(\d+\.\d+).*\.json"
_COMPANION = r"(torch(?:vision|audio)-[0-9.]+)(?:\+\w+)?\.dist-info"
_TORCH_HEADER = "torch/include/ATen/cuda/CUDAConfig.h"
"""It has the flags with which nvcc has compiled PyTorch."""
LIBCUDA_BYTES_MAX = 128 << 20


def find_build(
    layers: Sequence[Tree], env: Mapping[str, str], read_blob: ReadBlob = lambda _: b""
) -> Build | None:
    """Return the build that decides where an image can use a GPU, or None if it has no CUDA.

    PyTorch comes first, and other packages come before the toolkit, because packages bring their
    own CUDA libraries.
    """
    files = ImageFiles(layers, read_blob)
    prefixes = files.prefixes(env)
    sites = files.sites(prefixes)
    build = next(filter(None, (_torch(files, each) for each in sites)), None)
    if (build is None or not build.cuda) and (version := _runtime(files, prefixes, sites, env)):
        build = Build("libraries", version)
    if build is None:
        return None
    libraries = [
        (numbers(release)[0], f"{directory}/libcuda.so.{release}")
        for directory in cuda_compat.DIRECTORIES
        for release in files.matches(directory, r"libcuda\.so\.([0-9]+\.[0-9.]+)")
    ]
    if not libraries:
        return build
    series, path = max(libraries)
    head = files.data(path, LIBCUDA_BYTES_MAX)[: cuda_compat.NOTES_BYTES_MAX]
    return build._replace(compat_driver=series, compat_branches=cuda_compat.branches_in(head))


def _torch(files: ImageFiles, site: str) -> Build | None:
    text = files.text(f"{site}/torch/version.py") if files.matches(site, "(torch)") else ""
    values = dict(re.findall(r"(?m)^(\w+)[^=\n]*= *['\"]?([\w.+]+)", text))
    if not (version := numbers(values.get("__version__", ""))) or "cuda" not in values:
        return None
    companions = tuple(each.replace("-", "==") for each in files.matches(site, _COMPANION))
    return Build(
        TORCH,
        numbers(values["cuda"])[:2],
        dotted(version),
        companions,
        architectures=_architectures(files.text(f"{site}/{_TORCH_HEADER}")),
    )


def _architectures(header: str) -> tuple[str, ...]:
    """Return the targets in flags such as ``-gencode;arch=compute_90,code=sm_90``."""
    codes = " ".join(re.findall(r"\bcode=([^;\s]+)", header))
    return tuple(sorted(set(re.findall(r"\b(?:sm|compute)_[0-9]{2,3}[af]?\b", codes))))


def _runtime(
    files: ImageFiles, prefixes: Sequence[str], sites: Sequence[str], env: Mapping[str, str]
) -> Version:
    """Return the version of the CUDA runtime. Of several, the oldest is the only certain need."""
    found = (
        [each for site in sites for each in files.matches(site, _RUNTIME_PACKAGE)]
        or [each for top in prefixes for each in files.matches(f"{top}/conda-meta", _CONDA_PACKAGE)]
        or files.matches(f"{TOOLKIT}/lib64", r"libcudart\.so\.(\d+\.\d+)[\d.]*")
        or files.matches(f"{TOOLKIT}/lib64", r"libcudart\.so\.(\d+)")
        or [env.get("CUDA_VERSION", "")]
    )
    return min(map(numbers, found))[:2]
