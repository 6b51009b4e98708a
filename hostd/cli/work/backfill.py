"""Follows the runs of ``hostctl schedule run --from`` until all of them have ended."""

from __future__ import annotations

import json
import shlex
import time
from collections import Counter
from collections.abc import Iterator
from datetime import datetime, timedelta, timezone
from itertools import islice
from typing import TYPE_CHECKING, Final

from hostd.cli.output import print_notes
from hostd.cli.settings import Settings
from hostd.cli.units import plain
from hostd.errors import Error
from hostd.sdk.api import routes

if TYPE_CHECKING:
    from hostd.sdk.api.replies import QueuedBackfill, ScheduleRun

POLL_S: Final = 0.25
WINDOW: Final = 300
"""Each look asks for this many of the oldest runs that have not ended."""
RUNS_MAX: Final = 10_000


def due_text(run: ScheduleRun) -> str:
    """Return a run's due time in its schedule's zone, in a form that ``--from`` takes."""
    return datetime.fromisoformat(run["due"]).isoformat(timespec="seconds")


def follow_backfill(
    settings: Settings, schedule_id: str, name: str, queued: QueuedBackfill
) -> None:
    """Print each run when it has ended.

    Raises:
        Error: some of the due times have not succeeded.
    """
    total, name = len(queued["due_at_us"]), shlex.quote(name)
    pace = f"{queued['parallel']} at a time"
    if queued["parallel"] == 1:
        pace += " (--parallel runs more at once)"
    print_notes(settings, [f"running {total:,} due times, {pace}" if total > 1 else "running it"])
    counts = Counter[str]()
    try:
        for run in _ended_runs(settings, schedule_id, queued):
            counts[run["state"]] += 1
            _print_run(settings, run)
    except KeyboardInterrupt:
        print_notes(settings, [f"the runs go on; hostctl schedule cancel {name} ends them"])
        raise
    if (succeeded := counts.pop("succeeded", 0)) == total:
        return
    if dropped := total - succeeded - sum(counts.values()):
        counts["cancelled before their start"] = dropped
    others = ", ".join(f"{count:,} {state}" for state, count in counts.items())
    raise Error(
        f"{succeeded:,} of {total:,} due times succeeded; {others}",
        hint="the same command with --skip-succeeded runs only the others",
    )


def _ended_runs(
    settings: Settings, schedule_id: str, queued: QueuedBackfill
) -> Iterator[ScheduleRun]:
    """Yield the runs as they end. Those that are cancelled before their start are left out."""
    asked_us = dict(zip(queued["due_at_us"], queued["at_us"]))
    while asked_us:
        window = list(islice(asked_us, WINDOW))
        call = routes.list_schedule_runs(
            schedule_id, first=_iso(window[0]), last=_iso(window[-1]), limit=RUNS_MAX
        )
        runs = settings.api.call(call, retry=True)["items"]
        if len(runs) == RUNS_MAX:  # Many successes lie between them, so ask for the oldest alone.
            window, oldest = window[:1], _iso(window[0])
            call = routes.list_schedule_runs(schedule_id, first=oldest, last=oldest)
            runs = settings.api.call(call, retry=True)["items"]
        by_due = {each["due_at_us"]: each for each in runs}
        before = len(asked_us)
        for due_us in window:
            run = by_due.get(due_us)
            if run is None or run["at_us"] < asked_us[due_us]:
                del asked_us[due_us]
            elif run["state"] not in ("waiting", "running"):
                del asked_us[due_us]
                yield run
        if asked_us and before - len(asked_us) < len(window):
            time.sleep(POLL_S)


def _iso(at_us: int) -> str:
    return (datetime(1970, 1, 1, tzinfo=timezone.utc) + timedelta(microseconds=at_us)).isoformat()


def _print_run(settings: Settings, run: ScheduleRun) -> None:
    if settings.output == "table":
        line = f"{due_text(run)}  {run['state']:9}  {run['id']}  {plain(run['reason'])}".rstrip()
    else:
        line = run["id"] if settings.output == "id" else json.dumps(run)
    print(line, flush=True)
