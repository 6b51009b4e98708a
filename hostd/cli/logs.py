"""hostctl logs."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import click

from hostd.cli.group import Command
from hostd.cli.output import print_notes
from hostd.cli.settings import Settings
from hostd.cli.units import moment, plain
from hostd.cli.work_refs import find_work
from hostd.errors import InvalidError, NotFoundError
from hostd.sdk.api import work
from hostd.sdk.api.jobs import find_job, is_whole_array
from hostd.shared.terminal_text import harmless_output

TAIL_DEFAULT = 100


@click.command(cls=Command)
@click.argument("id")
@click.option("-f", "--follow", is_flag=True, help="Keep printing new lines until Ctrl-C.")
@click.option(
    "--tail",
    type=click.IntRange(0, 1_000_000),
    default=TAIL_DEFAULT,
    metavar="N",
    help=f"How many of the last lines to print (default: {TAIL_DEFAULT}).",
)
@click.option("-t", "--timestamps", is_flag=True, help="Show when each line was written.")
@click.option("--grep", default="", metavar="TEXT", help="Only lines that contain this.")
@click.option("--rank", type=click.IntRange(0), metavar="N", help="Only this rank of a gang.")
@click.pass_obj
def command(
    settings: Settings,
    id: str,
    follow: bool,
    tail: int,
    timestamps: bool,
    grep: str,
    rank: int | None,
) -> None:
    """Show or follow the log of any work, or of one container.

    ID is an id or a name. Everything goes to standard output; -o jsonl says the stream
    of each line.
    """
    from hostd.sdk.logs import read_lines

    ref, job = id, None
    with suppress(NotFoundError):  # A log may outlast the record of its work.
        found = find_work(settings, id)
        ref = work.named_id(found)
        if found["kind"] == "job" and not found["named_container"]:
            job = find_job(settings.api, ref)
        elif found["state"] == "queued":
            print_notes(settings, [f"{found['kind']} {id} is queued: {found['reason']}"])
    is_array = job is not None and is_whole_array(job)
    if rank is not None and job is None:
        raise InvalidError(f"--rank is for a job, which {plain(id)} is not")
    if job is not None and job["state"] in ("queued", "held") and not settings.quiet:
        print(f"note: job {job['name']} is {job['state']}: {plain(job['reason'])}", file=sys.stderr)
    lines = read_lines(settings.client(), ref, tail=tail, follow=follow, text=grep, rank=rank)
    count = 0
    is_terminal = sys.stdout.isatty()
    for line in lines:
        count += 1
        if settings.output == "table":
            line["text"] = prefix(line, task=is_array, rank=rank is None) + line["text"]
        print(_text(settings, line, timestamps, is_terminal))
        if follow:
            sys.stdout.flush()
    if count == tail == TAIL_DEFAULT and not settings.quiet:
        sys.stdout.flush()
        print(f"note: these are the last {tail} lines; --tail N prints more", file=sys.stderr)


def prefix(line: Mapping[str, Any], *, task: bool, rank: bool = True) -> str:
    """What stands before a line: ``[7] `` for task 7 of an array, ``[rank 2] `` in a gang."""
    parts = [str(line["input"])] if task and line.get("input") is not None else []
    parts += [f"rank {line['rank']}"] if rank and "rank" in line else []
    return f"[{', '.join(parts)}] " if parts else ""


def _text(settings: Settings, line: Mapping[str, Any], timestamps: bool, is_terminal: bool) -> str:
    if settings.output in ("json", "jsonl"):
        return json.dumps(line)
    if settings.output == "id":
        return str(line["container_id"])
    text = harmless_output(line["text"]) if is_terminal else str(line["text"])
    return f"{moment(line['at_us'])} {text}" if timestamps else text
