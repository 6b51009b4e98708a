"""The source code of hostd's releases, with which tests make the data that users have."""

import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path

from tests.daemon_process import ROOT
from tests.kept import kept
from tests.support.pythons import python_of

COMMITS = {
    "0.1.0": "4e35cd1",
    "0.2.0": "0b5babb",
    "0.3.0": "8f7409b",
    "0.4.0": "a2e313b",
    "0.5.0": "f1d1db2",
    "0.6.0": "c0bfe41",
    "0.7.0": "70f3603",
}
SCHEMAS = {"0.1.0": 2, "0.2.0": 3, "0.3.0": 4, "0.4.0": 5, "0.5.0": 6, "0.6.0": 7, "0.7.0": 8}
"""The schema of each release's state."""
LAST = list(COMMITS)[-1]
PYTHON = "3.11"
"""The releases' bundles had this version, and so had the bytecode that their users stored."""


def tree_of_release(version: str) -> Path:
    """Return the files of a release. All tests share them, so none may change them."""
    recipe = COMMITS[version], sys.implementation.cache_tag, PYTHON
    return kept(f"release-{COMMITS[version]}", recipe, partial(_write_compiled, version))


def python_for(source: Path) -> str:
    """Return the interpreter, with a host's libraries, for a release's tree or for this code."""
    if (source / "hostd/migrations").exists():
        return sys.executable
    return str(kept("python-of-releases", (PYTHON, LAST), _write_environment) / "bin/python")


def _interpreter() -> str:
    """Debian's is preferred, because the first releases need system calls that conda's lacks."""
    return shutil.which(f"python{PYTHON}", path="/usr/bin") or python_of(PYTHON)


def _write_environment(directory: Path) -> None:
    """Install the last release's locked libraries, and pytest for the releases' test helpers."""
    python, options = directory / "bin/python", {"check": True, "timeout": 900}
    subprocess.run([_interpreter(), "-m", "venv", directory], **options)
    subprocess.run([python, "-m", "hostd.installation", "libraries"], cwd=tree_of_release(LAST), **options)  # fmt: skip
    subprocess.run([python, "-m", "pip", "install", "--quiet", "pytest"], **options)
    subprocess.run([python, "-m", "compileall", "-qq", directory / "lib"], check=False)


def unpack_release(version: str, directory: Path, *paths: str) -> Path:
    """Write the files of a release, or only those below ``paths``, into a directory."""
    directory.mkdir(parents=True, exist_ok=True)
    source = tree_of_release(version)
    names = paths or [each.name for each in source.iterdir()]
    subprocess.run(["cp", "-a", "--parents", *names, directory.absolute()], cwd=source, check=True)
    return directory


def _write_compiled(version: str, directory: Path) -> None:
    """Without bytecode, each test would compile the release's daemon and client again."""
    files = subprocess.check_output(["git", "archive", COMMITS[version]], cwd=ROOT)
    subprocess.run(["tar", "-xC", directory], input=files, check=True)
    for python in (sys.executable, _interpreter()):
        subprocess.run([python, "-m", "compileall", "-q", directory / "hostd"], check=True)
