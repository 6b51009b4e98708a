"""hostctl function: show, scale."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import click

from hostd.cli.amounts import Duration
from hostd.cli.app import app_id
from hostd.cli.group import CommandGroup
from hostd.cli.output import print_record
from hostd.cli.settings import Settings
from hostd.errors import NotFoundError


@click.group(cls=CommandGroup)
def command() -> None:
    """Look at functions, and change how many containers they have."""


def _find(settings: Settings, ref: str) -> str:
    """The id of a function that is named by id or as APP.FUNCTION."""
    if ref.startswith("fu-"):
        return ref
    owner, slash, bare = ref.rpartition("/")  # Names of users may have dots.
    app, dot, name = bare.partition(".")
    app = owner + slash + app
    if not dot:
        raise click.UsageError(f"{ref!r} is neither APP.FUNCTION nor an id")
    record = settings.request("GET", f"/api/v1/apps/{app_id(settings, app)}")
    found = [each["id"] for each in record["functions"] if each["name"] == name]
    if not found:
        raise NotFoundError(f"app {app} has no function {name}", hint=f"hostctl app show {app}")
    return str(found[0])


def _print(settings: Settings, record: Mapping[str, Any]) -> None:
    most = record["max_containers"]
    wanted = [f"{record['cpu']:g} CPUs"] if record["cpu"] else []
    wanted += [f"{record['memory_mib']:,} MiB"] if record["memory_mib"] else []
    lines = [
        ("id", record["id"]),
        ("name", record["name"]),
        ("image", record["image_id"]),
        ("needs", ", ".join([*wanted, *record["gpu"]]) or "-"),
        ("timeout", f"{record['timeout_s']:g} s, {record['max_retries']} retries"),
        ("containers", f"{record['containers']}, from {record['min_containers']} to {most or '-'}"),
        ("buffer", record["buffer_containers"]),
        ("scaledown", f"after {record['scaledown_window_s']:g} idle seconds"),
        ("inputs", f"{record['inputs_running']} run, {record['inputs_queued']} wait"),
    ]
    for method, signature in record["signatures"].items():
        lines.append(("signature", f"{method or record['name']}{signature['text']}"))
    print_record(settings, record, lines)


@command.command("show")
@click.argument("function")
@click.pass_obj
def show(settings: Settings, function: str) -> None:
    """Show a function's resource requests and load. Give it by id or as APP.FUNCTION."""
    _print(settings, settings.request("GET", f"/api/v1/functions/{_find(settings, function)}"))


@command.command("scale")
@click.argument("function")
@click.option("--min", "least", type=click.IntRange(0), help="The minimum number of containers.")
@click.option("--max", "most", type=click.IntRange(1), help="The maximum number of containers.")
@click.option(
    "--buffer",
    type=click.IntRange(0),
    help="How many idle containers to keep ready beside the busy ones.",
)
@click.option(
    "--scaledown",
    type=Duration(least=2, most=3_600),
    help="How long a container may be idle before it stops.",
)
@click.pass_obj
def scale(
    settings: Settings,
    function: str,
    least: int | None,
    most: int | None,
    buffer: int | None,
    scaledown: float | None,
) -> None:
    """Change how many containers a function has, until its app is deployed again."""
    path = f"/api/v1/functions/{_find(settings, function)}"
    change = {
        "min_containers": least,
        "max_containers": most,
        "buffer_containers": buffer,
        "scaledown_window_s": scaledown,
    }
    settings.client().request("PATCH", f"{path}/autoscaler", change)
    _print(settings, settings.request("GET", path))
