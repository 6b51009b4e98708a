"""hostctl events."""

from __future__ import annotations

import click

from hostd.cli.group import Command
from hostd.cli.output import Columns, print_list
from hostd.cli.settings import Settings
from hostd.cli.units import age

COLUMNS: Columns = (
    (">AGE", lambda item: age(item["at_us"])),
    ("BY", lambda item: item["actor"]),
    ("WHAT", lambda item: item.get("text") or item["action"]),
    ("ON", lambda item: item["target"] or "-"),
    ("OUTCOME", lambda item: item["outcome"]),
)


@click.command(cls=Command)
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
def command(settings: Settings, limit: int, *, sandboxes: bool | None) -> None:
    """Show who changed what."""
    query = f"limit={limit}" + ("" if sandboxes is None else f"&sandboxes={int(sandboxes)}")
    events = settings.request("GET", f"/api/v1/events?{query}")
    print_list(settings, events, COLUMNS)
