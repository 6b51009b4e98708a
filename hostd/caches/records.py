"""Small records in files of their own. They are not synced, and a damaged one counts as absent."""

from __future__ import annotations

import os
import tempfile
from pathlib import Path

import msgspec


def read_record[T](path: Path, kind: type[T]) -> T | None:
    """Return the record in a file, or None if there is no whole one. Blocks."""
    try:
        return msgspec.msgpack.decode(path.read_bytes(), type=kind)
    except OSError, msgspec.DecodeError:
        return None


def write_record(path: Path, record: msgspec.Struct) -> None:
    """Replace a file in one step. Blocks, and raises OSError."""
    path.parent.mkdir(mode=0o700, exist_ok=True)
    descriptor, unfinished = tempfile.mkstemp(dir=path.parent)
    try:
        with open(descriptor, "wb") as file:
            file.write(msgspec.msgpack.encode(record))
        os.replace(unfinished, path)
    except BaseException:
        os.unlink(unfinished)
        raise
