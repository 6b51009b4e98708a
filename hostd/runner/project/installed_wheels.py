"""Hands the wheels that uv or Poetry has installed over to the store, and compiles the rest.

It runs on the environment's Python. Its first argument is a file with the JSON of the restored
files (``previous_installs.py``). After Poetry, Poetry's cache and the lock follow.
"""

from __future__ import annotations

import compileall
import csv
import json
import os
import re
import site
import sys
import zipfile
from pathlib import Path

from hostd.runner.wheel_step import (
    Daemon,
    add_wheels,
    is_added,
    obstacle,
    recorded_paths,
    say,
    sha256_of,
)

_LOCKED_WHEEL = re.compile(r'file = "([^"/]+\.whl)", hash = "sha256:([0-9a-f]{64})"')


def main() -> None:
    """Tell the daemon which wheels it must add after the step."""
    daemon = Daemon()
    why = obstacle()
    if why is not None:
        daemon.give_up(why)
    try:
        wheels = _of_poetry(daemon, *map(Path, sys.argv[2:])) if sys.argv[2:] else []
        add_wheels(daemon, wheels, json.loads(Path(sys.argv[1]).read_bytes()))
    except (OSError, ValueError, csv.Error, zipfile.BadZipFile) as error:
        daemon.give_up(f"what was installed cannot be read: {error}")


def _of_poetry(daemon: Daemon, cache: Path, lock: Path) -> list[tuple[str, str]]:
    """Return the installed wheels that the lock names by their hash, and delete their files."""
    locked = dict(_LOCKED_WHEEL.findall(lock.read_text("utf-8")))
    downloads = [each for each in cache.glob("artifacts/**/*.whl") if each.name in locked]
    folders = sorted({Path(each).resolve() for each in site.getsitepackages()})
    marks = sorted(path for each in folders for path in each.glob("*.dist-info/INSTALLER"))
    installed = [each.parent for each in marks if each.read_bytes().startswith(b"Poetry")]
    wheels = []
    replaced: set[Path] = set()
    for info in installed:
        for archive in downloads:
            files = _installed_files(archive, info)
            if files and _is_stored(daemon, archive, locked[archive.name]):
                wheels.append((locked[archive.name], str(info.parent)))
                daemon.prepare(wheels[-1])
                replaced.update(files)
                break
        else:
            say(f"{info.stem} is not from the store: it is no wheel of an index, or was changed")
    for path in replaced:
        path.unlink()  # The daemon would otherwise hash it, only to replace it.
    for info in installed:
        _compile_remaining(info)
    return wheels


def _installed_files(archive: Path, info: Path) -> list[Path]:
    """Return the files that the daemon can add, if a package was installed from this archive."""
    if _words(archive.name)[: len(_words(info.stem))] != _words(info.stem):
        return []
    if (info / "direct_url.json").exists():
        return []
    with zipfile.ZipFile(archive) as wheel:
        for name in ("WHEEL", "METADATA"):
            member = f"{info.name}/{name}"
            if member not in wheel.namelist() or wheel.read(member) != (info / name).read_bytes():
                return []
        entries = [e for e in wheel.infolist() if is_added(e.filename) and not e.is_dir()]
    sizes = {info.parent / each.filename: each.file_size for each in entries}
    is_intact = all(path.is_file() and path.stat().st_size == size for path, size in sizes.items())
    return list(sizes) if is_intact else []


def _words(name: str) -> list[str]:
    return re.findall(r"[a-z0-9]+", name.lower())


def _is_stored(daemon: Daemon, archive: Path, sha256: str) -> bool:
    """Return whether the store has this archive, and send it if it has the lock's hash."""
    with archive.open("rb") as file:
        if sha256_of(file) != sha256:  # Poetry has built it, and its name is a published wheel's.
            return False
        if daemon.ask("find", sha256=sha256)["is_known"]:
            return True
        return bool(daemon.ask("keep", file).get("sha256") == sha256)


def _compile_remaining(info: Path) -> None:
    for name in recorded_paths(str(info)):
        if name.endswith(".py") and not name.startswith(("/", "../")):
            compileall.compile_file(os.path.join(info.parent, name), quiet=2)
