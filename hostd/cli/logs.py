"""hostctl logs."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from typing import Any

import click

from hostd.cli.app import app_or_job_id
from hostd.cli.group import Command
from hostd.cli.job_refs import find_job, is_whole_array
from hostd.cli.settings import Settings
from hostd.cli.units import moment

TAIL_DEFAULT = 100
PREFIXES = ("ap-", "fc-", "ct-", "bd-", "sb-")
"""Of ids that have logs; all else is the name of a job or an app."""


@click.command(cls=Command)
@click.argument("id")
@click.option("-f", "--follow", is_flag=True, help="Go on with new lines until Ctrl-C.")
@click.option(
    "--tail",
    type=click.IntRange(0, 1_000_000),
    default=TAIL_DEFAULT,
    metavar="N",
    help=f"How many of the last lines ({TAIL_DEFAULT}).",
)
@click.option("-t", "--timestamps", is_flag=True, help="Show when each line was written.")
@click.option("--grep", default="", metavar="TEXT", help="Only lines that contain this.")
@click.pass_obj
def command(
    settings: Settings, id: str, follow: bool, tail: int, timestamps: bool, grep: str
) -> None:
    """Show or follow logs of a job, app, call, container or build.

    Jobs and apps go by id or name. Everything goes to standard output; -o jsonl says the stream
    of each line.
    """
    from hostd.sdk.logs import read_lines

    ref = id if id.startswith(PREFIXES) else app_or_job_id(settings, id)
    job = find_job(settings, ref) if ref.startswith("fc-") else None
    is_array = job is not None and is_whole_array(job)
    for line in read_lines(settings.client(), ref, tail=tail, follow=follow, text=grep):
        if is_array and settings.output == "table":
            line["text"] = task_prefix(line) + line["text"]
        print(_text(settings, line, timestamps))
        if follow:
            sys.stdout.flush()


def task_prefix(line: Mapping[str, Any]) -> str:
    """What stands before a line in the log of an array: ``[7] `` for task 7."""
    return "" if line.get("input") is None else f"[{line['input']}] "


def _text(settings: Settings, line: Mapping[str, Any], timestamps: bool) -> str:
    if settings.output in ("json", "jsonl"):
        return json.dumps(line)
    if settings.output == "id":
        return str(line["container_id"])
    return f"{moment(line['at_us'])} {line['text']}" if timestamps else str(line["text"])
