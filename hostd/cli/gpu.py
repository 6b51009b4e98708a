"""hostctl gpu."""

from __future__ import annotations

import time

import click

from hostd.cli.group import Command
from hostd.cli.output import Columns, Item, print_list
from hostd.cli.settings import Settings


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


@click.command(cls=Command)
@click.pass_obj
def command(settings: Settings) -> None:
    """Show GPUs and who uses them."""
    print_list(settings, settings.request("GET", "/api/v1/gpus"), COLUMNS)
