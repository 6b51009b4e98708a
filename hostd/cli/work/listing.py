"""hostctl work, and the part of hostctl queue that is not about jobs."""

from __future__ import annotations

import sys
from collections import Counter
from typing import Any

import click

from hostd.cli.group import Command
from hostd.cli.jobs.scores import score_columns, scores_of, with_scores
from hostd.cli.output import ColumnsOf, print_list, print_notes, print_table
from hostd.cli.settings import Settings
from hostd.cli.units import age
from hostd.sdk.api import routes
from hostd.sdk.api.replies import WaitingRequest, WorkInfo

LIMIT_DEFAULT, LIMIT_MAX = 50, 1_000
COLUMNS: ColumnsOf[WorkInfo] = (
    ("ID", lambda item: item["id"]),
    ("KIND", lambda item: item["kind"]),
    ("NAME", lambda item: item["name"] or "-"),
    ("OWNER", lambda item: item["owner"] or "-"),
    ("STATE", lambda item: item["state"]),
    (">AGE", lambda item: age(item["created_at_us"])),
    (">CONTAINERS", lambda item: str(len(item["containers"]))),
)
WAITING: ColumnsOf[WaitingRequest] = (
    ("ALSO WAITING", lambda item: item["id"]),
    ("KIND", lambda item: item["kind"]),
    ("NAME", lambda item: item["name"] or "-"),
    ("OWNER", lambda item: item["owner"] or "-"),
    (">PLACE", lambda item: str(item["place"])),
    ("WHY", lambda item: item["reason"]),
)


@click.command(cls=Command)
@click.argument("text", default="")
@click.option("-a", "--all", "with_ended", is_flag=True, help="Also work that has ended lately.")
@click.option("--kind", multiple=True, help="Only this kind, such as workspace; repeatable.")
@click.option("--mine", is_flag=True, help="Only your own.")
@click.option("--user", "owner", metavar="NAME", help="Only the work of this user.")
@click.option("--host", help="Only work that has a container on this host.")
@click.option(
    "--limit",
    type=click.IntRange(1, LIMIT_MAX),
    default=LIMIT_DEFAULT,
    metavar="N",
    help=f"The maximum number of each kind (default: {LIMIT_DEFAULT}).",
)
@click.pass_obj
def command(
    settings: Settings, /, with_ended: bool, kind: tuple[str, ...], limit: int, **filters: str
) -> None:
    """List or search work of all kinds.

    TEXT is a part of a name, an owner or an id. logs, explain, exec, stop and open take every id
    in this list.
    """
    if filters["mine"] and filters["owner"]:
        raise click.UsageError("--mine and --user exclude each other")
    if filters["text"] in ("list", "ls"):  # All other lists are asked for with this word.
        filters["text"] = ""
    request = routes.list_work(all=with_ended, kind=",".join(kind), limit=limit, **filters)
    found = settings.api.call(request)
    jobs = [each["id"] for each in found["items"] if with_ended and each["kind"] == "job"]
    scores = scores_of(settings, jobs)
    columns: ColumnsOf[Any] = [*COLUMNS, *score_columns(scores)]
    print_list(settings, with_scores(found, scores), columns)
    counts = Counter(each["kind"] for each in found["items"])
    if full := ", ".join(name for name, count in counts.items() if count == limit):
        sys.stdout.flush()
        print_notes(settings, [f"the list stops at {limit} of each kind ({full}); see --limit"])


def print_other_waiting(settings: Settings) -> None:
    """Print the requests in the queue that are no jobs, such as notebooks and ``gpu run``."""
    page = settings.api.call(routes.list_waiting(jobs="0", limit=LIMIT_MAX))
    if others := [each for each in page["items"] if each["kind"] != "job"]:
        print()
        print_table(WAITING, others)
