"""The steps that turn lines and pieces of files into points. The pool runs them for busy readers.

They touch no file, so a hung mount holds up no process. Each returns the state that it has changed,
and the daemon's own copy stays as it was when a process is killed.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence

from hostd.jobs.results.followed_file import FollowedFile, Piece
from hostd.jobs.results.printed import PrintedLines
from hostd.jobs.results.series import SeriesSet


def parse_lines(
    printed: PrintedLines, series: SeriesSet, lines: Sequence[tuple[str, float]]
) -> tuple[PrintedLines, SeriesSet]:
    """Add the points of some lines of a log, each of which comes with its Unix time."""
    for text, at_s in lines:
        series.now_s = at_s
        printed.read(series, text)
    return printed, series


def parse_piece(file: FollowedFile, piece: Piece) -> tuple[FollowedFile, bool]:
    """Add the points of a piece, and also return whether the file may have more."""
    return file, file.parse(piece)


def timed[T](step: Callable[[], T]) -> tuple[T, float]:
    """Return the result of a step, and its processor time."""
    started_s = time.thread_time()
    return step(), time.thread_time() - started_s
