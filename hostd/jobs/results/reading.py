"""All that has been read of one attempt's log and files, and the steps that read on.

Methods block, and are for one thread at a time. Their limits are processor times of that thread
and of its steps in the pool, so a busy host reads later but not less.
"""

from __future__ import annotations

import contextlib
import math
import os
import re
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from hostd.errors import Error
from hostd.jobs.results.followed_file import PIECE_BYTES, FollowedFile
from hostd.jobs.results.names import split_goal
from hostd.jobs.results.parsing import parse_lines, parse_piece
from hostd.jobs.results.places import Place
from hostd.jobs.results.printed import PrintedLines
from hostd.jobs.results.series import SERIES_MAX, Point, SeriesSet
from hostd.jobs.results.step_runner import StepRunner
from hostd.jobs.results.stored import FILES, LOG, Results, StoredCurve, curve_of, pack_points
from hostd.jobs.results.unread import UnreadLine
from hostd.model import LogLine
from hostd.model.job_results import SourceKind
from hostd.runtime.logs.logread import Cursor

FILES_MAX: Final = 300
UNREAD_MAX: Final = 400
SEARCH_S: Final = 0.01
READ_S: Final = 0.3
LAST_SEARCH_S: Final = 0.2
LAST_READ_S: Final = 5.0
TOO_FAST: Final = "it grew faster than hostd reads"
LOG_HAS_GAP: Final = "points of the log may be missing, because some of its lines were dropped"
_GAP = re.compile(r"\d (?:lines|bytes) .*(?:were dropped|are lost)")
"""Matches the notes that stand in a log in place of its lines."""
SMALL_LINES: Final = 20
SMALL_BYTES: Final = 32 << 10
"""The daemon itself parses at most so many lines, or bytes of a file, in one step."""


def left_out(source: str, why: str) -> str:
    """Return the note for a source that was not read whole."""
    return f"points of {source} are left out: {why}"


class _Source(msgspec.Struct):
    shown: str
    access: str
    file: FollowedFile


class _State(msgspec.Struct):
    cursor: Cursor = Cursor()
    lines_read: int = 0
    """So many of the job's lines after the cursor have been read too."""
    printed: PrintedLines = msgspec.field(default_factory=PrintedLines)
    of_log: SeriesSet = msgspec.field(default_factory=SeriesSet)
    files: dict[tuple[int, bytes], _Source] = {}
    """By the number of the place and the path."""
    notes: set[tuple[str, str]] = set()


