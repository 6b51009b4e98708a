"""hostctl secret: create, list, share, unshare, rename, delete."""

from __future__ import annotations

from contextlib import suppress

import click

from hostd.cli.colleagues import can_ask, own_name
from hostd.cli.group import CommandGroup
from hostd.cli.objects import (
    OWNER_COLUMNS,
    add_shared_commands,
    environment_option,
    find_to_change,
)
from hostd.cli.output import ColumnsOf, print_list, print_record
from hostd.cli.settings import Settings
from hostd.cli.units import age
from hostd.errors import InvalidError, NotFoundError, PermissionDeniedError
from hostd.sdk.api import routes
from hostd.sdk.api.replies import SecretInfo
from hostd.sdk.text_files import read_stdin
from hostd.shared.names import is_colleagues

COLUMNS: ColumnsOf[SecretInfo] = (
    ("NAME", lambda item: item["name"]),
    ("VARIABLES", lambda item: ", ".join(item["keys"]) or "-"),
    ("ID", lambda item: item["id"]),
    (">CHANGED", lambda item: age(item["changed_at_us"])),
    *OWNER_COLUMNS,
)


@click.group(cls=CommandGroup)
def command() -> None:
    """Store secret environment variables for containers."""


assert isinstance(command, CommandGroup)
add_shared_commands(command, "secret", can_create=False)


@command.command("list")
@environment_option
@click.pass_obj
def list_secrets(settings: Settings, environment: str) -> None:
    """List secrets and the names of their variables; values are never shown."""
    request = routes.list_secrets(environment=environment)
    print_list(settings, settings.api.call(request), COLUMNS)


@command.command("create")
@click.argument("name")
@click.argument("pairs", nargs=-1, metavar="[NAME=VALUE]...")
@click.option("--from-dotenv", "dotenv", type=click.Path(exists=True), help="Read a .env file.")
@click.option("--force", is_flag=True, help="Replace a secret that exists.")
@click.option("--update", is_flag=True, help="Change only these variables of an existing secret.")
@click.option(
    "--shared", is_flag=True, help="Share the secret with the lab. By default only you may use it."
)
@environment_option
@click.pass_obj
def create(
    settings: Settings,
    name: str,
    pairs: tuple[str, ...],
    dotenv: str | None,
    force: bool,
    update: bool,
    shared: bool,
    environment: str,
) -> None:
    """Create a secret.

    NAME=- reads the value from standard input, which keeps it out of your shell history.
    """
    env: dict[str, str] = {}
    if dotenv is not None:
        from hostd.sdk.dotenv import read

        env.update(read(dotenv))
    for pair in pairs:
        key, equals, value = pair.partition("=")
        if not equals:
            raise InvalidError(f"{key!r} has no value", hint=f"write {key}=VALUE or {key}=-")
        env[key] = read_stdin().rstrip("\r\n") if value == "-" else value
    if not env:
        raise InvalidError(
            "no variables were given", hint=f"hostctl secret create {name} KEY=VALUE"
        )
    if (force or update) and can_ask(settings):
        with suppress(NotFoundError, PermissionDeniedError):  # Then no colleague's is replaced.
            found = find_to_change(settings, "secret", name, environment)
            if is_colleagues(name, own_name(settings), name=found["name"], owner=found["owner"]):
                name = f"{found['owner']}/{name}"  # The person has agreed to change that one.
    mode = "update" if update else "replace" if force else "new"
    wanted = {"name": name, "environment": environment, "env": env, "mode": mode}
    more = {"is_shared": True} if shared else {}
    record = settings.change("PUT", "/api/v1/secrets", {**wanted, **more})
    print_record(settings, record, [("name", name), ("variables", ", ".join(record["keys"]))])
