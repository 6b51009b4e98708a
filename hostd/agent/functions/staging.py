"""The directory that every function container gets as ``/run/hostd/lib``.

It holds what the runner and the SDK need and nothing of the daemon. Each start of the daemon makes
it anew, beside those that containers of earlier daemons still read; a link names the newest.
All images share its bytecode, so that comes from trusted interpreters only: the daemon's, the
system's, and the one with which the bundle was compiled for the default image. An image with
another Python gets bytecode of its own (``image_bytecode.py``).
"""

from __future__ import annotations

import contextlib
import importlib.util
import marshal
import os
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Collection, Iterable, Mapping
from importlib.machinery import SourceFileLoader
from pathlib import Path

import hostd
from hostd.errors import ContainerStartError, NotFoundError
from hostd.log import get_logger
from hostd.runner import libraries
from hostd.runtime.python_hook import AT_PYTHONS_START
from hostd.runtime.spec import IMPORT_DIRECTORY, MODAL_DIRECTORY
from hostd.shared import manual
from hostd.shared.default_image import DEBIAN_PYTHON

log = get_logger(__name__)

MODULES = ("__init__.py", "dockerconfig.py", "errors.py", "exception.py", "ids.py", "memory.py")
PACKAGES = ("sdk", "runner", "shared", "slurm")
LIBRARIES = ("cloudpickle",)
"""For values that the standard pickler refuses, also in images that do not have it."""
ENTRY_POINTS = "entry_points"
"""This directory has the SDK's metadata. Only the runner and ``import hostd`` put it on
``sys.path``, so that ``pip freeze`` in a container does not list hostd."""
_IMPORTER = f"""\
import os, sys
here = os.path.dirname(__file__)
sys.path[:] = [path for path in sys.path if path != here] + [os.path.dirname(here)]
sys.path.append(os.path.dirname(here) + "/{ENTRY_POINTS}")
del sys.modules["hostd"]
import hostd
"""

FOR_MODAL = "for_modal"
"""Below it, from the first container under the name ``modal`` on: what Modal's containers have."""
MODAL_LIBRARIES = (
    *("aiohttp", "aiohappyeyeballs", "aiosignal", "attr", "attrs", "frozenlist", "multidict"),
    *("propcache", "yarl", "idna", "typing_extensions", "certifi", "cbor2"),
)
"""The daemon's own copies. On another Python, aiohttp and its parts run without their C modules."""
_SITECUSTOMIZE = f"""\
import os, sys
from importlib.util import find_spec
here = os.path.dirname(__file__)
lib = here[: -len("/hostd/sdk/shim")]
sys.path[:] = [path for path in sys.path if path != here]
ours = sys.modules.pop("sitecustomize")
try:
    if find_spec("sitecustomize"):
        import sitecustomize
finally:
    sys.modules.setdefault("sitecustomize", ours)
    sys.path[:] = [here, "/root", *sys.path, lib, lib + "/{FOR_MODAL}"]
"""
"""Beside ``modal.py``, for child processes there: the libraries come behind the image's own."""
_adding = threading.Lock()

FOR_HOSTCTL = "for_hostctl"
"""Below it, from the first workspace on: ``bin/hostctl`` and the library that it needs."""
HOSTCTL_MODULES = ("clock.py",)
_HOSTCTL = Path(__file__).with_name("hostctl.sh")

COMPILE_TIMEOUT_S = 30.0
"""The first start after an installation compiles some hundred files, in about two seconds."""
_UNCHECKED_HASH = b"\x01\0\0\0"
"""Flags of bytecode that is used without a look at its source (PEP 552)."""


