"""hostctl dict: list, create, rename, delete, get, items, clear."""

from __future__ import annotations

import base64
import json

import click

from hostd.cli.group import CommandGroup
from hostd.cli.objects import add_shared_commands, environment_option, find
from hostd.cli.output import print_record, print_table
from hostd.cli.pickles import literal, shown
from hostd.cli.settings import Settings
from hostd.errors import NotFoundError


@click.group(cls=CommandGroup)
def command() -> None:
    """Look at dicts and what they hold."""


assert isinstance(command, CommandGroup)
add_shared_commands(command, "dict")


@command.command("get")
@click.argument("name")
@click.argument("key")
@environment_option
@click.pass_obj
def get_value(settings: Settings, name: str, key: str, environment: str) -> None:
    """Show the value of KEY: a Python literal such as 7 or ('a', 1), or plain text."""
    from hostd.sdk import asking
    from hostd.sdk.payload import pack_key

    path = f"/api/v1/dicts/{find(settings, 'dict', name, environment)['id']}/get"
    wanted = {"key": base64.b64encode(pack_key(literal(key))).decode()}
    found = settings.client().request("POST", path, wanted)["value"]
    if found is None:
        raise NotFoundError(f"dict {name} has no key {literal(key)!r}")
    print(shown(asking.unpack(settings.client(), found)))


@command.command("items")
@click.argument("name")
@click.option("-n", "--limit", default=20, show_default=True, help="The maximum number to show.")
@environment_option
@click.pass_obj
def list_items(settings: Settings, name: str, limit: int, environment: str) -> None:
    """Show keys and values, oldest first."""
    from hostd.sdk import asking

    path = f"/api/v1/dicts/{find(settings, 'dict', name, environment)['id']}/entries"
    rows: list[dict[str, str]] = []
    after: int | None = 0
    while after is not None and len(rows) < limit:
        page = settings.client().request("POST", path, {"after": after})
        for entry in page["entries"][: limit - len(rows)]:
            value = asking.unpack(settings.client(), entry["value"])
            rows.append({"key": shown(base64.b64decode(entry["key"])), "value": shown(value)})
        after = page["next"]
    if settings.output == "table":
        print_table((("KEY", lambda r: r["key"]), ("VALUE", lambda r: r["value"])), rows)
    else:
        print(json.dumps(rows))


@command.command("clear")
@click.argument("name")
@environment_option
@click.pass_obj
def clear(settings: Settings, name: str, environment: str) -> None:
    """Drop all entries."""
    record = find(settings, "dict", name, environment)
    done = settings.change("POST", f"/api/v1/dicts/{record['id']}/clear")
    print_record(settings, {**record, **done}, [("dropped", done["count"])])
