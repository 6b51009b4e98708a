"""Lets a step compile CUDA without a GPU: it names the lab's GPUs, and offers nvcc and ninja."""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path

from hostd.runner.project import cuda_targets, cuda_toolkit, pytorch
from hostd.runner.project.cuda_needs import missing_libraries
from hostd.runner.project.cuda_toolkit import HOME, STUBS
from hostd.runner.project.host_compiler import fitting_compiler
from hostd.runner.project.on_demand import Placeholders, write_script
from hostd.runner.project.pytorch import PyTorch
from hostd.runner.project.step import Step, StepError, say

NVCC = HOME / "bin/nvcc"
NINJA = Path("/opt/hostd-ninja/bin/ninja")
_USUAL_HOME = Path("/usr/local/cuda")
_KIB_PER_COMPILER = 9 << 20
"""One nvcc takes this much memory for flash-attn, and ninja alone starts one for each core."""
_LEAVE_OUT = """for word; do
    shift
    case $word in {patterns}) ;; *) set -- "$@" "$word";; esac
done
"""
_WITH_COMPILER = """case " $* ${{NVCC_PREPEND_FLAGS-}} ${{NVCC_CCBIN:+-ccbin}}" in
    *" -ccbin"*|*" --compiler-bindir"*) ;;
    *) set -- -ccbin {compiler} "$@";;
esac
"""
_THROUGH_CCACHE = """if [ -x {ccache} ]; then
    # pip and uv build in directories with random names, which must not be a part of the key.
    case $PWD in {cache}/*) base={cache};; *) base=/tmp;; esac
    CCACHE_BASEDIR=$base CCACHE_NOHASHDIR=1 CCACHE_COMPILERCHECK=content \\
    CCACHE_DIR={cache}/ccache CCACHE_SLOPPINESS=include_file_ctime,include_file_mtime \\
    exec {ccache} {compiler} "$@"
fi
"""
"""The cache is mounted only in builds, so a job runs the compiler directly."""


