"""hostctl events."""

from __future__ import annotations

from urllib.parse import urlencode

import click

from hostd.cli.amounts import time_range_us
from hostd.cli.group import Command
from hostd.cli.output import Columns, Item, print_list
from hostd.cli.settings import Settings
from hostd.cli.units import age


def _actor(item: Item) -> str:
    issuer = item.get("issuer")
    return f"{item['actor']}, issued by {issuer}" if issuer else str(item["actor"])


def _target(item: Item) -> str:
    owner = item.get("owner")
    is_of_another = owner and owner not in (item.get("user"), item["target"])
    return f"{item['target']} (of {owner})".strip() if is_of_another else item["target"] or "-"


COLUMNS: Columns = (
    (">AGE", lambda item: age(item["at_us"])),
    ("BY", _actor),
    ("WHAT", lambda item: item.get("text") or item["action"]),
    ("ON", _target),
    ("OUTCOME", lambda item: item["outcome"]),
)


@click.command(cls=Command)
@click.option("--by", metavar="USER", help="List only what this user has done.")
@click.option(
    "--about",
    metavar="NAME",
    help="List only what concerns this person, token, host, job or other thing, by name or id.",
)
@click.option("--grep", metavar="TEXT", help="List only the events that contain this text.")
@click.option(
    "--since", metavar="TIME", help="The earliest time: a date (2027-01-31T08:00), or 2h for ago."
)
@click.option("--until", metavar="TIME", help="List only what has happened before this time.")
@click.option(
    "--limit",
    type=click.IntRange(1, 10_000),
    default=100,
    metavar="N",
    help="How many entries to list (default: 100).",
)
@click.option(
    "--sandboxes/--no-sandboxes",
    default=None,
    help="List only the events of sandboxes, such as their commands, or only the others.",
)
@click.pass_obj
def command(
    settings: Settings,
    *,
    by: str | None,
    about: str | None,
    grep: str | None,
    since: str | None,
    until: str | None,
    limit: int,
    sandboxes: bool | None,
) -> None:
    """Show who changed what.

    Command lines, paths and addresses are shown only to the actor, to operators and to admins.
    """
    since_us, until_us = time_range_us(since, until)
    wanted = {
        "limit": limit,
        "sandboxes": None if sandboxes is None else int(sandboxes),
        "by": by,
        "about": about,
        "text": grep,
        "since_us": since_us,
        "until_us": until_us,
    }
    query = urlencode({key: value for key, value in wanted.items() if value is not None})
    print_list(settings, settings.request("GET", f"/api/v1/events?{query}"), COLUMNS)
