"""Reads what is new in one file of metrics, and starts over if the file was rewritten."""

from __future__ import annotations

import os
import re
from typing import Final, NamedTuple

import msgspec

from hostd.errors import InvalidError
from hostd.jobs.results import records
from hostd.jobs.results.events import UnreadableError, read_events
from hostd.jobs.results.printed import PrintedLines
from hostd.jobs.results.series import SeriesSet
from hostd.jobs.results.tables import Table
from hostd.model.job_results import SourceKind
from hostd.runner.text_decoding import decode, encoding_of

PIECE_BYTES: Final = 256 << 10
"""So much is read at a time. A longer line is passed over, and so is a larger JSON document."""
MARK_BYTES: Final = 256
_KINDS: Final[dict[SourceKind, re.Pattern[str]]] = {
    "events": re.compile(r"tfevents"),
    "csv": re.compile(r"(?i)\.[ct]sv$"),
    "jsonl": re.compile(r"(?i)\.(?:jsonl|ndjson)$"),
    "json": re.compile(r"(?i)\.json$"),
    "text": re.compile(r"(?i)\.(?:log|out)$|(?<![a-z])(?:log|loss|metric).*\.txt$"),
}
_ANY_KIND = re.compile(r"(?i)tfevents|\.(?:[ct]sv|jsonl?|ndjson|log|out|txt)$")


def kind_of(name: str) -> SourceKind | None:
    """Return how a file of this name is read, or None if it is not."""
    if not _ANY_KIND.search(name):
        return None
    kind = next((kind for kind, pattern in _KINDS.items() if pattern.search(name)), None)
    return None if kind == "json" and records.holds_settings(name) else kind


class Piece(NamedTuple):
    """The next bytes of a file, with all that parsing them needs."""

    data: bytes
    left_bytes: int
    """The file has so many bytes from the beginning of the piece on."""
    marks: bytes
    """``FollowedFile`` has these marks at the beginning of the piece."""
    is_complete: bool
    """The writer has finished, so a last line counts without its newline."""


