"""Reads the texts of ``--array``, ``--dependency`` and ``--signal``, in Slurm's forms. Pure."""

from __future__ import annotations

import re
import signal
from bisect import bisect_left
from collections.abc import Iterable, Sequence
from functools import lru_cache, partial
from itertools import groupby
from typing import Literal, NamedTuple, get_args

from hostd.errors import InvalidError
from hostd.model.jobs import JobSignal
from hostd.shared.limits import ARRAY_TASKS_MAX, DEPENDENCIES_MAX
from hostd.shared.units import MINUTE, parse_duration, round_up

SIGNAL_BEFORE_S, SIGNAL_BEFORE_S_MAX = 60.0, 9_999_999
DELAY_MINUTES_MAX = 999_999
Kind = Literal["after", "afterany", "afterok", "afternotok", "aftercorr", "singleton"]
KINDS: tuple[Kind, ...] = get_args(Kind)
_UNCATCHABLE = (signal.SIGKILL, signal.SIGSTOP)
_bad_array = partial(InvalidError, option="array")
_bad_dependency = partial(InvalidError, option="dependency")
_bad_signal = partial(InvalidError, option="signal")


class Array(NamedTuple):
    """The tasks of a job."""

    indexes: Sequence[int]
    """Ascending."""
    at_once: int

    def has(self, index: int) -> bool:
        """Whether this is one of its indexes."""
        at = bisect_left(self.indexes, index)
        return at < len(self.indexes) and self.indexes[at] == index


@lru_cache(256)
def parse_array(text: str) -> Array:
    """``0-15``, ``0,6,16-32``, ``0-15:4``, each with ``%4`` at once; empty: the one task 0."""
    if not text:
        return Array(range(1), 1)
    parts, has_limit, limit = text.replace(" ", "").partition("%")
    found = [
        re.fullmatch(r"(\d{1,9})(?:-(\d{1,9})(?::(\d{1,9}))?)?", part, re.ASCII)
        for part in parts.split(",")
    ]
    given = f"--array is {text!r:.80}"
    if not all(found) or (has_limit and not re.fullmatch(r"[0-9]{1,9}", limit)):
        raise _bad_array(f"{given}, expected indexes such as 0-99, 0,6,16-32, 0-15:4 or 0-99%8")
    bounds = [(int(m[1]), int(m[2] or m[1]), int(m[3] or 1)) for m in found if m]
    if any(last < first for first, last, _ in bounds):
        raise _bad_array(f"{given}: a range ends before it begins")
    if any(step == 0 for *_, step in bounds) or (has_limit and int(limit) == 0):
        raise _bad_array(f"{given}: a step, and the number after %, is at least 1")
    ranges = [range(first, last + 1, step) for first, last, step in bounds]
    if (count := sum(map(len, ranges))) > ARRAY_TASKS_MAX:
        raise _bad_array(f"{given}: that is {count:,} tasks, at most {ARRAY_TASKS_MAX:,} may be")
    indexes = ranges[0] if len(ranges) == 1 else sorted({n for each in ranges for n in each})
    return Array(indexes, int(limit) if has_limit else len(indexes))


def index_text(indexes: Iterable[int]) -> str:
    """Ascending indexes as ``0-3,7``."""
    runs = [[n for _, n in run] for _, run in groupby(enumerate(indexes), lambda p: p[1] - p[0])]
    return ",".join(str(run[0]) if len(run) == 1 else f"{run[0]}-{run[-1]}" for run in runs)


class Condition(NamedTuple):
    """One part of a dependency."""

    kind: Kind
    job_id: str = ""
    """As it was typed until the job is submitted; empty for ``singleton``."""
    position: int | None = None
    minutes: int = 0
    """``after`` only."""

    @property
    def target(self) -> str:
        """The id of the job or task that it names."""
        return self.job_id if self.position is None else f"{self.job_id}_{self.position}"

    def __str__(self) -> str:
        delay = f"+{self.minutes}" if self.minutes else ""
        return f"{self.kind}:{self.target}{delay}" if self.job_id else self.kind