def stage(directory: Path, *, in_use: Collection[str] = ()) -> None:
    """Make the directory afresh; blocking.

    Args:
        directory: becomes a link to the one that is made.
        in_use: earlier ones that must stay.

    Raises:
        ContainerStartError: a part of this installation is missing.
    """
    for path in directory.parent.glob(f"{directory.name}-*"):
        if str(path) not in in_use:
            shutil.rmtree(path, ignore_errors=True)
    temporary = Path(tempfile.mkdtemp(prefix=f"{directory.name}-", dir=directory.parent))
    package = temporary / "hostd"
    package.mkdir(parents=True)
    source = Path(hostd.__file__).parent
    for name in MODULES:
        shutil.copy2(source / name, package / name)
    for name in PACKAGES:
        _copy_package(source / name, package / name)
    for name in LIBRARIES:
        _copy_package(_library(name), temporary / name)
    origins = {package: source, **{temporary / name: _library(name) for name in LIBRARIES}}
    modules = _modules(origins)
    modules |= _modules(_copy_private_libraries(package / "runner" / libraries.COPIES))
    (temporary / IMPORT_DIRECTORY).mkdir()
    shutil.copy2(AT_PYTHONS_START, hook := temporary / IMPORT_DIRECTORY / AT_PYTHONS_START.name)
    _copy_bytecode({**modules, hook: AT_PYTHONS_START})
    (temporary / IMPORT_DIRECTORY / "hostd.py").write_text(_IMPORTER)
    (temporary / MODAL_DIRECTORY).mkdir()
    shutil.copyfile(source / "sdk/shim/modal.py", temporary / MODAL_DIRECTORY / "modal.py")
    (package / "sdk/shim/sitecustomize.py").write_text(_SITECUSTOMIZE)
    _write_metadata(temporary / ENTRY_POINTS)
    _make_readable(temporary)
    directory.unlink(missing_ok=True)
    directory.symlink_to(temporary)


def _write_metadata(directory: Path) -> None:
    """Declare the entry point by which fsspec finds ``hostd://``, as an installed SDK does."""
    (metadata := directory / f"hostd-{hostd.__version__}.dist-info").mkdir(parents=True)
    (metadata / "METADATA").write_text(
        f"Metadata-Version: 2.1\nName: hostd\nVersion: {hostd.__version__}\n"
    )
    (metadata / "entry_points.txt").write_text(
        "[fsspec.specs]\nhostd = hostd.sdk.filesystem.VolumeFileSystem\n"
    )


def stage_for_modal(directory: Path) -> None:
    """Add the libraries of Modal's containers to a staged directory, once; blocking."""
    with _adding:
        if (directory / FOR_MODAL).exists():
            return
        temporary = Path(tempfile.mkdtemp(dir=directory))
        origins = {}
        for found in filter(None, map(importlib.util.find_spec, MODAL_LIBRARIES)):
            origin = Path(found.origin or "")
            if found.submodule_search_locations:
                _copy_package(origin.parent, temporary / found.name)
                origins[temporary / found.name] = origin.parent
            else:
                shutil.copyfile(origin, temporary / origin.name)
        _copy_bytecode(_modules(origins))
        _make_readable(temporary)
        temporary.rename(directory / FOR_MODAL)


def stage_for_hostctl(directory: Path) -> None:
    """Add the command line to a staged directory, once; blocking."""
    with _adding:
        if (directory / FOR_HOSTCTL).exists():
            return
        temporary = Path(tempfile.mkdtemp(dir=directory))
        shutil.rmtree(commands := directory / "hostd/cli", ignore_errors=True)
        origins = {
            commands: Path(hostd.__file__).with_name("cli"),
            temporary / "click": _library("click"),
        }
        for target, origin in origins.items():
            _copy_package(origin, target)
        _copy_bytecode(_modules(origins))
        for name in HOSTCTL_MODULES:
            shutil.copyfile(origins[commands].with_name(name), commands.with_name(name))
            commands.with_name(name).chmod(0o644)
        _copy_manual(directory / "hostd/docs")
        (temporary / "bin").mkdir()
        shutil.copyfile(_HOSTCTL, temporary / "bin/hostctl")
        for each in (commands, temporary):
            _make_readable(each)
        (temporary / "bin/hostctl").chmod(0o755)
        temporary.rename(directory / FOR_HOSTCTL)


