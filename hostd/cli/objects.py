"""The commands that dicts, queues, secrets and volumes share: list, create, rename, delete."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any, TypeVar

import click

from hostd.cli import settings as common
from hostd.cli.group import CommandGroup
from hostd.cli.output import Columns, print_list, print_record
from hostd.cli.settings import Settings, is_terminal
from hostd.cli.units import age

COLUMNS: Columns = (
    ("NAME", lambda item: "(ephemeral)" if item["is_ephemeral"] else item["name"]),
    ("ID", lambda item: item["id"]),
    ("ENVIRONMENT", lambda item: item["environment"]),
    (">AGE", lambda item: age(item["created_at_us"])),
)
C = TypeVar("C", bound=Callable[..., Any])


def environment_option(command: C) -> C:
    """``-e`` of a command about named objects."""
    return common.environment_option(command, default="main", also=("--env",))  # type: ignore[no-any-return]  # C


def find(settings: Settings, kind: str, name: str, environment: str) -> Any:
    """The record of the object with this name; errors say how to make one."""
    wanted = {"kind": kind, "name": name, "environment": environment}
    return settings.change("POST", "/api/v1/objects", wanted)


def delete(settings: Settings, kind: str, names: tuple[str, ...], environment: str) -> None:
    """Ask, then delete each."""
    for name in names:
        record = find(settings, kind, name, environment)
        if is_terminal(sys.stdin) and not settings.yes:
            click.confirm(f"Delete {kind} {name} and all it holds?", abort=True, err=True)
        settings.change("DELETE", f"/api/v1/objects/{record['id']}")
        print_record(settings, record, [("deleted", f"{name} ({record['id']})")])


def add_shared_commands(group: CommandGroup, kind: str, *, can_create: bool = True) -> None:
    """Give a group of commands those that all kinds have."""

    @group.command("list", help=f"List {kind}s.")
    @environment_option
    @click.pass_obj
    def list_all(settings: Settings, environment: str) -> None:
        path = f"/api/v1/objects?kind={kind}&environment={environment}"
        print_list(settings, settings.request("GET", path), COLUMNS)

    @group.command("delete", help=f"Delete {kind}s and all they hold.")
    @click.argument("names", nargs=-1, required=True, metavar="NAME...")
    @environment_option
    @click.pass_obj
    def delete_some(settings: Settings, names: tuple[str, ...], environment: str) -> None:
        delete(settings, kind, names, environment)

    @group.command("rename", help=f"Give a {kind} another name.")
    @click.argument("name")
    @click.argument("new_name")
    @environment_option
    @click.pass_obj
    def rename(settings: Settings, name: str, new_name: str, environment: str) -> None:
        object_id = find(settings, kind, name, environment)["id"]
        path = f"/api/v1/objects/{object_id}/rename"
        record = settings.change("POST", path, {"name": new_name})
        print_record(settings, record, [("name", record["name"]), ("id", record["id"])])

    if not can_create:
        return

    @group.command("create", help=f"Create a {kind}.")
    @click.argument("name")
    @environment_option
    @click.pass_obj
    def create(settings: Settings, name: str, environment: str) -> None:
        wanted = {"kind": kind, "name": name, "environment": environment, "create": "new"}
        record = settings.change("POST", "/api/v1/objects", wanted)
        print_record(settings, record, [("name", record["name"]), ("id", record["id"])])
