"""The bundle's runtime: Python, SQLite, libfuse, hostd's libraries, crun, runc, catatonit and nft.

Python, its C libraries and runc are conda-forge's, which are built for an old glibc. Python
libraries are wheels for that glibc; pyfuse3 has none and is compiled with conda-forge's compiler.
catatonit, crun and nft are Debian 12's (``debian_programs.py``):
conda-forge has only crun, built without the mount API that containers in user namespaces need.
The versions of all but these three are those of the lock files (``lock.py``).
What names its own location names ``PLACEHOLDER``, until ``relocate.py`` runs.
"""

from __future__ import annotations

import json
import platform
import re
import shutil
import subprocess
import sysconfig
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path

from hostd.agent.functions import staging
from hostd.errors import ConfigError
from hostd.installation.conda import micromamba, tool
from hostd.installation.locks import CONDA_PLATFORMS, PYTHON, python_pins
from hostd.peer.upgrade import PROGRAMS
from hostd.runner import libraries
from hostd.shared.default_image import DEBIAN_PYTHON
from scripts.bundle import debian_programs, lock
from scripts.bundle.lock import CONDA_OPTIONS, GLIBC
from scripts.bundle.relocate import LIST, PLACEHOLDER

HERE = Path(__file__).parent
SITE_PACKAGES = f"lib/python{PYTHON}/site-packages"
PARTS = "share/hostd/parts.txt"
"""Lists the source, name and version of everything in the runtime."""
_UNNEEDED = (
    *("include", "sbin", "etc", "man", "conda-meta", "compiler_compat", "*-conda-linux-gnu"),
    *("share/[!l]*", "share/locale", "lib/pkgconfig", "lib/cmake", "lib/udev", "lib/terminfo"),
    *("lib/*.a", "lib/libtk*", "lib/libtcl*", "lib/t[ck]*", "lib/itcl*", "lib/tdbc*"),
    *("lib/thread*", "lib/sqlite3*", "lib/libgomp*", "lib/libpython*"),
    *(f"lib/python{PYTHON}/{name}" for name in ("test", "idlelib", "tkinter", "turtledemo")),
    *(f"lib/python{PYTHON}/{name}" for name in ("lib2to3", "config-*", "lib-dynload/_tkinter*")),
    *(f"{SITE_PACKAGES}/{name}" for name in ("bin", "setuptools*", "_distutils_hack", "*.pth")),
)
_STEP_TIMEOUT_S = 1_800


def make(archive: Path) -> None:
    """Write the runtime as a gzipped tar file.

    Raises:
        ConfigError: this machine does not fit, or the result would not run on others.
        subprocess.CalledProcessError: a step failed.
    """
    if platform.machine() not in CONDA_PLATFORMS or sysconfig.get_python_version() != PYTHON:
        raise ConfigError(
            f"this is Python {platform.python_version()} on {platform.machine()}",
            hint=f"bundles are made with Python {PYTHON} on {' or '.join(CONDA_PLATFORMS)};"
            " after make clean, make bundle fetches that Python",
        )
    with tempfile.TemporaryDirectory(prefix="hostd-runtime-", dir=archive.parent.resolve()) as name:
        tree, tools, wheels = (Path(name, each) for each in ("tree", "tools", "wheels"))
        conda = CONDA_PLATFORMS[platform.machine()]
        compiler = (f"gcc_{conda}", f"sysroot_{conda}=2.17", "pkg-config", "patchelf")
        specs = lock.conda_specs(conda)
        _create_environment(
            tree, "--always-copy", "--relocate-prefix", PLACEHOLDER, *specs.values()
        )
        lock.check_conda(tree, conda)
        _create_environment(tools, specs["python"], specs["pip"], specs["libfuse3"], *compiler)
        _install_libraries(tree, tools, wheels)
        _keep_licences(tree)
        _keep_programs(tree, patchelf=tools / "bin/patchelf")
        _trim(tree)
        _ignore_user_packages(tree)
        _check_glibc(tree)
        debian = debian_programs.debian_root(Path(name, "debian"))
        from_debian = debian_programs.copy_programs(debian, tree, patchelf=tools / "bin/patchelf")
        _list_parts(tree, specs.values(), from_debian)
        _run(tree / "bin/python3", "-I", "-m", "compileall", "-qq", "-f", "-s", tree, tree / "lib")
        staged = (*staging.LIBRARIES, *staging.MODAL_LIBRARIES, *libraries.NAMES, "click")
        compile_for_default_image(tree, staged)
        named = [path for path, data in _files(tree) if PLACEHOLDER.encode() in data]
        (tree / LIST).write_text("".join(f"{path.relative_to(tree)}\n" for path in named))
        pack(tree, archive)


def compile_for_default_image(tree: Path, names: Iterable[str]) -> None:
    """Add the default image's bytecode to packages that the daemon stages for containers."""
    python = tool(f"python={DEBIAN_PYTHON}") / "bin/python3"
    paths = [path for name in names if (path := tree / SITE_PACKAGES / name).exists()]
    _run(python, "-IS", "-m", "compileall", "-q", "-s", tree, *paths)


def pack(tree: Path, archive: Path) -> None:
    """Write a directory as a gzipped tar file that root owns and everybody may read."""
    owner = ("--owner=0", "--group=0", "--numeric-owner", "--mode=go+rX,go-w")
    _run("tar", "--sort=name", *owner, "-czf", archive, "-C", tree, ".")


def _run(*command: str | Path, env: dict[str, str] | None = None) -> None:
    subprocess.run(command, check=True, env=env, stdin=subprocess.DEVNULL, timeout=_STEP_TIMEOUT_S)


