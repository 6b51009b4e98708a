"""Shows which jobs ``hostctl job purge`` has selected, and what deleting them frees."""

from __future__ import annotations

import sys

import click

from hostd.cli.output import ColumnsOf, print_list, print_table
from hostd.cli.settings import Settings, is_terminal
from hostd.cli.units import moment, size
from hostd.sdk.api.replies import PurgeableJob, PurgePreview

COLUMNS: ColumnsOf[PurgeableJob] = (
    ("ID", lambda job: job["id"]),
    ("NAME", lambda job: job["name"]),
    ("STATE", lambda job: job["state"]),
    ("ENDED", lambda job: moment(job["ended_at_us"])[:16] if job["ended_at_us"] else ""),
    (">SIZE", lambda job: size(job["size_bytes"])),
)


def counted_jobs(count: int) -> str:
    """Return a number of jobs in words."""
    return "1 job" if count == 1 else f"{count:,} jobs"


def print_preview(settings: Settings, preview: PurgePreview, *, with_list: bool) -> None:
    """Print the jobs, and on standard error their sum."""
    if with_list and settings.output == "table":
        print_table(COLUMNS, preview["items"])
    elif with_list:
        print_list(settings, preview, ())
    sys.stdout.flush()
    if settings.quiet:
        return
    text = "no job that can be purged matches"
    if count := len(preview["items"]):
        text = f"purging {counted_jobs(count)} would free {size(preview['freed_bytes'])}"
    if preview["spared"]:
        text += f"; left out as kept or needed by a queued job: {counted_jobs(preview['spared'])}"
    print(text, file=sys.stderr)


def confirm_selection(settings: Settings, what: str) -> None:
    """Ask before a purge deletes what its user has not named one by one."""
    if settings.yes:
        return
    if not is_terminal(sys.stdin):
        raise click.UsageError("nothing was deleted; without a terminal, give --yes")
    click.confirm(f"Delete {what}?", abort=True, err=True)
    settings.yes = True  # The answer holds for each of them, also if they are a colleague's.
