"""hostctl job get."""

from __future__ import annotations

import json
import sys
from typing import TYPE_CHECKING, cast

import click

from hostd.cli import units
from hostd.cli.group import Command
from hostd.cli.output import ColumnsOf, print_list, print_warning
from hostd.cli.settings import Settings
from hostd.errors import ConflictError
from hostd.sdk.api.jobs import ENDED
from hostd.sdk.api.replies import JobFile

if TYPE_CHECKING:
    from hostd.sdk.submission.job_files import Downloaded, Listing

SKIPPED_SHOWN = 20
COLUMNS: ColumnsOf[JobFile] = (
    (">SIZE", lambda each: units.size(each["size_bytes"]) if each["type"] == "file" else "-"),
    ("CHANGED", lambda each: units.moment(each["mtime_ns"] // 1_000)[:19]),
    ("PATH", lambda each: each["path"] + ("/" if each["type"] == "directory" else "")),
)


@click.command(cls=Command)
@click.argument("job", metavar="ID")
@click.argument("path", default="")
@click.option(
    "--to",
    default=".",
    metavar="DIR",
    help="The directory to download into (default: the current one).",
)
@click.option("--force", is_flag=True, help="Also replace local files that are newer or edited.")
@click.option("--list", "only_list", is_flag=True, help="Only list the files.")
@click.option(
    "--wait", is_flag=True, help="Wait until the job has ended, so that you get its final files."
)
@click.option(
    "--attempt",
    type=click.IntRange(min=1),
    metavar="N",
    help="Get the files as attempt N has left them.",
)
@click.pass_obj
def get(
    settings: Settings,
    job: str,
    path: str,
    to: str,
    force: bool,
    only_list: bool,
    wait: bool,
    attempt: int | None,
) -> None:
    """Download what a job wrote to its working directory, $HOSTD_OUTPUT and home.

    With PATH, only that file or directory is downloaded. Only what is missing or different is
    fetched; times, modes and links are kept. If the job has not ended, you get its most recently
    saved files and a warning.
    """
    from hostd.cli.progress import progress
    from hostd.sdk.jobs import Job
    from hostd.sdk.submission.job_files import download, listing

    if wait:
        job = Job(job, client=settings.client()).wait()["id"]
    found = listing(settings.client(), job, path, lease=not only_list, attempt=attempt)
    if warning := found.unsaved or ("" if attempt else _staleness(job, found)):
        print(f"warning: {units.plain(warning)}", file=sys.stderr)
    if found.purged:
        print(f"warning: {units.plain(found.purged)}", file=sys.stderr)
    if only_list:
        items = [cast("JobFile", each._asdict()) for each in found.files]
        print_list(settings, {"items": items, "next_cursor": None}, COLUMNS)
        return
    with (shown := progress(settings)).shown():
        done = download(
            settings.client(), job, to, found.files, force=force, observer=shown, warn=print_warning
        )
    text = "the job has no saved files; while it runs, they are saved about once a minute"
    print_downloaded(settings, done, to, if_empty="nothing was written" if found.purged else text)
    found.check_complete()


def print_downloaded(settings: Settings, done: Downloaded, to: str, *, if_empty: str) -> None:
    """Print what a download has written. Raises ConflictError if it has skipped files."""
    if settings.output == "id":
        print(*done.written, sep="\n", end="\n" if done.written else "")
    elif settings.output != "table":
        print(json.dumps(done._asdict(), indent=2 if settings.output == "json" else None))
    elif done.written or done.unchanged or done.skipped:
        text = f"{_files(len(done.written))} ({units.size(done.size_bytes)}) written to {to}"
        print(text + (f", {len(done.unchanged)} there already" if done.unchanged else ""))
    else:
        print(if_empty)
    for name, why in list(done.skipped.items())[:SKIPPED_SHOWN]:
        print(units.plain(f"{name}: {why}"), file=sys.stderr)
    if done.skipped:
        raise ConflictError(
            f"{_files(len(done.skipped))} not written",
            hint="--force replaces the local files; --to names another directory",
        )


def _staleness(job: str, found: Listing) -> str:
    """Say why these are not the job's last files; nothing if they are."""
    if found.state in ENDED:
        return ""
    now = "is still ending" if found.is_stopping else "still runs"
    now = now if found.state == "running" else "still waits to run"
    saved = (
        f"; they were saved at {units.moment(found.saved_at_us)[:19]}" if found.saved_at_us else ""
    )
    return f"job {job} {now}, so these are not its last files{saved}; --wait waits for those"


def _files(count: int) -> str:
    return "1 file" if count == 1 else f"{count} files"
