"""Repairs the logs of containers that releases before 0.6.0 have written to.

They kept the end of a long log in ``<container id>.end``, where later ones keep segments.
"""

from __future__ import annotations

import errno
import json
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from hostd.errors import StorageFullError

_JOINING: Final = ".end-joins-at-"
_TAIL_BYTES: Final = 2**20
"""More than the longest line of a log takes."""


def migrate(data_dir: Path) -> None:
    """Leave each log as one first file and the segments that continue it."""
    logs = data_dir / "logs"
    try:
        for end in sorted(logs.glob("*/*.end")):
            first = end.with_suffix(".jsonl")
            size = first.stat().st_size if first.exists() else 0
            # The name records where the end belongs, so that a repeated step adds no line twice.
            end.rename(end.with_suffix(f"{_JOINING}{size}"))
        for end in sorted(logs.glob(f"*/*{_JOINING}*")):
            _join(end)
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        raise StorageFullError(
            f"the logs in {logs} cannot be migrated: {error.strerror}",
            hint="free space in data_dir",
        ) from error
    _drop_outdated_segments(logs)


def _join(end: Path) -> None:
    with end.with_suffix(".jsonl").open("ab") as first:
        first.truncate(int(end.suffix.removeprefix(_JOINING)))
        first.write(end.read_bytes())
        first.flush()
        os.fsync(first.fileno())
    end.unlink()


def _drop_outdated_segments(logs: Path) -> None:
    """Delete the segments of logs whose first file such a release has continued since."""
    segments: dict[Path, list[tuple[int, Path]]] = {}
    for path in logs.glob("*/*.*-*.segment"):
        container_id, _, place = path.stem.partition(".")
        if (offset := place.partition("-")[0]).isdecimal():
            first = path.with_name(f"{container_id}.jsonl")
            segments.setdefault(first, []).append((int(offset), path))
    for first, found in segments.items():
        found.sort()
        if 0 < _time_of_last_line(found[0][1]) < _time_of_last_line(first):
            # The oldest goes last, because a repeated step must come to the same verdict.
            for _, path in reversed(found):
                path.unlink()


def _time_of_last_line(path: Path) -> int:
    """Return 0 if the file has no whole line."""
    with suppress(FileNotFoundError), path.open("rb") as file:
        file.seek(max(path.stat().st_size - _TAIL_BYTES, 0))
        for line in reversed(file.read().splitlines()):
            with suppress(ValueError, KeyError, TypeError):
                return int(json.loads(line)["at_us"])
    return 0
