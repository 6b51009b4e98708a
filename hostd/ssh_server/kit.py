"""Gathers all that the server needs in one directory: ``python -m hostd.ssh_server.kit DIR``.

This program runs on the host. It imports the server, and then copies what this process consists
of: the loader, the C libraries, the interpreter and the Python packages. So the kit needs nothing
of an image, and fits every way in which hostd can be installed.
"""

from __future__ import annotations

import contextlib
import ctypes
import importlib
import marshal
import os
import shutil
import sys
from collections.abc import Iterator
from importlib.machinery import EXTENSION_SUFFIXES, SourceFileLoader
from importlib.util import MAGIC_NUMBER
from pathlib import Path

from hostd.linux import libc
from hostd.ssh_server import INTERPRETER, LATE_MODULES, LIBRARIES, LOADER, MODULES

LATE_LIBRARIES = ("libgcc_s.so.1", "libnss_files.so.2", "libnss_dns.so.2")
"""glibc opens these when it needs them. From 2.34 on, it has the last two built in."""
_BYTECODE_HEADER = MAGIC_NUMBER + bytes(12)


class _LoadedObject(ctypes.Structure):
    """The beginning of ``struct dl_phdr_info``."""

    _fields_ = (("address", ctypes.c_void_p), ("name", ctypes.c_char_p))  # type: ignore[mutable-override]


def main(kit: Path) -> None:
    """Fill an empty directory."""
    os.umask(0o022)
    for name in ("hostd.ssh_server.__main__", "runpy", *LATE_MODULES):
        importlib.import_module(name)
    for name in LATE_LIBRARIES:
        with contextlib.suppress(OSError):
            ctypes.CDLL(name)
    modules = dict(_module_files())
    for place, source in modules.items():
        _copy_module(source, kit / MODULES / place)
    extensions = {source.name for source in modules.values()}
    for library in _loaded_libraries():
        if library.name.startswith(("ld-", "ld64.")):
            _copy(library, kit / LOADER)
        elif library.name not in extensions:
            _copy(library, kit / LIBRARIES / library.name)
    _copy(Path("/proc/self/exe"), kit / INTERPRETER)
    # With this file Python has this one directory in its path, and ignores its variables.
    (kit / f"{INTERPRETER}._pth").write_text(f"{MODULES}\n")


def _module_files() -> Iterator[tuple[Path, Path]]:
    """Yield each module's place and file. Packages go whole, because they import parts late."""
    for name, module in list(sys.modules.items()):
        if (file := getattr(module, "__file__", None)) is None or name == "__main__":
            continue
        source, parts = Path(file), name.split(".")
        is_package = source.stem == "__init__"
        if parts[0] == "hostd":
            yield Path(*(parts if is_package else parts[:-1]), source.name), source
        elif len(parts) == 1 and is_package:
            for each in source.parent.rglob("*"):
                if each.name.endswith((".py", *EXTENSION_SUFFIXES)):
                    yield each.relative_to(source.parent.parent), each
        elif len(parts) == 1:
            yield Path(source.name), source


def _copy_module(source: Path, target: Path) -> None:
    if source.suffix != ".py":
        _copy(source, target)
        return
    code = SourceFileLoader(source.stem, str(source)).get_code(source.stem)
    target.parent.mkdir(parents=True, exist_ok=True)
    target.with_suffix(".pyc").write_bytes(_BYTECODE_HEADER + marshal.dumps(code))


def _copy(source: Path, target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    shutil.copyfile(source, target)
    target.chmod(0o755)


def _loaded_libraries() -> list[Path]:
    """Return the shared objects of this process under the names by which the loader knows them."""
    names: list[bytes] = []

    def note(loaded: ctypes._Pointer[_LoadedObject], _size: int, _data: int) -> int:
        names.append(loaded.contents.name)
        return 0

    arguments = (ctypes.POINTER(_LoadedObject), ctypes.c_size_t, ctypes.c_void_p)
    libc.c.dl_iterate_phdr(ctypes.CFUNCTYPE(ctypes.c_int, *arguments)(note), None)
    return [Path(os.fsdecode(name)) for name in names if name.startswith(b"/")]


if __name__ == "__main__":
    main(Path(sys.argv[1]))