class Reading:
    """The reader of one attempt."""

    def __init__(self, places: Sequence[Place], owner: str = "", score: str = "") -> None:
        self._score = split_goal(score)[0]
        self.steps = StepRunner(owner)
        self.places = places
        self.results = Results()
        """Other threads may read this, because it is replaced and never changed."""
        self.state = _State()
        self.on_text: Callable[[bytes, float], None] | None = None
        """It gets the new lines of each log file, and the time at which they were written."""
        self._curves: dict[tuple[str, str], tuple[Point, StoredCurve]] = {}

    def write_checkpoint(self, path: Path) -> None:
        """Let the next daemon go on from here. Without the file, it reads everything again."""
        with contextlib.suppress(OSError):
            path.with_suffix(".new").write_bytes(msgspec.msgpack.encode(self.state))
            path.with_suffix(".new").replace(path)

    def restore(self, path: Path) -> None:
        """Go on from an earlier daemon's checkpoint, if there is one."""
        with contextlib.suppress(OSError, msgspec.DecodeError):
            self.state = msgspec.msgpack.decode(path.read_bytes(), type=_State)
        self._publish()

    def read_lines(self, lines: Sequence[LogLine], cursor: Cursor) -> float:
        """Read lines of the log that end at a cursor, and return the processor time of that."""
        started_s = self.steps.processor_s()
        state = self.state
        state.of_log.room = self._room()
        state.of_log.score = self._score
        texts = [(line.text, line.at_us / 1e6) for line in lines if line.stream != "system"]
        # If the pool loses a step, the same lines come again. Their points must not count twice.
        while state.lines_read < len(texts):
            is_small = self.steps.has_allowance()
            end = state.lines_read + SMALL_LINES if is_small else len(texts)
            step = partial(parse_lines, state.printed, state.of_log, texts[state.lines_read : end])
            state.printed, state.of_log = self.steps.run(step, is_small=is_small)
            state.lines_read = end
        has_gap = any(line.stream == "system" and _GAP.search(line.text) for line in lines)
        if has_gap and state.of_log.by_name:
            state.notes.add((LOG, LOG_HAS_GAP))
        state.cursor = cursor
        state.lines_read = 0
        self._publish()
        return self.steps.processor_s() - started_s

    def read_files(self, *, is_last: bool = False, is_complete: bool = False) -> bool:
        """Look for new files, read what is new in all, and return whether the time sufficed.

        Args:
            is_complete: the job has succeeded, so no file ends in the middle of a line.
        """
        processor_s = self.steps.processor_s
        has_read_all = True
        until_s = processor_s() + (LAST_READ_S if is_last else READ_S)
        for number, place in enumerate(self.places):
            search_s = LAST_SEARCH_S if is_last else SEARCH_S
            for path in place.search(time.thread_time() + search_s, from_top=is_last):
                self._add_file(number, path)
            behind = [key for key in self.state.files if key[0] == number]
            # The files take turns, so that a large one does not hold up the others.
            until_s = max(until_s, processor_s() + search_s)
            while behind and processor_s() < until_s:
                key = behind.pop(0)
                self.state.files[key] = self.state.files.pop(key)
                if self._read_piece(key, is_complete=is_complete):
                    behind.append(key)
            if behind or not place.is_searched:
                has_read_all = False
            for key in behind if is_last else ():
                self._read_piece(key, is_complete=is_complete, only_end=True)
            self._publish()  # The next place may be a live volume whose host is away.
        return has_read_all

    def read_all_files(self, *, is_complete: bool) -> Iterator[bool]:
        """Read files that no longer change to their end, and yield True after each piece."""
        for number, place in enumerate(self.places):
            for path in place.search(math.inf, from_top=True):
                self._add_file(number, path)
        for key in list(self.state.files):
            while self._read_piece(key, is_complete=is_complete):
                yield True
        self._publish()

    def _add_file(self, number: int, path: str) -> None:
        files = self.state.files
        key = (number, os.fsencode(path))
        place = self.places[number]
        kind = None if key in files else place.kind_of(os.path.basename(path))
        if kind is None:
            return
        # Data sets often consist of JSON files, which must leave room for the other kinds.
        if len(files) >= (FILES_MAX // 2 if kind == "json" else FILES_MAX):
            self.state.notes.add((FILES, "it has too many CSV, JSON or log files to read them all"))
            return
        shown = place.shown(path)
        with contextlib.suppress(OSError), place.file(path):
            files[key] = _Source(shown, place.access, FollowedFile(os.path.basename(shown), kind))

    def _read_piece(
        self, key: tuple[int, bytes], *, is_complete: bool, only_end: bool = False
    ) -> bool:
        """Return whether the file has more."""
        source = self.state.files[key]
        try:
            with self.places[key[0]].file(os.fsdecode(key[1])) as fd:
                status = os.fstat(fd)
                stamp = (status.st_size, status.st_mtime_ns)
                if stamp == source.file.stamp and not is_complete:
                    return False
                self._find_start(key, fd)
                if only_end and not _skip_to_end(source.file, fd, status.st_size):
                    return False
                piece = source.file.next_piece(fd, status.st_size, is_complete=is_complete)
        except FileNotFoundError:  # A renamed file is found again under its new name.
            del self.state.files[key]
            return False
        except (Error, OSError) as error:
            source.file.problem = f"it cannot be read: {error}"
            return False
        # While the file is open the thread may have a user's rights, which no process may inherit.
        if piece is not None:
            source.file.series.room = self._room()
            offset = source.file.offset
            step = partial(parse_piece, source.file, piece)
            source.file, has_more = self.steps.run(step, is_small=len(piece.data) <= SMALL_BYTES)
            if self.on_text is not None and source.file.kind == "text":
                self.on_text(piece.data[: source.file.offset - offset], status.st_mtime)
            if has_more:
                return True
        source.file.stamp = stamp
        return False

    def _find_start(self, key: tuple[int, bytes], fd: int) -> None:
        """Start over in a file that was rewritten, and pass over what the attempt has inherited."""
        place = self.places[key[0]]
        source = self.state.files[key]
        if source.file.is_rewritten(fd):
            name = source.file.name
            source.file = FollowedFile(name, place.kind_of(name) or source.file.kind)
        source.file.series.score = self._score
        if not source.file.offset and (inherited := place.inherited_bytes(os.fsdecode(key[1]), fd)):
            source.file.skip_to(fd, inherited)

    def _sources(self) -> Iterator[tuple[SeriesSet, str, SourceKind, str]]:
        yield self.state.of_log, "the log", "log", LOG
        for each in self.state.files.values():
            yield each.file.series, each.shown, each.file.kind, each.access

    def _room(self) -> int:
        return SERIES_MAX - sum(len(each.by_name) for each, *_ in self._sources())

    def _publish(self) -> None:
        curves = {}
        shown = {}
        unread: list[tuple[str, UnreadLine]] = []
        notes = self.state.notes | {(e.access, e.problem) for e in self.places if e.problem}
        for found, source, kind, access in self._sources():
            if found.is_cut:
                notes.add((access, f"{source} has more metrics than hostd keeps"))
            unread += [(access, line) for lines in found.unread_lines.values() for line in lines]
            epoch_ends = pack_points(found.epoch_ends)
            for name, series in found.by_name.items():
                known = self._curves.get((source, name))
                if known is None or known[0] is not series.last:
                    known = (series.last, curve_of(name, series, source, kind, access))
                curves[source, name] = known
                shown[source, name] = msgspec.structs.replace(known[1], epoch_ends=epoch_ends)
        for each in self.state.files.values():
            if problem := each.file.problem or each.file.table.unclear:
                notes.add((each.access, left_out(each.shown, problem)))
        self._curves = curves
        self.results = Results(
            [shown[key] for key in sorted(shown)],
            sorted(notes),
            unread=unread[:UNREAD_MAX] if curves or self._score else [],
        )


def _skip_to_end(file: FollowedFile, fd: int, size_bytes: int) -> bool:
    """Leave only a file's last lines to be read. Return False if it does not consist of lines."""
    start = size_bytes - PIECE_BYTES // 16
    if start <= file.offset or file.is_given_up:
        return True
    file.problem = TOO_FAST
    if file.kind in ("events", "json"):
        return False
    file.skip_to(fd, start)
    return True