class Dependency(NamedTuple):
    """What a job waits for: all of the conditions, or any."""

    conditions: tuple[Condition, ...]
    is_any: bool = False

    def has(self, kind: Kind) -> bool:
        """Whether a condition is of this kind."""
        return any(each.kind == kind for each in self.conditions)

    def __str__(self) -> str:
        return ("?" if self.is_any else ",").join(map(str, self.conditions))


@lru_cache(1_024)
def parse_dependency(text: str) -> Dependency:
    """``afterok:A:B,afterany:C``, or ``?`` between them for any; an id alone is ``afterany``."""
    given = f"--dependency is {text!r:.80}"
    if "," in text and "?" in text:
        raise _bad_dependency(f"{given}: it has both , (all of them) and ? (any of them)")
    conditions: list[Condition] = []
    for part in re.split(r"[,?]", text.replace(" ", "")) if text else ():
        word, *refs = part.split(":")
        if word.startswith("fc-"):
            word, refs = "afterany", [word, *refs]
        kind = next((each for each in KINDS if each == word.lower()), None)
        if kind is None or (kind == "singleton") == bool(refs):
            raise _bad_dependency(
                f"{given}, expected KIND:ID or singleton",
                hint=f"the kinds are {', '.join(KINDS[:-1])}; afterok:ID:ID waits for both",
            )
        conditions += [_condition(kind, ref, given) for ref in refs] or [Condition(kind)]
    if len(conditions) > DEPENDENCIES_MAX:
        raise _bad_dependency(
            f"{given}: it names more than {DEPENDENCIES_MAX} jobs; make them an array"
        )
    return Dependency(tuple(conditions), "?" in text)


def _condition(kind: Kind, text: str, given: str) -> Condition:
    found = re.fullmatch(r"([^+]+)(?:\+([^+]+))?", text)
    minutes = parse_duration(found[2] or "0", MINUTE) if found else None
    is_delay = minutes is not None and minutes <= DELAY_MINUTES_MAX
    if found is None or not is_delay or (found[2] and kind != "after"):
        raise _bad_dependency(
            f"{given}: {kind} needs the id of a job after each colon",
            hint="only after:ID takes +MINUTES; an empty shell variable leaves the id out",
        )
    task = re.fullmatch(r"(fc-[0-9a-z]+)_([0-9]{1,9})", found[1])
    job_id, index = (task[1], int(task[2])) if task else (found[1], None)
    return Condition(kind, job_id, index, round_up(minutes or 0))


def parse_signal(text: str) -> JobSignal | None:
    """``[B:]USR1[@TIME]``, by name or number; a bare TIME is seconds."""
    if not text:
        return None
    found = re.fullmatch(r"(B:)?(?:SIG)?(\w+)(?:@(.+))?", text.strip().upper(), re.ASCII)
    known = (
        each for each in signal.Signals if found and found[2] in (each.name[3:], str(each.value))
    )
    before_s = parse_duration(found[3]) if found and found[3] else SIGNAL_BEFORE_S
    chosen = next(known, None)
    if found is None or chosen is None or before_s is None or before_s > SIGNAL_BEFORE_S_MAX:
        raise _bad_signal(
            f"--signal is {text!r:.80}, expected a signal and seconds, such as USR1@120"
        )
    if chosen in _UNCATCHABLE:
        raise _bad_signal(f"--signal {text}: no program can catch {chosen.name}")
    return JobSignal(
        name=chosen.name, before_s=float(round_up(before_s)), is_for_script=bool(found[1])
    )


def signal_text(given: JobSignal | None) -> str:
    """As ``--signal`` takes it."""
    if given is None:
        return ""
    return f"{'B:' if given.is_for_script else ''}{given.name[3:]}@{given.before_s:.0f}"
