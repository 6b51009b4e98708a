"""The commands that dicts, queues, secrets and volumes share: list, create, rename, delete."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any, TypeVar

import click

from hostd.cli import settings as common
from hostd.cli.access.sharing import add_sharing, grants_text
from hostd.cli.colleagues import confirm_change
from hostd.cli.group import CommandGroup
from hostd.cli.output import ColumnsOf, print_list, print_record
from hostd.cli.settings import Settings, is_terminal
from hostd.cli.units import age, plain
from hostd.sdk.api import routes
from hostd.sdk.api.replies import ObjectInfo, SecretInfo

COLUMNS: ColumnsOf[ObjectInfo] = (
    ("NAME", lambda item: "(ephemeral)" if item["is_ephemeral"] else item["name"]),
    ("ID", lambda item: item["id"]),
    ("ENVIRONMENT", lambda item: item["environment"]),
    (">AGE", lambda item: age(item["created_at_us"])),
)
OWNER_COLUMNS: ColumnsOf[ObjectInfo | SecretInfo] = (
    ("OWNER", lambda item: item["owner"] or "-"),
    (
        "SHARED WITH",
        lambda item: grants_text(item["shared_with"]) if item["owner"] else "everybody",
    ),
)
KIND_COLUMNS: ColumnsOf[ObjectInfo] = (
    ("KIND", lambda item: "live" if item["is_live"] else "versioned"),
)
NEEDED_BY_WORK = ("secret", "volume")
C = TypeVar("C", bound=Callable[..., Any])
RIGHTS = {
    "volume": ("download its files, and mount it read-only", "write to it"),
    "dict": ("read its entries", "set and delete entries"),
    "queue": ("count and look at its items", "put and take items"),
    "secret": ("give it to their work", "replace its values"),
}
"""What the readers of each kind may do, and what ``--change`` adds."""


def environment_option(command: C) -> C:
    """``-e`` of a command about named objects."""
    return common.environment_option(command, default="main", also=("--env",))  # type: ignore[no-any-return]  # C


def find(settings: Settings, kind: str, name: str, environment: str) -> ObjectInfo:
    """The record of the object with this name; errors say how to make one."""
    wanted = {"kind": kind, "name": name, "environment": environment}
    return settings.api.call(routes.create_object(body=wanted), retry=True)


def find_to_change(settings: Settings, kind: str, name: str, environment: str) -> ObjectInfo:
    """Do the same, and ask at a terminal if the name has led to a colleague's object."""
    record = find(settings, kind, name, environment)
    confirm_change(settings, kind, name, name=record["name"], owner=record["owner"])
    return record


def delete(
    settings: Settings, kind: str, names: tuple[str, ...], environment: str, *, force: bool = False
) -> None:
    """Ask, then delete each."""
    for name in names:
        record = find(settings, kind, name, environment)
        if is_asked := is_terminal(sys.stdin) and not settings.yes:
            click.confirm(f"Delete {kind} {name} and all it holds?", abort=True, err=True)
        call = routes.delete_object(record["id"], force=force, if_unused=is_asked)
        record = settings.api.call(call, retry=True)
        lines = [("deleted", f"{name} ({record['id']})")]
        if record["kept_until_us"]:
            lines.append(("for a day", f"hostctl volume undelete {record['id']} brings it back"))
        elif kind == "volume":
            lines.append(("for good", "it was ephemeral"))
        print_record(settings, record, lines)
        for note in record["notes"]:  # Also with -q, because other people's work may break.
            print(plain(f"warning: {kind} {name}: {note}"), file=sys.stderr)


def add_shared_commands(
    group: CommandGroup,
    kind: str,
    *,
    can_create: bool = True,
    after_list: Callable[[Settings], None] | None = None,
) -> None:
    """Give a group of commands those that all kinds have."""

    @group.command("list", help=f"List {kind}s.")
    @environment_option
    @click.pass_obj
    def list_all(settings: Settings, environment: str) -> None:
        request = routes.list_objects(kind=kind, environment=environment)
        columns = (*COLUMNS, *KIND_COLUMNS) if kind == "volume" else COLUMNS
        print_list(settings, settings.api.call(request), (*columns, *OWNER_COLUMNS))
        if after_list is not None:
            after_list(settings)

    @group.command("delete", help=f"Delete {kind}s and all they hold.")
    @click.argument("names", nargs=-1, required=True, metavar="NAME...")
    @environment_option
    @click.pass_obj
    def delete_some(
        settings: Settings, names: tuple[str, ...], environment: str, force: bool = False
    ) -> None:
        delete(settings, kind, names, environment, force=force)

    if kind in NEEDED_BY_WORK:
        text = "Also if a job, a deployed app or a workspace needs it for its next start."
        click.option("--force", is_flag=True, help=text)(delete_some)

    @group.command("rename", help=f"Give a {kind} another name.")
    @click.argument("name")
    @click.argument("new_name")
    @environment_option
    @click.pass_obj
    def rename(settings: Settings, name: str, new_name: str, environment: str) -> None:
        object_id = find_to_change(settings, kind, name, environment)["id"]
        request = routes.rename_object(object_id, body={"name": new_name})
        record = settings.api.call(request, retry=True)
        print_record(settings, record, [("name", record["name"]), ("id", record["id"])])

    _add_sharing(group, kind)
    if not can_create:
        return

    @group.command("create", help=f"Create a {kind}.")
    @click.argument("name")
    @environment_option
    @click.pass_obj
    def create(settings: Settings, name: str, environment: str) -> None:
        create_object(settings, kind, name, environment, {})


def create_object(
    settings: Settings, kind: str, name: str, environment: str, more: dict[str, object]
) -> ObjectInfo:
    """Create an object with further fields of the request, and print it."""
    wanted = {"kind": kind, "name": name, "environment": environment, "create": "new"}
    record = settings.api.call(routes.create_object(body={**wanted, **more}), retry=True)
    print_record(settings, record, [("name", record["name"]), ("id", record["id"])])
    if more.get("is_private") or more.get("is_protected"):
        _warn_if_all_is_shared(settings)
    return record


def with_access_options(command: C) -> C:
    """Add the options that say who may use a new volume."""
    text = "Share it with the lab for reading."
    command = click.option("--read-only", "is_protected", is_flag=True, help=text)(command)
    return click.option(
        "--private", "is_private", is_flag=True, help="Only you may use it, as by default."
    )(command)


def _add_sharing(group: CommandGroup, kind: str) -> None:
    def find_id(settings: Settings, name: str, environment: str) -> str:
        return find_to_change(settings, kind, name, environment)["id"]

    owner = click.option(
        "--owner", metavar="USER", help="Make this user the owner (for operators)."
    )
    read, change = RIGHTS[kind]
    add_sharing(group, kind, find_id, read=read, change=change, options=(owner, environment_option))


def _warn_if_all_is_shared(settings: Settings) -> None:
    if not settings.api.call(routes.show_policy())["ownership"]:
        print(
            "all is shared in this cluster: everybody can use it until an admin runs"
            " hostctl cluster set ownership on",
            file=sys.stderr,
        )
