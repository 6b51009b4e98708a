"""hostctl share: list, set, unset."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

import click

from hostd.cli.group import CommandGroup
from hostd.cli.output import Columns, print_list, print_record
from hostd.cli.settings import Settings
from hostd.cli.units import plain

FIELDS = {
    "group": "group",
    "weight": "weight",
    "guarantee": "gpus_guaranteed",
    "max-gpus": "gpus_max",
    "max-gpu-hours": "gpu_hours_max",
    "max-jobs": "queued_max",
}
"""The options of ``set``, and what the API calls them."""


def _name(item: Mapping[str, Any]) -> str:
    return f"@{item['name']}" if item["kind"] == "group" else item["name"] or "(everybody)"


def _caps(item: Mapping[str, Any]) -> str:
    units = {"gpus_max": "GPUs", "gpu_hours_max": "GPU-hours", "queued_max": "jobs"}
    rule = item["rule"]
    caps = (f"{rule[key]:.10g} {unit}" for key, unit in units.items() if rule[key] is not None)
    return ", ".join(caps) or "-"


def _sandboxes(item: Mapping[str, Any]) -> str:
    return f"{item['sandboxes']}/{item['sandboxes_share']:g}"


COLUMNS: Columns = (
    ("NAME", _name),
    ("GROUP", lambda item: item["rule"]["group"] or "-"),
    (">WEIGHT", lambda item: f"{item['rule']['weight']:g}"),
    (">USAGE", lambda item: f"{item['usage']:.1%}"),
    (">GPU-HOURS", lambda item: f"{item['gpu_hours']:.1f}"),
    (">GPUS/SHARE", lambda item: f"{item['gpus']:g}/{item['gpus_share']:g}"),
    (">CORES/SHARE", lambda item: f"{item['cpu']:g}/{item['cpu_share']:g}"),
    (">SANDBOXES/SHARE", _sandboxes),
    (">GUARANTEE", lambda item: str(item["rule"]["gpus_guaranteed"] or "-")),
    ("CAPS", _caps),
)


def _path(name: str) -> str:
    kind, bare = ("groups", name[1:]) if name.startswith("@") else ("users", name)
    if not bare.strip("."):
        raise click.BadParameter("name a user, or a group as @NAME", param_hint="NAME")
    return f"/api/v1/shares/{kind}/{quote(bare, safe='')}"


def _finite(_context: click.Context, _option: click.Parameter, value: float | None) -> float | None:
    if value is not None and math.isnan(value):
        raise click.BadParameter("that is no number")
    return value


def _change(settings: Settings, name: str, fields: Mapping[str, object]) -> None:
    record = settings.request("PATCH", _path(name), fields)
    print_record(settings, record, [(t.lstrip(">").lower(), show(record)) for t, show in COLUMNS])
    for note in record["notes"]:
        click.echo(f"note: {plain(note)}", err=True)


@click.group(cls=CommandGroup)
def command() -> None:
    """See who is entitled to what; set groups, weights and caps."""


@command.command("list")
@click.pass_obj
def list_shares(settings: Settings) -> None:
    """List users and groups: what they hold and have held, their shares and caps."""
    print_list(settings, settings.request("GET", "/api/v1/shares"), COLUMNS)


@command.command("set")
@click.argument("name")
@click.option("--group", help="The group that the user is in.")
@click.option(
    "--weight",
    type=click.FloatRange(0.001, 1e6),
    callback=_finite,
    help="The fair-share weight. Twice the weight gets twice the share (default: 1).",
)
@click.option(
    "--guarantee",
    type=click.IntRange(0),
    help="The number of GPUs that are guaranteed, regardless of weights.",
)
@click.option("--max-gpus", type=click.IntRange(0), help="Cap on GPUs at once.")
@click.option(
    "--max-gpu-hours",
    type=click.FloatRange(0, 1e9),
    callback=_finite,
    help="Cap on GPU-hours in 7 days.",
)
@click.option("--max-jobs", type=click.IntRange(0), help="Cap on jobs that wait or run.")
@click.pass_obj
def set_share(settings: Settings, /, name: str, **options: Any) -> None:
    """Set rules for a user, or for a group as @NAME, which makes the group."""
    if options["group"]:
        options["group"] = options["group"].removeprefix("@")
    given = {key.replace("_", "-"): value for key, value in options.items() if value is not None}
    if not given and not name.startswith("@"):
        raise click.UsageError(f"say what to set: --{', --'.join(FIELDS)}")
    _change(settings, name, {FIELDS[key]: value for key, value in given.items()})


@command.command("unset")
@click.argument("name")
@click.argument("fields", nargs=-1, type=click.Choice(list(FIELDS)), metavar="[RULE]...")
@click.pass_obj
def unset_share(settings: Settings, name: str, fields: tuple[str, ...]) -> None:
    """Remove rules (weight, max-gpus, …) of a user or @GROUP; by default all, and the group."""
    if fields:
        _change(settings, name, {FIELDS[each]: None for each in fields})
    else:
        print_record(settings, settings.request("DELETE", _path(name)), [("removed", name)])
