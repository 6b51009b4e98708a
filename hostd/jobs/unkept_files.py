"""Finds the files that a job has written where they end with its container."""

from __future__ import annotations

import contextlib
import heapq
import os
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from hostd.jobs.saved_state import SavedPaths
from hostd.model.conflicts import PATHS_NAMED, files_text, path_text

NOTICED_BYTES: Final = 4 << 20
"""Less than this in the temporary directories is what programs leave there in the ordinary way."""
_TEMPORARY: Final = (
    *("/tmp/", "/dev/", "/run/", "/usr/local/etc/", "/usr/local/man/", "/opt/venv/"),
    *(f"/var/{each}/" for each in ("tmp", "lib", "lock", "log", "mail", "run", "spool")),
)
_SOFTWARE: Final = frozenset(
    (
        *("/run/hostd", "/bin", "/etc", "/lib", "/lib64", "/sbin", "/opt/conda"),
        *("/var/cache", "/var/lib/apt", "/var/lib/dpkg"),
        *(
            f"{top}/{each}"
            for top in ("/usr", "/usr/local")
            for each in ("bin", "include", "lib", "lib64", "libexec", "sbin", "share")
        ),
    )
)
_CACHES: Final = frozenset((".npm", ".nv", ".triton", "__pycache__", "site-packages"))
"""What is installed or cached can be had again, so it is no result."""
_IN_USE: Final = frozenset(("home", "mnt", "opt", "root", "tmp", "usr", "var"))
"""A volume is better mounted below these than over them."""


def describe_unkept(upper: Path, paths: SavedPaths) -> str:
    """Return a sentence that names such files and says how to keep them, or nothing. Blocks."""
    files = list(_unkept(upper, paths))
    if sum(size for size, path in files if path.startswith(_TEMPORARY)) < NOTICED_BYTES:
        files = [(size, path) for size, path in files if not path.startswith(_TEMPORARY)]
    if not files:
        return ""
    size_bytes = sum(size for size, _ in files)
    amount = f"{size_bytes / 2**20:,.0f} MiB" if size_bytes >= 2**20 else "files"
    ranked = ((not path.startswith(_TEMPORARY), size, path) for size, path in files)
    largest = [path for _, _, path in heapq.nlargest(PATHS_NAMED, ranked)]
    names = largest[0].split("/")[1:-1]
    way = f"write below {path_text(paths.directory)} or $HOSTD_OUTPUT"
    if names:
        place = "/".join(names[: 2 if names[0] in _IN_USE else 1])
        way = f"submit it with --volume {shlex.quote(f'NAME:/{path_text(place)}')}, or {way}"
    return (
        f"it wrote {amount} outside its kept directories, which are not saved:"
        f" {files_text(largest, len(files))}; to keep such files, {way}"
    )


def _unkept(upper: Path, paths: SavedPaths) -> Iterator[tuple[int, str]]:
    skipped = _SOFTWARE | {paths.directory, paths.output, paths.home, *paths.dropped}
    pending = [] if paths.directory == "/" else [""]
    while pending:
        above = pending.pop()
        # A path may be too long to open, and a full disk may just be losing these files.
        with contextlib.suppress(OSError), os.scandir(f"{upper}{above}") as entries:
            for entry in entries:
                if (path := f"{above}/{entry.name}") in skipped or entry.name in _CACHES:
                    continue
                if entry.is_dir(follow_symlinks=False):
                    pending.append(path)
                elif entry.is_file(follow_symlinks=False):
                    status = entry.stat(follow_symlinks=False)
                    # A file of the image whose attributes have changed has no blocks here.
                    if status.st_blocks or not status.st_size:
                        yield min(status.st_size, status.st_blocks * 512), path