def _copy_private_libraries(package: Path) -> dict[Path, Path]:
    """Make the package from which ``runner/libraries.py`` imports; return each copy's original."""
    # PyYAML works without its C half. cyaml.py would import that of the image's own PyYAML.
    unwanted = shutil.ignore_patterns("__pycache__", "*.so", "cyaml.py")
    origins = {package / name: _library(name) for name in libraries.NAMES}
    for target, origin in origins.items():
        shutil.copytree(origin, target, ignore=unwanted)
    (package / "__init__.py").touch()
    return origins


def _copy_manual(target: Path) -> None:
    try:
        pages = manual.pages()
    except NotFoundError as error:  # A workspace works without it.
        log.warning("hostctl manual will not work in workspaces", why=error.text)
        return
    for name in pages:
        (page := target / f"{name}.md").parent.mkdir(parents=True, exist_ok=True)
        page.write_text(manual.text_of(name), encoding="utf-8")
    _make_readable(target)


def _copy_package(source: Path, target: Path) -> None:
    shutil.copytree(source, target, ignore=shutil.ignore_patterns("__pycache__", "*.md", "*.c"))


def _library(name: str) -> Path:
    found = importlib.util.find_spec(name)
    if found is None or not found.submodule_search_locations:
        raise ContainerStartError(
            f"the library {name} is not installed", hint="install hostd again"
        )
    return Path(found.submodule_search_locations[0])


def _make_readable(directory: Path) -> None:
    """Containers may run as any user, and the daemon's umask may be strict."""
    for parent, _, names in os.walk(directory):
        os.chmod(parent, 0o755)  # noqa: S103 - they are read by any user of a container
        for name in names:
            os.chmod(os.path.join(parent, name), 0o644)


def _modules(origins: Mapping[Path, Path]) -> dict[Path, Path]:
    """Return the original of each module in these staged packages."""
    return {
        path: origin / path.relative_to(staged)
        for staged, origin in origins.items()
        for path in staged.rglob("*.py")
    }


def _copy_bytecode(modules: Mapping[Path, Path]) -> None:
    """Give staged modules the bytecode of their originals, where it outlasts this daemon."""
    others = {f"python{DEBIAN_PYTHON}"}
    if python := _other_interpreter():
        _compile(python, modules.values())
        others.add(python.name)
    tags = [f"cpython-{name.removeprefix('python').replace('.', '')}" for name in others]
    for path, origin in modules.items():
        (cache := path.with_name("__pycache__")).mkdir(exist_ok=True)
        header = importlib.util.MAGIC_NUMBER + _UNCHECKED_HASH
        header += importlib.util.source_hash(path.read_bytes())
        code = SourceFileLoader(path.stem, str(origin)).get_code(path.stem)
        own = cache / f"{path.stem}.{sys.implementation.cache_tag}.pyc"
        own.write_bytes(header + marshal.dumps(code))
        # Another Python checks its file against the source's size and time, which the copy keeps.
        for name in (f"{path.stem}.{tag}.pyc" for tag in tags):
            with contextlib.suppress(FileNotFoundError):
                shutil.copyfile(origin.with_name("__pycache__") / name, cache / name)


def _other_interpreter() -> Path | None:
    """The system's own Python, which some images have too, unless its bytecode is ours."""
    if (found := shutil.which("python3", path="/usr/bin:/bin")) is None:
        return None
    system = Path(found).resolve()
    ours = f"python{sys.version_info.major}.{sys.version_info.minor}"
    return None if system.name == ours else system


def _compile(python: Path, sources: Iterable[Path]) -> None:
    """Write the bytecode that is missing or stale; failing costs speed only."""
    try:
        subprocess.run(
            [python, "-IS", "-m", "compileall", "-qq", *sources],
            check=False,
            timeout=COMPILE_TIMEOUT_S,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            umask=0o022,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        log.warning("no bytecode for containers", python=str(python), error=str(error))
