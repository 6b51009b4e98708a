"""Installs one version of nvcc into the image, laid out as NVIDIA's toolkit is.

The Python index has nvcc from CUDA 13 on, and conda-forge has that of CUDA 12. The libraries, such
as cuBLAS, are those that PyTorch has brought.
"""

from __future__ import annotations

import re
import shutil
from pathlib import Path

from hostd.runner.project.cuda_targets import numbers
from hostd.runner.project.pytorch import PyTorch
from hostd.runner.project.step import Step, StepError

HOME = Path("/opt/hostd-cuda")
STUBS = HOME / "lib/stubs"
"""Only the linker may look here. A job loads the libcuda of its host's driver."""
_ERROR_STUB_LIBRARY = 34
_LIBRARIES = ("cublas", "cusparse", "cusolver", "curand")
"""The headers of PyTorch include theirs."""


def is_available(version: str) -> bool:
    """Return whether this version of CUDA can be installed."""
    return numbers(version) >= (12,)


def install(step: Step, version: str, torch: PyTorch | None) -> Path:
    """Fill ``HOME`` with all but nvcc itself, and return the path of the real nvcc."""
    if not is_available(version):
        raise StepError(f"neither the Python index nor conda-forge has that of CUDA {version}")
    wheels: list[Path] = []
    libraries: tuple[str, ...] = ()
    if torch is not None and torch.cuda:
        wheels = sorted(torch.site_packages.glob("nvidia/*"))
        libraries = () if wheels else _LIBRARIES
    place = HOME / version
    major = numbers(version)[0]
    if major >= 13:
        programs = files = place / f"nvidia/cu{major}"
        if not place.exists():
            extras = ",".join(["nvcc", "nvvm", "crt", "cccl", "cudart", "profiler", *libraries])
            step.fetch_wheels(str(place), f"cuda-toolkit[{extras}]=={version}.*")
    else:
        programs = place
        if not place.exists():
            packages = ["cuda-nvcc-impl", f"cuda-version={version}"]
            packages += [f"lib{name}-dev" for name in libraries]
            step.run_conda_step(str(place), "", "", *packages, title=f"fetch nvcc {version}")
        files = next(place.glob("targets/*"))
    for wheel in wheels:
        _add_wheel(wheel, files)
    # Wheels cannot hold the links by which a linker finds a library.
    for library in sorted(files.glob("lib/*.so.*")):
        plain = library.with_name(library.name.partition(".so")[0] + ".so")
        if not plain.exists():
            _link(plain, library)
    _link(files / "lib64", files / "lib")
    for directory in (files / "include", files / "lib", files / "lib64", programs / "nvvm"):
        _link(HOME / directory.name, directory)
    for program in programs.glob("bin/*"):
        if program.name != "nvcc":
            _link(HOME / "bin" / program.name, program)
    Path("/etc/ld.so.conf.d").mkdir(exist_ok=True)
    # What an earlier step has compiled with another version keeps that version's runtime.
    Path(f"/etc/ld.so.conf.d/zz-hostd-cuda-{version}.conf").write_text(f"{files}/lib\n")
    step.ask("/sbin/ldconfig")
    return programs / "bin/nvcc"


def add_driver_stub(step: Step) -> None:
    """Let ``-lcuda`` link without a driver. NVIDIA's wheels lack the stub of its toolkit."""
    if (STUBS / "libcuda.so").exists():
        return
    headers = "".join(each.read_text(errors="replace") for each in HOME.glob("include/cuda*.h"))
    names = sorted(set(re.findall(r"\bcu[A-Z]\w+", headers)))
    source = step.scratch / "stub.c"
    with source.open("w") as file:
        file.write(f"static int stub(void) {{ return {_ERROR_STUB_LIBRARY}; }}\n")
        # Macros add these suffixes for programs with a default stream in each thread.
        for name in sorted({each + end for each in names for end in ("", "_ptds", "_ptsz")}):
            file.write(f'int {name}(void) __attribute__((alias("stub")));\n')
    STUBS.mkdir(exist_ok=True)
    words = ["-shared", "-fPIC", "-Wl,-soname,libcuda.so.1", "-o", str(STUBS / "libcuda.so")]
    if step.ask("cc", *words, str(source)) is None:
        step.warnings.append("the image's cc cannot build the driver's stub, so -lcuda cannot link")


def _add_wheel(wheel: Path, files: Path) -> None:
    """Add what the toolkit lacks. Headers are copied, because they include their neighbours."""
    for origin in (*wheel.glob("include/**/*"), *wheel.glob("lib/*.so*")):
        target = files / origin.relative_to(wheel)
        if origin.is_file() and not target.exists():
            target.parent.mkdir(parents=True, exist_ok=True)
            if origin.parent == wheel / "lib":
                _link(target, origin)
            else:
                shutil.copyfile(origin, target)


def _link(path: Path, target: Path) -> None:
    if path.is_symlink():
        path.unlink()
    if not path.exists():
        path.symlink_to(target)