class CudaBuilds:
    """The compilers and variables of one step. Only what a build has called stays in the image."""

    def __init__(self, step: Step) -> None:
        self._step = step
        self._capabilities: list[str] = step.plan["cuda_architectures"]
        self._placeholders = Placeholders(step.scratch)
        self._defaults: dict[str, str] = {}
        self.has_compiled = False
        self._began_s = step.scratch.stat().st_ctime
        self._is_offered = False
        if self._capabilities:
            # They come last, so that the project's own nvcc and ninja win.
            paths = [*os.environ["PATH"].split(":"), str(NVCC.parent), str(NINJA.parent)]
            os.environ["PATH"] = ":".join(dict.fromkeys(paths))
            linked = [*filter(None, os.environ.get("LIBRARY_PATH", "").split(":")), str(STUBS)]
            os.environ["LIBRARY_PATH"] = ":".join(dict.fromkeys(linked))
            if shutil.which("ninja") is None:
                self._placeholders.add(NINJA, self._install_ninja)

    def prepare(self, torch: PyTorch | None) -> None:
        """Set everything up for builds against this PyTorch, or against one that is yet to come."""
        if not self._capabilities:
            return
        for name in self._defaults.keys() - self._step.variables.keys():
            os.environ.pop(name, None)
        own = self._version_of_own_nvcc()
        version = own or (self._version_for(torch) if torch else "")
        is_offered = not own and cuda_toolkit.is_available(self._version_for(torch))
        self._is_offered = is_offered
        wanted = cuda_targets.variables(cuda_targets.targets(self._capabilities, version))
        wanted["MAX_JOBS"] = str(_compilers_max())
        if (own or is_offered) and (torch is None or torch.cuda):
            wanted["FORCE_CUDA"] = "1"
        if is_offered:
            self._placeholders.add(NVCC, self._install_nvcc)
            if _USUAL_HOME.parent.is_dir() and not os.path.lexists(_USUAL_HOME):
                _USUAL_HOME.symlink_to(HOME)
            if self._step.plan["tool"] not in ("conda", "pixi"):  # These may bring an nvcc.
                wanted["CUDA_HOME"] = str(HOME)
        else:
            self._withdraw_nvcc()
        self._defaults = {name: value for name, value in wanted.items() if name not in os.environ}
        os.environ.update(self._defaults)

    def add_runtime(self) -> None:
        """Install the toolkit for extensions that were compiled before, and need its libraries."""
        step = self._step
        if self.has_compiled or not self._is_offered:
            return
        torch = pytorch.installed(step)
        if not (missing := missing_libraries(step, torch, self._began_s)):
            return
        say(f"hostd: {', '.join(missing)} needs the libraries of CUDA")
        try:
            self._placeholders.install(NVCC, torch)
        except StepError as error:
            say(f"hostd cannot install them: {error}")
        for name, library in missing_libraries(step, torch, self._began_s).items():
            step.warnings.append(f"{name} needs {library}, which the image's linker does not find")

    def close(self) -> None:
        """Remove the placeholders, and give the image the variables of what has been installed."""
        step = self._step
        self._withdraw_nvcc()
        self._placeholders.remove(NINJA)
        for failure in self._placeholders.failures():
            say(failure)
            step.warnings.append(f"{failure}; the build has gone on without it")
        absent = [str(each.parent) for each in (NVCC, NINJA) if not each.exists()]
        if "PATH" in step.variables or NVCC.exists() or NINJA.exists():
            step.export(PATH=":".join(e for e in os.environ["PATH"].split(":") if e not in absent))
        if self.has_compiled:
            step.export(CUDA_HOME=os.environ.get("CUDA_HOME", str(HOME)))
            step.export(LIBRARY_PATH=os.environ["LIBRARY_PATH"])

    def _withdraw_nvcc(self) -> None:
        self._placeholders.remove(NVCC)
        if not NVCC.exists() and _USUAL_HOME.resolve() == HOME:
            _USUAL_HOME.unlink()

    def _version_of_own_nvcc(self) -> str:
        """Return the version of an nvcc that the image or the project has brought, if any."""
        home = os.environ.get("CUDA_HOME", _USUAL_HOME)
        for path in (f"{home}/bin/nvcc", shutil.which("nvcc")):
            if path and Path(path).resolve() != NVCC:
                found = re.search(r"release (\d+\.\d+)", self._step.ask(path, "--version") or "")
                if found:
                    return found[1]
        return ""

    def _version_for(self, torch: PyTorch | None) -> str:
        of_torch = torch.cuda if torch else ""
        return os.environ.get("HOSTD_NVCC_VERSION") or of_torch or self._step.plan["nvcc_version"]

    def _install_ninja(self, _torch: PyTorch | None) -> None:
        new = NINJA.with_name("new")
        shutil.copy(self._step.python_tool("ninja") / "bin/ninja", new)
        new.replace(NINJA)

    def _install_nvcc(self, torch: PyTorch | None) -> None:
        step = self._step
        version = self._version_for(torch)
        suited = f"PyTorch {torch.version}" if torch and torch.cuda else "the lab's GPUs"
        say(f"hostd: the build gets the nvcc of CUDA {version} for {suited}")
        compiler = cuda_toolkit.install(step, version, torch)
        host_compiler = fitting_compiler(step, compiler, HOME / "include")
        cuda_toolkit.add_driver_stub(step)
        self._placeholders.install(NINJA, torch)
        known = (step.ask(str(compiler), "--list-gpu-arch") or "").split()
        patterns = []
        for capability in self._capabilities:
            architecture = f"compute_{capability.replace('.', '')}"
            if architecture not in known:
                # The variables name it if they were set before PyTorch was installed.
                patterns.append(f"-gencode=arch={architecture},*")
                step.warnings.append(
                    f"nvcc {version} cannot compile for the lab's GPUs of compute capability"
                    f" {capability}; choose other GPUs with --gpus TYPE, or another PyTorch"
                )
        ccache = self._ccache()
        if ccache and shutil.which("c++") in ("/usr/bin/c++", "/bin/c++"):
            write_script(Path("/usr/local/bin/c++"), self._launcher(ccache, Path("/usr/bin/c++")))
        leave_out = _LEAVE_OUT.format(patterns="|".join(patterns)) if patterns else ""
        choose = _WITH_COMPILER.format(compiler=host_compiler) if host_compiler else ""
        write_script(NVCC, leave_out + choose + self._launcher(ccache, compiler))
        self.has_compiled = True

    def _ccache(self) -> str:
        try:
            return self._step.conda_tool("ccache")
        except StepError:
            self._step.warnings.append(
                "ccache cannot be fetched from conda-forge, so the next build compiles the CUDA"
                " code of your own directories again"
            )
            return ""

    def _launcher(self, ccache: str, compiler: Path) -> str:
        cached = _THROUGH_CCACHE.format(ccache=ccache, cache=self._step.cache, compiler=compiler)
        return f'{cached if ccache else ""}exec {compiler} "$@"'


def _compilers_max() -> int:
    found = re.search(r"MemAvailable: +(\d+)", Path("/proc/meminfo").read_text())
    by_memory = int(found[1]) // _KIB_PER_COMPILER if found else 1
    return max(1, min(len(os.sched_getaffinity(0)), by_memory))
