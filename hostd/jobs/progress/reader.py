"""Follows the counters of one attempt on its host, beside the reader of its metrics."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from hostd.errors import Error
from hostd.jobs.progress.counters import Counters, read_lines
from hostd.jobs.progress.forecast import progress_of
from hostd.jobs.results.step_runner import StepRunner
from hostd.model import LogLine
from hostd.model.job_progress import JobProgress

SAMPLE_LINES: Final = 50
FIRST_LINES: Final = 2_000
"""These are all read, because settings are among them. Of a later flood, samples are."""
SMALL_CHARS: Final = 16_000


class _State(msgspec.Struct):
    of_log: Counters = msgspec.field(default_factory=Counters)
    of_files: Counters = msgspec.field(default_factory=Counters)
    """Files often repeat the log a moment later, which would look like counters that go back."""
    log_until_us: int = 0
    lines_read: int = 0


class ProgressReader:
    """Its methods block, and are for one thread at a time."""

    def __init__(self, command: Sequence[str], owner: str) -> None:
        self.steps = StepRunner(owner)
        self._state = _State()
        self._is_closed = False
        for counters in (self._state.of_log, self._state.of_files):
            counters.read_command(command)

    def close(self) -> None:
        """Ignore further lines, so that the end of a job does not wait for them."""
        self._is_closed = True

    def write_checkpoint(self, path: Path) -> None:
        """Let the next daemon go on from here."""
        with contextlib.suppress(OSError):
            path.with_suffix(".new").write_bytes(msgspec.msgpack.encode(self._state))
            path.with_suffix(".new").replace(path)

    def restore(self, path: Path) -> None:
        """Go on from an earlier daemon's checkpoint, if there is one."""
        with contextlib.suppress(OSError, msgspec.DecodeError):
            self._state = msgspec.msgpack.decode(path.read_bytes(), type=_State)

    def read_log(self, lines: Sequence[LogLine]) -> None:
        """Read lines of the log. Those that come a second time are passed over."""
        state = self._state
        new = [e for e in lines if e.stream != "system" and e.at_us > state.log_until_us]
        if new:
            state.of_log = self._read(state.of_log, [(e.at_us / 1e6, e.text) for e in new])
            state.log_until_us = new[-1].at_us

    def read_file(self, data: bytes, at_s: float) -> None:
        """Read new lines of a log file, such as that of ``sbatch --output``."""
        lines = [(at_s, each) for each in data.decode(errors="replace").split("\n") if each]
        self._state.of_files = self._read(self._state.of_files, lines)

    def progress(self, now_s: float, *, is_behind: bool = False) -> JobProgress | None:
        """Return how far the run is. This does not block."""
        state = self._state
        of_log = progress_of(state.of_log, now_s, state.log_until_us / 1e6 if is_behind else now_s)
        of_files = progress_of(state.of_files, now_s, now_s)
        if of_files is None or not any(each.changes for each in state.of_files.by_key.values()):
            return of_log
        if of_log is not None and (of_log.quiet_s is None or of_files.quiet_s is not None):
            return of_log
        # Everybody sees the queue, but not the job's files, so their counts are not quoted.
        return replace(of_files, text="")

    def _read(self, counters: Counters, lines: list[tuple[float, str]]) -> Counters:
        if self._is_closed:
            return counters
        head = max(FIRST_LINES - self._state.lines_read, SAMPLE_LINES)
        self._state.lines_read += len(lines)
        if middle := lines[head:-SAMPLE_LINES]:
            headings = [each for each in middle if "poch" in each[1][:80]]
            lines = [*lines[:head], *headings[-SAMPLE_LINES:], *lines[-SAMPLE_LINES:]]
        is_small = sum(len(text) for _, text in lines) <= SMALL_CHARS
        try:
            return self.steps.run(partial(read_lines, counters, lines), is_small=is_small)
        except Error:  # The pool has lost the step. Later lines bring the counters up to date.
            return counters