def _create_environment(prefix: Path, *arguments: str) -> None:
    _run(micromamba(), "create", *CONDA_OPTIONS, "--no-pyc", "--prefix", prefix, *arguments)


def _install_libraries(tree: Path, tools: Path, wheels: Path) -> None:
    pins, pyfuse3, others = python_pins(), tools / "pyfuse3.txt", tools / "others.txt"
    pyfuse3.write_text(pins.pop("pyfuse3"))
    others.write_text("\n".join(pins.values()))
    pip = (tools / "bin/python3", "-m", "pip", "--quiet", "--disable-pip-version-check")
    # Not from pip's cache: a wheel in it may be linked with this machine's glibc and libfuse.
    build = (
        "wheel",
        "--no-deps",
        "--no-cache-dir",
        "--wheel-dir",
        wheels,
        "--require-hashes",
        "-r",
        pyfuse3,
    )
    _run(micromamba(), "run", "--prefix", tools, *pip, *build)
    machine = platform.machine()
    minors = range(17, int(GLIBC.partition(".")[2]) + 1)
    tags = ["linux", "manylinux2014", *(f"manylinux_2_{minor}" for minor in reversed(minors))]
    options = [f"--platform={tag}_{machine}" for tag in tags]
    options += ["--only-binary=:all:", "--no-compile", "--upgrade", "--root-user-action=ignore"]
    install: tuple[str | Path, ...] = (
        *pip,
        "install",
        *options,
        "--no-deps",
        "--target",
        tree / SITE_PACKAGES,
    )
    # With --target, pip replaces a conda package's files, but leaves the record of its version.
    for name in pins:
        for record in (tree / SITE_PACKAGES).glob(f"{name}-*.dist-info"):
            shutil.rmtree(record)
    _run(*install, "--require-hashes", "-r", others)
    (tree / SITE_PACKAGES / "bin/py-spy").rename(tree / "bin/py-spy")
    _run(*install, next(wheels.glob("pyfuse3-*.whl")))
    for origin in (tree / SITE_PACKAGES).glob("*.dist-info/direct_url.json"):
        origin.unlink()


def _keep_licences(tree: Path) -> None:
    """Collect the licence of each conda package; wheels bring their own."""
    licences, lines = tree / "share/licenses", []
    for path in sorted((tree / "conda-meta").glob("*.json")):
        package = json.loads(path.read_text())
        lines.append(f"{package['name']} {package['version']} {package.get('license', '')}\n")
        texts = Path(package["extracted_package_dir"], "info/licenses")
        if texts.is_dir():
            shutil.copytree(texts, licences / package["name"], dirs_exist_ok=True)
    (licences / "conda-forge.txt").write_text("".join(lines))


def _keep_programs(tree: Path, *, patchelf: Path) -> None:
    """Leave Python alone in ``bin``, and put what the daemon starts into ``PROGRAMS``."""
    programs = tree / PROGRAMS
    programs.mkdir(parents=True)
    for name in ("runc", "py-spy"):
        (tree / "bin" / name).rename(programs / name)
    # OCI runtimes run a copy of themselves from memory (CVE-2019-5736), where $ORIGIN is no help.
    _run(patchelf, "--force-rpath", "--set-rpath", f"{PLACEHOLDER}/lib", programs / "runc")
    for path in (tree / SITE_PACKAGES / "pyfuse3").glob("*.so"):
        _run(patchelf, "--force-rpath", "--set-rpath", "$ORIGIN/../../..", path)
    for path in (tree / "bin").iterdir():
        if path.name not in ("python", "python3", f"python{PYTHON}"):
            path.unlink()


def _trim(tree: Path) -> None:
    for pattern in _UNNEEDED:
        for path in tree.glob(pattern):
            if path.is_dir() and not path.is_symlink():
                shutil.rmtree(path)
            else:
                path.unlink()
    (tree / LIST).parent.mkdir(parents=True)


def _ignore_user_packages(tree: Path) -> None:
    """Keep ~/.local out of this Python, as a virtual environment does."""
    site = tree / f"lib/python{PYTHON}/site.py"
    text, default = site.read_text(), "\nENABLE_USER_SITE = None\n"
    assert default in text, "site.py has this switch for distributors"
    site.write_text(text.replace(default, default.replace("None", "False")))


def _files(tree: Path) -> Iterator[tuple[Path, bytes]]:
    """Regular files with their content; no bytecode, which Python makes again when it is stale."""
    for path in sorted(tree.rglob("*")):
        if path.is_file() and not path.is_symlink() and path.suffix != ".pyc":
            yield path, path.read_bytes()


def _check_glibc(tree: Path) -> None:
    oldest = int(GLIBC.partition(".")[2])
    for path, data in _files(tree):
        if data.startswith(b"\x7fELF"):
            needed = max(map(int, re.findall(rb"\0GLIBC_2\.(\d+)", data)), default=0)
            if needed > oldest:
                raise ConfigError(
                    f"{path.relative_to(tree)} needs glibc 2.{needed}, hosts may have {GLIBC}",
                    hint="hold its package at an older version",
                )


def _list_parts(tree: Path, conda_specs: Iterable[str], from_debian: list[str]) -> None:
    lines = [f"conda-forge {spec.replace('==', ' ').replace('=', ' ')}" for spec in conda_specs]
    lines += [f"pypi {pin.split()[0].replace('==', ' ')}" for pin in python_pins().values()]
    lines += from_debian
    (tree / PARTS).write_text("".join(f"{line}\n" for line in sorted(lines)))
