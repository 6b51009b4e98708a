"""Prints a run: its first failure, and its nested calls with their states and times."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hostd.cli.units import duration, plain
from hostd.cli.waterfall import bar
from hostd.errors import NotFoundError, PermissionDeniedError
from hostd.sdk.api import routes

if TYPE_CHECKING:
    from hostd.cli.settings import Settings
    from hostd.sdk.api.replies import CallRun, RunRow

BAR_CELLS = 24
INDENTED_DEPTH_MAX = 12


def find_run(settings: Settings, ref: str) -> CallRun | None:
    """Return the run of a call that has nested calls, if the user may see it."""
    if not ref.startswith("fc-"):
        return None
    try:
        run = settings.api.call(routes.show_run(ref))
    except (NotFoundError, PermissionDeniedError):  # It is a job, or a colleague's private call.
        return None
    return run if len(run["rows"]) > 1 else None


def print_first_failure(run: CallRun | None) -> None:
    """Print which call of a run has failed first, with its traceback."""
    if run is None or (failure := run["first_failure"]) is None:
        return
    what = failure["function"]
    if failure["input"] is not None:
        what = f"input {failure['input']} of {what}"
    after = duration(max(failure["at_us"] - run["rows"][0]["created_at_us"], 0))
    print(plain(f"first failure: {what}, {after} into the run ({failure['call_id']})"))
    error = failure["error"] or {}
    for line in str(error.get("traceback") or error.get("detail") or "").splitlines():
        print(f"  {plain(line)}")
    print()


def print_rows(run: CallRun | None) -> None:
    """Print a table of a run's calls, with a bar for the time of each."""
    if run is None:
        return
    began_us = run["rows"][0]["created_at_us"]
    total_us = max(run["until_us"] - began_us, 1)
    table = [("FUNCTION", "STATE", "INPUTS", "BEGAN", "TOOK", "CALL", "")]
    for row in run["rows"]:
        start_us = max(row["created_at_us"] - began_us, 0)
        length_us = max((row["finished_at_us"] or run["until_us"]) - row["created_at_us"], 0)
        times = f"+{duration(start_us)}" if start_us else "", duration(length_us)
        drawn = bar(start_us, length_us, total_us, BAR_CELLS)
        table.append((_name(row), row["state"], _inputs(row), *times, row["call_id"], drawn))
    widths = [max(map(len, column)) for column in zip(*table)]
    print()
    for cells in table:
        padded = (f"{cell:{side}{width}}" for cell, side, width in zip(cells, "<<<>><<", widths))
        print("  ".join(padded).rstrip())
    if run["is_truncated"]:
        print("There are more nested calls. Name one of these calls to see those below it.")


def _name(row: RunRow) -> str:
    count = f" ({row['calls']:,} calls)" if row["calls"] > 1 else ""
    return "  " * min(row["depth"], INDENTED_DEPTH_MAX) + plain(row["function"]) + count


def _inputs(row: RunRow) -> str:
    failed = f" ({row['inputs_failed']:,} failed)" if row["inputs_failed"] else ""
    return f"{row['inputs_done']:,}/{row['inputs_total']:,}{failed}"
