"""hostctl gpu."""

from __future__ import annotations

import time
from urllib.parse import quote

import click

from hostd.cli.group import CommandGroup
from hostd.cli.output import Columns, Item, print_list
from hostd.cli.settings import Settings
from hostd.errors import InvalidError


def _memory(item: Item) -> str:
    use = item["use"]
    used, total = use["memory_used_bytes"], use["memory_bytes"]
    return f"{used / 2**30:.1f} of {total / 2**30:.0f} GiB"


def _holder(item: Item) -> str:
    if not (item["container_id"] or item["function"]):
        return f"- (host is {item['closed']})" if item.get("closed") else "-"
    kind = item.get("kind")
    name = item["function"] if kind in ("function", None) else item["name"]
    return f"{kind or ''} {name}".strip()


def _when(at_us: int | None) -> str:
    return time.strftime("%b %d %H:%M", time.localtime(at_us / 1e6)) if at_us else "-"


COLUMNS: Columns = (
    ("HOST", lambda item: item["host"]),
    ("MODEL", lambda item: item["model"]),
    ("BUSY", lambda item: f"{item['use']['busy_pct']:.0f} %" if item.get("use") else "-"),
    ("MEMORY", lambda item: _memory(item) if item.get("use") else "-"),
    ("OWNER", lambda item: item.get("owner") or "-"),
    ("USED BY", _holder),
    ("SINCE", lambda item: _when(item.get("since_us"))),
    ("UNTIL", lambda item: _when(item.get("until_us"))),
    ("JOB OR CONTAINER", lambda item: item.get("job_id") or item["container_id"] or "-"),
    ("GPU", lambda item: item["id"]),
)


NAME_COLUMNS: Columns = (
    ("NAME", lambda item: item["id"]),
    ("MEANS", lambda item: " or ".join(item["means"]) or "itself"),
    ("MODELS", lambda item: ", ".join(item["models"]) or "none here"),
)
NAMES = "/api/v1/gpu-names"
MEMORY_GB = {
    "T4": 16,
    "L4": 24,
    "A10": 24,
    "A10G": 24,
    "L40S": 48,
    "RTX-PRO-6000": 96,
    "A100": 40,
    "A100-40GB": 40,
    "A100-80GB": 80,
    "H100": 80,
    "H200": 141,
    "B200": 180,
    "B300": 288,
}
"""Of the GPUs that programs written for Modal name."""


@click.group(cls=CommandGroup, invoke_without_command=True)
@click.pass_context
def command(context: click.Context) -> None:
    """Show GPUs and who uses them."""
    if context.invoked_subcommand is None:
        print_list(context.obj, context.obj.request("GET", "/api/v1/gpus"), COLUMNS)


@command.command("names")
@click.pass_obj
def list_names(settings: Settings) -> None:
    """List the names that mean other GPUs here."""
    print_list(settings, settings.request("GET", NAMES), NAME_COLUMNS)


@command.command("map")
@click.argument("names", metavar="NAME[,NAME]...")
@click.argument("means", nargs=-1, required=True, metavar="MEANING...")
@click.pass_obj
def map_names(settings: Settings, names: str, means: tuple[str, ...]) -> None:
    """Give work that asks for a GPU by NAME other GPUs, the first MEANING that is free.

    A MEANING is a type such as RTX-4090; any; 24GB for any with that much memory or more; or
    same-memory for any with as much as NAME has.
    """
    wanted = {
        name: [_meaning(name, each.upper()) for each in means] for name in names.upper().split(",")
    }
    items = [
        settings.request("PUT", f"{NAMES}/{quote(name, safe='')}", {"means": kinds})
        for name, kinds in wanted.items()
    ]
    print_list(settings, {"items": items}, NAME_COLUMNS)


@command.command("unmap")
@click.argument("names", metavar="NAME[,NAME]...")
@click.pass_obj
def unmap_names(settings: Settings, names: str) -> None:
    """Let names mean themselves again."""
    for name in names.upper().split(","):
        settings.request("DELETE", f"{NAMES}/{quote(name, safe='')}")


def _meaning(name: str, word: str) -> str:
    if word != "SAME-MEMORY":
        return "-".join(word.split())
    if name not in MEMORY_GB:
        raise InvalidError(f"the memory of {name:.80} is not known", hint="name it, such as 24GB")
    return f"{MEMORY_GB[name]}GB"