class FollowedFile(msgspec.Struct):
    """How far a file was read, and what it has given. Methods block and raise OSError."""

    name: str
    kind: SourceKind
    series: SeriesSet = msgspec.field(default_factory=SeriesSet)
    lines: PrintedLines = msgspec.field(default_factory=PrintedLines)
    table: Table = msgspec.field(default_factory=Table)
    offset: int = 0
    marks: bytes = b""
    """The first and the last bytes before the offset, by which a rewritten file is noticed."""
    stamp: tuple[int, int] = (0, 0)
    """The size and the time of the file when all of it had been read."""
    is_in_line: bool = False
    """The offset lies within a line that is passed over."""
    is_given_up: bool = False
    problem: str = ""
    unseen_bytes: int = 0
    """The marks end so far before the offset, because a large record was passed over."""
    counted_from: int | None = None
    """The offset from which lines are counted. It is not 0 if a part of the file was left out."""
    counted_lines: int = 0
    """So many lines end between there and the offset."""

    def is_rewritten(self, fd: int) -> bool:
        """Return whether what was read is no longer the beginning of the file."""
        if self.kind == "json" or os.fstat(fd).st_size < self.offset:
            return True
        return self.marks != _marks(fd, self.offset - self.unseen_bytes)

    def skip_to(self, fd: int, offset: int) -> None:
        """Leave out all before an offset, except for the header of a table."""
        if self.kind == "csv" and not self.table.columns:
            start = FollowedFile(self.name, self.kind, SeriesSet(score=self.series.score))
            if piece := start.next_piece(fd, min(offset, PIECE_BYTES // 16), is_complete=False):
                start.parse(piece)
            self.table = Table(columns=start.table.columns, delimiter=start.table.delimiter)
        self.offset = offset
        self.counted_from, self.counted_lines = None, 0
        self.marks = _marks(fd, offset)
        self.is_in_line = not self.marks.endswith((b"\n", b"\r"))

    def next_piece(self, fd: int, size_bytes: int, *, is_complete: bool) -> Piece | None:
        """Return what ``parse`` takes next, or None if nothing is left."""
        left_bytes = size_bytes - self.offset
        if self.is_given_up or left_bytes <= 0:
            return None
        data = os.pread(fd, min(PIECE_BYTES, left_bytes), self.offset)
        return Piece(data, left_bytes, _marks(fd, self.offset), is_complete)

    def parse(self, piece: Piece) -> bool:
        """Add the points of a piece, and return whether the file may have more."""
        data, left_bytes, marks, is_complete = piece
        if self.counted_from is None:
            self.counted_from = self.offset
        is_last = len(data) == left_bytes
        try:
            if self.kind == "json" and self._read_document(data, is_last):
                return False
            if self.kind == "events":
                used = read_events(self.series, data, left_bytes)
            else:
                used = self._read_lines(data, is_complete and is_last)
        except (UnreadableError, InvalidError) as error:
            self.is_given_up = True
            self.problem = error.text if isinstance(error, InvalidError) else str(error)
            used = len(data)
        self.offset += used
        self.marks = _marks_after(marks, data[:used])
        self.unseen_bytes = max(used - len(data), 0)
        if self.kind in ("csv", "jsonl") and left_bytes > PIECE_BYTES and not self.series.by_name:
            self.is_given_up = True  # It is a data set.
        return 0 < used < left_bytes

    def _read_document(self, data: bytes, is_all: bool) -> bool:
        """Return False if the file has JSON lines, although its name ends in ``.json``."""
        head = self.marks or data
        whole = data if is_all else data[: _last_line_end(data, encoding_of(head))]
        text = self._decode(whole, head)
        document = None if self.offset else records.decoded(text)
        if document is None and isinstance(records.decoded(text.partition("\n")[0]), dict):
            self.kind = "jsonl"
            return False
        records.add_document(self.series, self.name, document)
        return True

    def _read_lines(self, data: bytes, is_all: bool) -> int:
        head = self.marks or data
        encoding = encoding_of(head)
        end = len(data) if is_all else _last_line_end(data, encoding)
        if not end:
            self.is_in_line |= len(data) == PIECE_BYTES
            return len(data) if len(data) == PIECE_BYTES else 0
        start = 0
        if self.is_in_line:  # The rest of that line may begin within a character.
            start, self.is_in_line = _first_line_end(data, encoding), False
        elif self.marks.endswith("\r".encode(encoding)) and data.startswith("\n".encode(encoding)):
            start = len("\n".encode(encoding))  # This line end has been counted.
        text = self._decode(data[start:end], head)
        self.counted_lines += text.count("\n") + text.count("\r") - text.count("\r\n")
        for line in re.split(r"[\r\n]+", text):
            if self.kind == "csv":
                self.table.read(self.series, line)
            elif self.kind == "text":
                self.lines.read(self.series, line)
            elif isinstance(record := records.decoded(line), dict):
                records.add_record(self.lines.rows, self.series, record)
        return end

    def _decode(self, data: bytes, head: bytes) -> str:
        name = f"{self.name} after byte {self.counted_from:,}" if self.counted_from else self.name
        return decode(data, name, head=head, first_line=self.counted_lines + 1)


def _last_line_end(data: bytes, encoding: str) -> int:
    """Return the length of the whole lines with which the data begins."""
    ends = [0]
    for mark in (each.encode(encoding) for each in "\n\r"):
        at = data.rfind(mark)
        while at > 0 and at % len(mark):  # These bytes belong to two characters.
            at = data.rfind(mark, 0, at + len(mark) - 1)
        if at >= 0:
            ends.append(at + len(mark))
    return max(ends)


def _first_line_end(data: bytes, encoding: str) -> int:
    """Return the length of the first line without its end."""
    ends = [len(data)]
    for mark in (each.encode(encoding) for each in "\n\r"):
        at = data.find(mark)
        while at > 0 and at % len(mark):  # These bytes belong to two characters.
            at = data.find(mark, at + 1)
        if at >= 0:
            ends.append(at)
    return min(ends)


def _marks(fd: int, offset: int) -> bytes:
    size = min(offset, MARK_BYTES)
    return os.pread(fd, size, 0) + os.pread(fd, size, offset - size)


def _marks_after(marks: bytes, data: bytes) -> bytes:
    """Return what ``_marks`` would find behind further bytes."""
    size = len(marks) // 2
    return (marks[:size] + data)[:MARK_BYTES] + (marks[size:] + data)[-MARK_BYTES:]
