"""Records that a daemon leaves for the next one.

They describe what runs, so they are of no use after a power failure and are never synced.
"""

from __future__ import annotations

import os
from pathlib import Path

import msgspec

from hostd.log import get_logger
from hostd.runtime.small_files import write_bytes

log = get_logger(__name__)


def write_note(path: Path, record: object) -> None:
    """Replace the file as a whole or not at all."""
    temporary = path.with_name(f".{path.name}")
    write_bytes(temporary, msgspec.msgpack.encode(record))
    os.replace(temporary, path)


def read_note[T](path: Path, kind: type[T]) -> T | None:
    """The record; None when there is none, or it is damaged."""
    try:
        return msgspec.msgpack.decode(path.read_bytes(), type=kind)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError) as error:
        log.warning("a note of an earlier daemon is damaged", path=str(path), why=str(error))
        return None


def read_notes[T](directory: Path, kind: type[T]) -> dict[str, T]:
    """All records of a directory that only root reads, by name; what is none is deleted."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    found = {}
    for path in sorted(directory.iterdir()):
        record = None if path.name.startswith(".") else read_note(path, kind)
        if record is None:
            path.unlink()
        else:
            found[path.name] = record
    return found
