"""hostctl environment: list, create, delete."""

from __future__ import annotations

from urllib.parse import quote

import click

from hostd.cli.group import CommandGroup
from hostd.cli.output import Columns, print_list, print_record
from hostd.cli.settings import Settings
from hostd.cli.units import age

COLUMNS: Columns = (
    ("ENVIRONMENT", lambda item: item["id"]),
    (">APPS", lambda item: str(item["apps"])),
    (">AGE", lambda item: age(item["created_at_us"]) if item["created_at_us"] else "-"),
)


@click.group(cls=CommandGroup)
def command() -> None:
    """Separate apps, data and secrets: dev, prod.

    Choose one with -e or HOSTD_ENVIRONMENT. Code in containers reaches only its own.
    """


@command.command("list")
@click.pass_obj
def list_environments(settings: Settings) -> None:
    """List environments."""
    print_list(settings, settings.request("GET", "/api/v1/environments"), COLUMNS)


@command.command("create")
@click.argument("name")
@click.pass_obj
def create(settings: Settings, name: str) -> None:
    """Create an environment."""
    from hostd.sdk.options import check_name

    check_name("environment name", name)
    record = settings.change("POST", "/api/v1/environments", {"name": name})
    print_record(settings, record, [("created", record["id"])])


@command.command("delete")
@click.argument("name")
@click.pass_obj
def delete(settings: Settings, name: str) -> None:
    """Delete an environment without apps."""
    settings.change("DELETE", f"/api/v1/environments/{quote(name, safe='')}")
    print_record(settings, {"id": name}, [("deleted", name)])
