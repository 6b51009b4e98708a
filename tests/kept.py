"""Files that take long to make, kept in the tests' cache: made once per machine and recipe."""

from __future__ import annotations

import fcntl
import hashlib
import shutil
from collections.abc import Callable
from pathlib import Path

from tests.daemon_process import CACHE


def kept(name: str, recipe: object, make: Callable[[Path], None]) -> Path:
    """The directory that ``make`` has filled; it is made again when the recipe's text changes."""
    top = CACHE / "kept"
    top.mkdir(parents=True, exist_ok=True)
    directory = top / f"{name}.{hashlib.sha256(repr(recipe).encode()).hexdigest()[:12]}"
    with (top / f"{name}-lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not directory.exists():
            # The newest other one stays: another checkout of this machine may be using it.
            for outdated in sorted(top.glob(f"{name}.*"), key=lambda p: p.stat().st_mtime)[:-1]:
                shutil.rmtree(outdated)
            unfinished = top / f"{name}-unfinished"
            shutil.rmtree(unfinished, ignore_errors=True)
            unfinished.mkdir()
            make(unfinished)
            unfinished.rename(directory)
    return directory
