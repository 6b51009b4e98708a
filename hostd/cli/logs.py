"""hostctl logs."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import click

from hostd.cli.amounts import time_range_us
from hostd.cli.group import Command
from hostd.cli.output import print_notes
from hostd.cli.settings import Settings
from hostd.cli.units import moment, plain
from hostd.cli.work_refs import find_work
from hostd.errors import InvalidError, NotFoundError
from hostd.sdk.api import work
from hostd.sdk.api.jobs import find_job, is_whole_array
from hostd.shared.log_prefixes import prefix
from hostd.shared.terminal_text import harmless_output

TAIL_DEFAULT = 100
TAIL_MAX = 1_000_000


@click.command(cls=Command)
@click.argument("id")
@click.option("-f", "--follow", is_flag=True, help="Keep printing new lines until Ctrl-C.")
@click.option(
    "--tail",
    type=click.IntRange(0, TAIL_MAX),
    metavar="N",
    help=f"How many of the last lines to print (default: {TAIL_DEFAULT}, or all in a time range).",
)
@click.option(
    "--since",
    metavar="TIME",
    help="Only lines from this time on: 2h, yesterday, 08:00, 2027-01-31 or 2027-01-31T08:00Z.",
)
@click.option("--until", metavar="TIME", help="Only lines up to this time, in the same forms.")
@click.option("-t", "--timestamps", is_flag=True, help="Show when each line was written.")
@click.option("--grep", default="", metavar="TEXT", help="Only lines that contain this.")
@click.option("--rank", type=click.IntRange(0), metavar="N", help="Only this rank of a gang.")
@click.pass_obj
def command(  # noqa: PLR0913 - one for each option
    settings: Settings,
    id: str,
    *,
    follow: bool,
    tail: int | None,
    since: str | None,
    until: str | None,
    timestamps: bool,
    grep: str,
    rank: int | None,
) -> None:
    """Show or follow the log of any work, or of one container.

    ID is an id or a name. Everything goes to standard output; -o jsonl says the stream
    of each line. The log of a call includes its nested calls. Their lines, and those of an app,
    begin with the name of their function.
    """
    from hostd.sdk.logs import read_lines

    since_us, until_us = time_range_us(since, until)
    if tail is None:
        tail = TAIL_MAX if since_us or until_us else TAIL_DEFAULT
    ref, job, is_model = id, None, False
    with suppress(NotFoundError):  # A log may outlast the record of its work.
        found = find_work(settings, id)
        ref, is_model = work.named_id(found), found["kind"] == "model"
        if found["kind"] == "job" and not found["named_container"]:
            job = find_job(settings.api, ref)
        elif found["state"] == "queued":
            print_notes(settings, [f"{found['kind']} {id} is queued: {found['reason']}"])
    is_array = job is not None and is_whole_array(job)
    if rank is not None and job is None:
        raise InvalidError(f"--rank is for a job, which {plain(id)} is not")
    if job is not None and job["state"] in ("queued", "held") and not settings.quiet:
        print(f"note: job {job['name']} is {job['state']}: {plain(job['reason'])}", file=sys.stderr)
    lines = read_lines(
        settings.client(),
        ref,
        tail=tail,
        follow=follow,
        text=grep,
        rank=rank,
        since_us=since_us or 0,
        until_us=until_us,
    )
    count = 0
    is_terminal = sys.stdout.isatty()
    for line in lines:
        count += 1
        if settings.output == "table":
            is_nested = ref.startswith("fc-") and line.get("call_id") != ref
            is_named = is_nested or (ref.startswith("ap-") and not is_model)
            marks = prefix(line, task=is_array, rank=rank is None, function=is_named)
            line["text"] = marks + line["text"]
        print(_text(settings, line, timestamps, is_terminal))
        if follow:
            sys.stdout.flush()
    if count == tail == TAIL_DEFAULT and not settings.quiet:
        sys.stdout.flush()
        print(f"note: these are the last {tail} lines; --tail N prints more", file=sys.stderr)
    elif count == tail == TAIL_MAX and not follow and not settings.quiet:
        sys.stdout.flush()
        print(f"note: these are the last {tail:,} lines; --until finds others", file=sys.stderr)


def _text(settings: Settings, line: Mapping[str, Any], timestamps: bool, is_terminal: bool) -> str:
    if settings.output in ("json", "jsonl"):
        return json.dumps(line)
    if settings.output == "id":
        return str(line["container_id"])
    text = harmless_output(line["text"]) if is_terminal else str(line["text"])
    return f"{moment(line['at_us'])} {text}" if timestamps else text
