"""hostctl ps."""

from __future__ import annotations

import click

from hostd.cli.group import Command
from hostd.cli.output import Columns, print_list
from hostd.cli.settings import Settings
from hostd.cli.units import age, size
from hostd.sdk.api import routes

COLUMNS: Columns = (
    ("CONTAINER", lambda item: item["id"]),
    ("APP", lambda item: item["app"]),
    ("FUNCTION", lambda item: item["function"]),
    ("OWNER", lambda item: item.get("owner") or "-"),
    ("STATE", lambda item: item["state"]),
    (">AGE", lambda item: age(item["started_at_us"])),
    ("VERSION", lambda item: str(item.get("version") or "-")),
    (">INPUTS", lambda item: str(item["inputs_done"])),
    (">MEMORY", lambda item: size(item.get("memory_bytes"))),
    ("CALL", lambda item: item.get("call_id") or "-"),
)


@click.command(cls=Command)
@click.option("-a", "--all", "everything", is_flag=True, help="Also those that ended lately.")
@click.pass_obj
def command(settings: Settings, everything: bool) -> None:
    """List the containers that run now."""
    found = settings.api.call(routes.list_containers(all=everything, every_kind=True))
    print_list(settings, found, COLUMNS)
