"""Small real file systems."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

MIB = 2**20


@contextlib.contextmanager
def ext4_disk(place: Path, mib: int) -> Iterator[Path]:
    """Mount a file system. It has its files again when it is mounted at the same place again."""
    image = place.with_suffix(".disk")
    if not image.exists():
        place.mkdir(exist_ok=True)
        with image.open("wb") as file:
            file.truncate(mib * MIB)
        subprocess.run(["mkfs.ext4", "-q", "-m", "0", "-b", "4096", image], check=True, timeout=60)
    subprocess.run(["mount", "-o", "loop", image, place], check=True, timeout=60)
    try:
        yield place
    finally:
        subprocess.run(["sync", "-f", place], check=True, timeout=60)
        subprocess.run(["umount", "-l", place], check=True, timeout=60)
