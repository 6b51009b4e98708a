"""Reads, writes and removes the small files of a container with the fewest system calls.

Each call hands the interpreter lock to another thread. ``pathlib`` and ``shutil`` make three times
as many, which counts when many containers start and end at once.
"""

from __future__ import annotations

import os
import shutil
from pathlib import Path

_READ_BYTES = 16_384


def read_text(path: str | Path) -> str:
    """All of a file; OSError."""
    fd = os.open(path, os.O_RDONLY)
    try:
        data = b""
        while chunk := os.read(fd, _READ_BYTES):
            data += chunk
        return os.fsdecode(data)
    finally:
        os.close(fd)


def write_bytes(path: str | Path, data: bytes) -> None:
    """Make a file, or replace what it holds; OSError."""
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o666)
    try:
        while data:
            data = data[os.write(fd, data) :]
    finally:
        os.close(fd)


def remove_directory(path: Path) -> None:
    """Remove a directory that mostly holds files alone, as far as that is possible."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
        try:
            for name in os.listdir(fd):
                os.unlink(name, dir_fd=fd)
        finally:
            os.close(fd)
        os.rmdir(path)
    except OSError:
        shutil.rmtree(path, ignore_errors=True)
