"""A container's log lines that no leader has acknowledged yet, kept to be sent again.

    <run>/backlog/<container id>.<time of the first line>     a segment: lines, each with its length

The files are in the run directory, so the next daemon finds them. The times of a container's lines
are made to rise strictly: a time names a line, in acknowledgements and wherever a line may arrive
twice. Beyond the bounds the oldest lines are dropped, and a ``system`` line takes their place.
"""

from __future__ import annotations

import contextlib
import os
from collections import deque
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import msgspec

from hostd.runtime.logs.lines import SYSTEM

SEGMENT_BYTES = 512 * 1024
SEGMENT_LINES = 1_000
"""A leader acknowledges at once when it has received a segment's worth of bytes or lines."""
CREDIT_SEGMENTS = 5
"""With more than so many segments' worth unacknowledged, a function's output waits."""
CONTAINER_BYTES_MAX = 16 * 2**20
"""Some 150,000 lines: a training that prints 40 a second, for an hour."""
HOST_BYTES_MAX = 128 * 2**20
"""Of all containers together; the run directory is in memory."""


class KeptLine(NamedTuple):
    """The arguments of ``ContainerEvents.container_line``."""

    stream: str
    text: bytes
    at_us: int


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(KeptLine).decode


@dataclass(slots=True)
class _Segment:
    path: Path
    size: int = 0
    lines: int = 0
    last_us: int = 0


class Backlogs:
    """The backlogs of one host, which share a bound."""

    def __init__(self, directory: Path, survivors: Collection[str]) -> None:
        """Keep what an earlier daemon left of these containers, and delete the rest."""
        self.directory = directory
        self.size = 0
        self._found: dict[str, list[Path]] = {}
        directory.mkdir(mode=0o700, exist_ok=True)
        for path in sorted(directory.iterdir()):
            if path.stem in survivors:
                self._found.setdefault(path.stem, []).append(path)
            else:
                path.unlink()

    def open(self, container_id: str) -> Backlog:
        """The backlog of a container, once."""
        return Backlog(self, container_id, self._found.pop(container_id, []))


class Backlog:
    """The unacknowledged lines of one container. Its files are in memory: nothing here waits."""

    def __init__(self, host: Backlogs, container_id: str, found: list[Path]) -> None:
        self.last_us = 0
        """Of the latest line."""
        self._host = host
        self._id = container_id
        self._segments: deque[_Segment] = deque()
        self._fd = -1
        """Of the last segment, while lines are added to it."""
        self._size = 0
        self._acknowledged_us = 0
        self._dropped = 0
        self._dropped_us = 0
        """Of the latest line that was dropped."""
        for path in found:
            times = [line.at_us for line in _read(path)]
            self.last_us = max([self.last_us, *times])
            self._segments.append(_Segment(path, 0, len(times), self.last_us))
            self._count(self._segments[-1], path.stat().st_size)

    def add(self, stream: str, text: bytes, at_us: int) -> int:
        """Keep a line; the time that it has from here on."""
        self.last_us = at_us = max(at_us, self.last_us + 1)
        data = _encode((stream, text, at_us))
        data = len(data).to_bytes(4, "big") + data
        try:
            segment = self._last_segment(at_us)
            is_whole = os.write(self._fd, data) == len(data)
        except OSError:
            is_whole, segment = False, None
        if segment is None or not is_whole:  # No space: the gap must be in one piece.
            self._seal()
            while self._segments:
                self._drop_oldest()
            self._dropped, self._dropped_us = self._dropped + 1, at_us
            return at_us
        segment.lines += 1
        segment.last_us = at_us
        self._count(segment, len(data))
        if segment.size >= SEGMENT_BYTES or segment.lines >= SEGMENT_LINES:
            self._seal()
            while self._segments and (
                self._size > CONTAINER_BYTES_MAX or self._host.size > HOST_BYTES_MAX
            ):
                self._drop_oldest()
        return at_us

    def holds(self, segments: int) -> bool:
        """Return whether it has at least as many bytes or lines as so many full segments."""
        lines = sum(each.lines for each in self._segments)
        return self._size >= segments * SEGMENT_BYTES or lines >= segments * SEGMENT_LINES

    def acknowledge(self, until_us: int) -> None:
        """A leader has stored the lines until this time."""
        if until_us <= self._acknowledged_us:
            return
        self._acknowledged_us = until_us
        self.last_us = max(self.last_us, until_us)  # The clock may have been set back.
        self._seal()
        while self._segments and self._segments[0].last_us <= until_us:
            self._delete(self._segments.popleft())
        if self._dropped_us <= until_us:
            self._dropped = 0

    def lines(self) -> Iterator[KeptLine]:
        """Those that are not acknowledged, oldest first, after the mark of any gap."""
        if self._dropped:
            text = f"up to {self._dropped} lines are lost here: no leader took them for too long"
            yield KeptLine(SYSTEM, text.encode(), self._dropped_us)
        for segment in tuple(self._segments):
            yield from (each for each in _read(segment.path) if each.at_us > self._acknowledged_us)

    def close(self) -> None:
        """Delete everything: the container has ended, and its follower knows."""
        self._seal()
        while self._segments:
            self._delete(self._segments.popleft())

    def _last_segment(self, at_us: int) -> _Segment:
        if self._fd < 0:
            path = self._host.directory / f"{self._id}.{at_us:020}"
            self._fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
            self._segments.append(_Segment(path))
        return self._segments[-1]

    def _seal(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def _count(self, segment: _Segment, size: int) -> None:
        segment.size += size
        self._size += size
        self._host.size += size

    def _drop_oldest(self) -> None:
        segment = self._segments.popleft()
        self._dropped += segment.lines
        self._dropped_us = max(self._dropped_us, segment.last_us)
        self._delete(segment)

    def _delete(self, segment: _Segment) -> None:
        self._count(segment, -segment.size)
        with contextlib.suppress(OSError):  # The next daemon's start deletes it.
            segment.path.unlink()


def _read(path: Path) -> Iterator[KeptLine]:
    """The lines of a segment, up to one that a killed daemon has left unfinished."""
    with contextlib.suppress(OSError, msgspec.DecodeError):
        data, at = memoryview(path.read_bytes()), 0
        while at < len(data):
            end = at + 4 + int.from_bytes(data[at : at + 4], "big")
            yield _decode(data[at + 4 : end])
            at = end
