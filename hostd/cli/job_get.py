"""hostctl job get."""

from __future__ import annotations

import json
import sys

import click

from hostd.cli import units
from hostd.cli.group import Command
from hostd.cli.output import Columns, print_list
from hostd.cli.settings import Settings
from hostd.errors import ConflictError

SKIPPED_SHOWN = 20
COLUMNS: Columns = (
    (">SIZE", lambda each: units.size(each["size_bytes"]) if each["type"] == "file" else "-"),
    ("CHANGED", lambda each: units.moment(each["mtime_ns"] // 1_000)[:19]),
    ("PATH", lambda each: each["path"] + ("/" if each["type"] == "directory" else "")),
)


@click.command(cls=Command)
@click.argument("job", metavar="ID")
@click.argument("path", default="")
@click.option("--to", default=".", metavar="DIR", help="Where to put them; default: here.")
@click.option("--force", is_flag=True, help="Also replace local files that are newer.")
@click.option("--list", "only_list", is_flag=True, help="Only list the files.")
@click.pass_obj
def get(settings: Settings, job: str, path: str, to: str, force: bool, only_list: bool) -> None:
    """Download what a job wrote to its working directory and $HOSTD_OUTPUT.

    All of it, or the file or directory PATH. Only what is missing or different is fetched; times,
    modes and links are kept. Of a running job you get what was saved last.
    """
    from hostd.sdk.job_files import download, list_files

    if only_list:
        items = [each._asdict() for each in list_files(settings.client(), job, path)]
        print_list(settings, {"items": items}, COLUMNS)
        return
    done = download(settings.client(), job, to, path, force=force)
    if settings.output == "id":
        print(*done.written, sep="\n", end="\n" if done.written else "")
    elif settings.output != "table":
        print(json.dumps(done._asdict(), indent=2 if settings.output == "json" else None))
    elif done.written or done.unchanged or done.skipped:
        text = f"{_files(len(done.written))} ({units.size(done.size_bytes)}) written to {to}"
        print(text + (f", {len(done.unchanged)} there already" if done.unchanged else ""))
    else:
        print("the job has no saved files; while it runs, they are saved about once a minute")
    for name, why in list(done.skipped.items())[:SKIPPED_SHOWN]:
        print(units.plain(f"{name}: {why}"), file=sys.stderr)
    if done.skipped:
        raise ConflictError(
            f"{_files(len(done.skipped))} not written",
            hint="--force replaces newer files; --to names another directory",
        )


def _files(count: int) -> str:
    return "1 file" if count == 1 else f"{count} files"
