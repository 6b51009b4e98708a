"""hostctl user: list, add, change, delete; other modules have its commands for joining."""

from __future__ import annotations

import sys

import click

from hostd.cli.access import user_invite, user_provider
from hostd.cli.group import CommandGroup
from hostd.cli.output import Columns, print_list, print_notes, print_record, print_warning
from hostd.cli.settings import Settings, is_terminal
from hostd.cli.storage import quotas
from hostd.cli.units import age

ROLES = ("viewer", "user", "operator", "admin")
COLUMNS: Columns = (
    ("NAME", lambda item: item["name"]),
    ("ROLE", lambda item: item["role"]),
    ("UNIX ACCOUNT", lambda item: item.get("unix") or "-"),
    ("STATE", lambda item: item["state"]),
    ("INVITED BY", lambda item: ", ".join(item["invited_by"]) or "-"),
    (">TOKENS", lambda item: str(item["tokens"])),
    (">AGE", lambda item: age(item["created_at_us"])),
)
LINES = (("name", "name"), ("role", "role"), ("id", "id"))


@click.group(cls=CommandGroup)
def command() -> None:
    """Decide who may use the cluster, and for what."""


for each in (user_invite.command, *user_provider.COMMANDS):
    command.add_command(each)


@command.command("list")
@click.pass_obj
def list_users(settings: Settings) -> None:
    """List users and their roles."""
    print_list(settings, settings.request("GET", "/api/v1/users"), COLUMNS)


@command.command("add")
@click.argument("name")
@click.option(
    "--role", type=click.Choice(ROLES), default="user", show_default=True, help="The user's role."
)
@click.option(
    "--inherit",
    is_flag=True,
    help="Give the user all that a deleted user of this name has left, private things too.",
)
@click.pass_obj
def add(settings: Settings, name: str, role: str, inherit: bool) -> None:
    """Add a user without inviting them, such as one for a service."""
    wanted = {"name": name, "role": role, **({"inherits": True} if inherit else {})}
    record = settings.change("POST", "/api/v1/users", wanted)
    print_record(settings, record, [(title, record[field]) for title, field in LINES])
    for note in record.get("notes", ()):
        print_warning(note)


@command.command("change")
@click.argument("name")
@click.option("--role", type=click.Choice(ROLES), help="The user's new role.")
@click.option(
    "--disable/--enable",
    "disable",
    default=None,
    help="Lock the user out, including their tokens and browsers, or let them in again.",
)
@click.option(
    "--unix",
    metavar="ACCOUNT",
    help="The Unix account whose rights their work has in host directories; '' for none.",
)
@click.pass_obj
def change(
    settings: Settings, name: str, role: str | None, disable: bool | None, unix: str | None
) -> None:
    """Change a user's role or Unix account, or lock them out, with immediate effect."""
    wanted = {"role": role, "is_disabled": disable, **({} if unix is None else {"unix": unix})}
    record = settings.change("PATCH", f"/api/v1/users/{name}", wanted)
    lines = [(title, record[field]) for title, field in LINES]
    lines += [("unix account", record.get("unix") or "none"), ("state", record["state"])]
    print_record(settings, record, lines)
    for note in record.get("notes", ()):
        print_warning(note)


@command.command("delete")
@click.argument("names", nargs=-1, required=True, metavar="NAME...")
@click.pass_obj
def delete(settings: Settings, names: tuple[str, ...]) -> None:
    """Remove users with their tokens; what they made stays.

    The people whom an admin has invited stay too, and are listed for review.
    """
    for name in names:
        if is_terminal(sys.stdin) and not settings.yes:
            click.confirm(f"Remove {name} and their tokens?", abort=True, err=True)
        record = settings.change("DELETE", f"/api/v1/users/{name}")
        print_record(settings, record, [("removed", record["name"])])
        print_notes(settings, record.get("notes", ()))


command.add_command(quotas.set_quota)
