"""A root file system for tests, made from this machine's own programs: a shell, some tools, Python.

Each program comes with the libraries that ``ldd`` names. Python is the one that runs the tests, at
/usr/local, with its standard library.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

TOOLS = (
    "sh",
    "cat",
    "echo",
    "true",
    "sleep",
    "id",
    "head",
    "ls",
    "stty",
    "mkdir",
    "kill",
    "env",
    "touch",
)
DIRECTORIES = ("bin", "etc", "root", "home/ana", "tmp", "proc", "sys", "dev", "usr/local/bin")
LEFT_OUT = shutil.ignore_patterns(
    *"test tests idlelib tkinter lib2to3 ensurepip site-packages dist-packages".split(),
    *"__pycache__ config-* turtledemo pydoc_data *.a _test* _tkinter*".split(),
)
PASSWD = "root:x:0:0:root:/root:/bin/sh\nana:x:1001:1002::/home/ana:/bin/sh\n"
GROUP = "root:x:0:\nana:x:1002:\nwheel:x:10:ana\n"


def build(root: Path) -> Path:
    """Fill a directory with a root file system; 1-2 s, some 60 MB with Python."""
    for directory in (
        "bin",
        "etc",
        "root",
        "home/ana",
        "tmp",
        "proc",
        "sys",
        "dev",
        "usr/local/bin",
    ):
        (root / directory).mkdir(parents=True, exist_ok=True)
    for name in TOOLS:
        path = shutil.which(name, path="/bin:/usr/bin")
        if path is not None:
            _put(Path(path), root / "bin" / name, root)
    (root / "etc/passwd").write_text(PASSWD)
    (root / "etc/group").write_text(GROUP)
    for library in put_python(root, Path(sys.base_prefix)):
        _put_library(library, root)
    return root


def put_python(root: Path, prefix: Path) -> set[Path]:
    """Copy the Python of a prefix to /usr/local, and return the C libraries that it needs."""
    name, local = f"python{sysconfig.get_python_version()}", root / "usr/local"
    (local / "bin").mkdir(parents=True, exist_ok=True)
    shutil.copy2(prefix / "bin" / name, local / "bin")
    for alias in ("python3", "python"):
        (local / "bin" / alias).symlink_to(name)
    shutil.copytree(prefix / "lib" / name, local / "lib" / name, ignore=LEFT_OUT, symlinks=True)
    modules = [prefix / each.relative_to(local) for each in local.glob("lib/*/lib-dynload/*.so")]
    needed = _libraries_of(prefix / "bin" / name, *modules)
    # conda's Python looks for its own libraries beside itself.
    for library in needed:
        if library.parent.resolve() == (prefix / "lib").resolve():
            shutil.copy2(library, local / "lib")
    return needed


def put_program(name: str, root: Path) -> None:
    """One program of this machine with its libraries, in /bin."""
    path = shutil.which(name, path="/bin:/usr/bin")
    assert path is not None, f"{name} is not here"
    _put(Path(path), root / "bin" / name, root)


def _put(source: Path, target: Path, root: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    shutil.copy2(source.resolve(), target)
    for library in _libraries_of(source):
        _put_library(library, root)


def _libraries_of(*programs: Path) -> set[Path]:
    listed = subprocess.run(
        ["ldd", *programs], capture_output=True, text=True, timeout=30, check=False
    )
    return {Path(os.path.normpath(each)) for each in re.findall(r"(/\S+) \(0x", listed.stdout)}


def _put_library(library: Path, root: Path) -> None:
    if not (target := root / library.relative_to("/")).exists():
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(library, target)
