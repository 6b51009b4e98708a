"""One container's log on a disk: its beginning, and beyond its limit the latest segments.

    <container id>.jsonl                        the beginning, as JSON lines of ``model.LogLine``
    <container id>.<offset>-<lines>.segment     a later part

An *offset* counts all bytes that were ever written to the log, and ``lines`` counts the lines
between the beginning and the segment. Each byte is written once. Rotation deletes the oldest
segment, so a log has at most one gap, in whose place readers get a line that counts what is gone.

All methods block. One thread writes a log, and any number of others may read it meanwhile.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

import msgspec

from hostd.model import LogLine
from hostd.runtime.logs.logread import (
    PAGE_BYTES,
    Cursor,
    Part,
    decoded,
    next_lines,
    offset_before,
)

SEGMENT_BYTES_MAX: Final = 4 * 2**20
SEGMENTS_KEPT: Final = 2
"""Beyond its limit, a log keeps one full segment and the one that grows."""
ID: Final = re.compile(r"[a-z]{2}-(?:[a-z]{1,8}-)?[0-9a-z]{1,40}")
"""The ids that may become file names. Those of workspaces have a second prefix, as in ``ct-w-``."""
_NAME: Final = re.compile(rf"({ID.pattern})\.(?:jsonl|([0-9]+)-([0-9]+)\.segment)")


class Segment(NamedTuple):
    """One file of a log. The beginning is the segment at offset 0."""

    offset: int = 0
    lines_before: int = 0
    size: int = 0

    @property
    def end(self) -> int:
        """The offset behind its last byte."""
        return self.offset + self.size


class Piece(NamedTuple):
    """Bytes that continue the copy of a log on another host."""

    segment_offset: int
    lines_before: int
    kept_from: int
    """The segments between the beginning and this offset have been deleted."""
    data: bytes


class SegmentedLog:
    """The files of one log."""

    __slots__ = ("may_be_cut", "path", "segments")

    def __init__(self, path: Path, found: Iterable[Segment] = ()) -> None:
        """``path`` is that of the beginning, and ``found`` is what an earlier daemon wrote."""
        self.path = path
        self.segments = tuple(sorted(found)) or (Segment(),)
        """The writer replaces this tuple after it has written, and before it deletes a file."""
        self.may_be_cut = self.size > 0
        """An earlier daemon may have been killed in the middle of a line."""

    @property
    def size(self) -> int:
        """The offset of the log's end. This does not block."""
        return self.segments[-1].end

    @property
    def kept_bytes(self) -> int:
        """The size of the log's files. This does not block."""
        return sum(each.size for each in self.segments)

    def path_of(self, segment: Segment) -> Path:
        """Return the file of a segment."""
        if not segment.offset:
            return self.path
        return self.path.with_suffix(f".{segment.offset}-{segment.lines_before}.segment")

    # --- writing -------------------------------------------------------------------------------

    def append(self, data: bytes, bytes_max: int) -> None:
        """Add whole lines. After an OSError, ``size`` shows how many of them were written."""
        segment_bytes = max(min(SEGMENT_BYTES_MAX, bytes_max // 8), 1)
        start = 0
        while start < len(data):
            last, kept = self.segments[-1], self.segments[:-1]
            room = (segment_bytes if last.offset else max(bytes_max, 1)) - last.size
            if room <= 0:
                last, kept, room = self._next_segment(), self.segments, segment_bytes
                if len(kept) > SEGMENTS_KEPT and self.kept_bytes >= bytes_max:
                    kept = (kept[0], *kept[2:])
            end = data.find(b"\n", start + room - 1) + 1 or len(data)
            self._write(kept, last, data[start:end])
            start = end

    def add_piece(self, piece: Piece) -> None:
        """Continue a copy with what ``piece_after`` has returned for its size."""
        last, kept = self.segments[-1], self.segments[:-1]
        if piece.segment_offset > last.offset:
            last, kept = Segment(piece.segment_offset, piece.lines_before), self.segments
        kept = tuple(each for each in kept if not 0 < each.offset < piece.kept_from)
        self._write(kept, last, piece.data)

    def _next_segment(self) -> Segment:
        last, lines = self.segments[-1], 0
        if last.offset:
            with contextlib.suppress(FileNotFoundError):
                lines = self.path_of(last).read_bytes().count(b"\n")
        return Segment(last.end, last.lines_before + lines)

    def _write(self, kept: tuple[Segment, ...], last: Segment, data: bytes) -> None:
        """Append all of the data or none to the last segment, and delete those not ``kept``."""
        self.path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        path = self.path_of(last)
        try:
            with path.open("ab") as file:
                file.write(data)
        except OSError:
            with contextlib.suppress(OSError):
                if last.size:
                    os.truncate(path, last.size)
                else:
                    path.unlink()
            raise
        self._keep_only((*kept, last._replace(size=last.size + len(data))))

    def _keep_only(self, segments: tuple[Segment, ...]) -> None:
        offsets = {each.offset for each in segments}
        gone = [each for each in self.segments if each.offset not in offsets]
        self.segments = segments or (Segment(),)
        for each in reversed(gone):
            with contextlib.suppress(OSError):
                self.path_of(each).unlink()

    def mend(self) -> None:
        """Cut off what follows the last whole line: a torn one, or zeros after a power cut."""
        with contextlib.suppress(OSError):
            while self.may_be_cut:
                *kept, last = self.segments
                with self.path_of(last).open("r+b") as file:
                    if (size := _end_of_last_line(file, last.size)) < last.size:
                        file.truncate(size)
                if size or not kept:
                    kept.append(last._replace(size=size))
                    self.may_be_cut = False
                self._keep_only(tuple(kept))
        self.may_be_cut = False

    def delete(self) -> None:
        """Delete all files."""
        self._keep_only(())

    # --- reading -------------------------------------------------------------------------------

    @contextlib.contextmanager
    def _opened(self) -> Iterator[list[tuple[Segment, BinaryIO]]]:
        """Open the segments of one moment, so that a rotation takes none from the reader."""
        while True:
            segments = self.segments
            with contextlib.ExitStack() as stack:
                opened: list[tuple[Segment, BinaryIO]] = []
                for each in segments:
                    with contextlib.suppress(FileNotFoundError, NotADirectoryError):
                        opened.append((each, stack.enter_context(self.path_of(each).open("rb"))))
                if len(opened) == len(segments) or self.segments is segments:
                    yield opened
                    return

    def parts(self, size: int) -> Iterator[Part | bytes]:
        """Yield the log up to an offset for ``last_lines``, the newest part first."""
        with self._opened() as opened:
            for number, (segment, file) in reversed(list(enumerate(opened))):
                yield _part(file, max(min(segment.end, size) - segment.offset, 0))
                if note := _gap_before(opened, number):
                    yield note

    def first_line(self) -> LogLine | None:
        """Return the log's first line, or None if it has none."""
        with self._opened() as opened:
            lines = (decoded(raw) for _, file in opened for raw in file)
            return next(filter(None, lines), None)

    def read_on(self, cursor: Cursor) -> tuple[list[LogLine], Cursor]:
        """Return a page of the lines after a cursor. At offset 0, its time finds the place."""
        with self._opened() as opened:
            for number, (segment, file) in enumerate(opened):
                part, start = _part(file, segment.size), max(cursor.offset - segment.offset, 0)
                if not cursor.offset and cursor.at_us:
                    start = offset_before(part, cursor.at_us)
                note = None
                if cursor.offset < segment.offset:
                    note = decoded(_gap_before(opened, number))
                while start < segment.size:
                    lines, (start, at_us) = next_lines(part, (), Cursor(start, cursor.at_us))
                    if lines:
                        notes = [note] if note is not None and note.at_us > cursor.at_us else []
                        return notes + lines, Cursor(segment.offset + start, at_us)
            return [], cursor._replace(offset=opened[-1][0].end if opened else cursor.offset)

    def content(self, *, from_offset: int = 0) -> Iterator[bytes]:
        """Yield the log as one stream of JSON lines, in blocks of whole lines."""
        with self._opened() as opened:
            if self.size and not opened:
                raise FileNotFoundError(f"{self.path} is gone")
            for number, (segment, file) in enumerate(opened):
                if segment.offset >= from_offset:
                    yield _gap_before(opened, number)
                    file.seek(0)
                    while block := file.read(PAGE_BYTES):
                        yield block + file.readline(PAGE_BYTES)

    def piece_after(self, size: int, bytes_max: int) -> Piece | None:
        """Return the next piece for a copy of this size, or None if the copy is complete."""
        with self._opened() as opened:
            for segment, file in opened:
                start = max(size - segment.offset, 0)
                file.seek(start)
                if data := file.read(max(min(segment.size - start, bytes_max), 0)):
                    kept_from = next((each.offset for each, _ in opened if each.offset), 0)
                    data = data[: data.rfind(b"\n") + 1] or data
                    return Piece(segment.offset, segment.lines_before, kept_from, data)
        return None


def find_logs(directory: Path) -> list[tuple[int, SegmentedLog]]:
    """Return the logs in a directory, each with the time of its last change."""
    found: dict[str, list[Segment]] = {}
    changed_us: dict[str, int] = {}
    with contextlib.suppress(FileNotFoundError, NotADirectoryError), os.scandir(directory) as files:
        for entry in files:
            if match := _NAME.fullmatch(entry.name):
                name, offset, lines = match.groups("0")
                status = entry.stat()
                found.setdefault(name, []).append(Segment(int(offset), int(lines), status.st_size))
                changed_us[name] = max(changed_us.get(name, 0), status.st_mtime_ns // 1_000)
    return [
        (changed_us[name], SegmentedLog(directory / f"{name}.jsonl", segments))
        for name, segments in found.items()
    ]


def note_like(line: LogLine, text: str, at_us: int) -> bytes:
    """Return an encoded line of hostd's own, with the container, call and rank of another line."""
    note = msgspec.structs.replace(line, stream="system", text=text, at_us=at_us)
    return msgspec.json.encode(note) + b"\n"


def _gap_before(opened: list[tuple[Segment, BinaryIO]], number: int) -> bytes:
    """Return the line that counts what is missing before a segment, or nothing if none is."""
    segment, file = opened[number]
    before = opened[number - 1][0].end if number else 0
    if segment.offset <= before:
        return b""
    file.seek(0)
    if (first := next(filter(None, map(decoded, file)), None)) is None:
        return b""
    text = (
        f"truncated: {segment.lines_before} lines beyond {before} bytes were dropped here;"
        " the log has the beginning and the end"
    )
    return note_like(first, text, first.at_us - 1)


def _part(file: BinaryIO, size: int) -> Part:
    return Part(Path(f"/proc/self/fd/{file.fileno()}"), size)


def _end_of_last_line(file: BinaryIO, size: int) -> int:
    while size > 0:
        start = file.seek(max(size - 2**14, 0))
        if (found := file.read(size - start).rfind(b"\n")) >= 0:
            return start + found + 1
        size = start
    return 0
