"""hostctl whoami."""

from __future__ import annotations

import click

from hostd.cli.group import Command
from hostd.cli.output import print_record
from hostd.cli.settings import Settings


@click.command(cls=Command)
@click.pass_obj
def command(settings: Settings) -> None:
    """Show your user name and role in the cluster."""
    record = settings.request("GET", "/api/v1/session")
    lines = [("name", record["name"]), ("role", record["role"]), ("known by", record["via"])]
    print_record(settings, {"id": record["name"], **record}, lines)
