"""hostctl disk: what fills a host's disk, and whose it is."""

from __future__ import annotations

from collections import Counter
from typing import Any
from urllib.parse import quote

import click

from hostd.cli.group import Command
from hostd.cli.output import Columns, print_record, print_table
from hostd.cli.settings import Settings
from hostd.cli.units import size

TIMEOUT_S = 900.0
"""The host looks at every file."""
ROWS_MAX = 25
COLUMNS: Columns = (
    (">SIZE", lambda item: size(item["bytes"])),
    ("WHAT", lambda item: f"{item['kind']} {item['name']}".strip()),
    ("OWNER", lambda item: item["owner"] or "-"),
    ("FREED BY", lambda item: item["freed_by"] or "-"),
)
USERS: Columns = (
    ("OWNER", lambda user: user["name"] or "-"),
    (">STORED", lambda user: size(user["bytes"])),
    (">COUNTED", lambda user: size(user["charged_bytes"])),
    (">QUOTA", lambda user: size(user["quota_bytes"])),
)


@click.command(cls=Command)
@click.argument("host", required=False)
@click.option(
    "-a",
    "--all",
    "everything",
    is_flag=True,
    help="List everything, not only the 25 largest items.",
)
@click.option("--lab", is_flag=True, help="Show what is stored in the whole lab, and the quotas.")
@click.pass_obj
def command(settings: Settings, host: str | None, everything: bool, lab: bool) -> None:
    """Show what fills a host's disk, and whose it is.

    Without HOST, the host that hostctl talks to. Content that several things share counts once.
    With --lab, operators see everybody's content, and other users their own.
    """
    if lab and host:
        raise click.UsageError("--lab takes no HOST")
    if lab:
        _show_lab(settings, everything)
        return
    path = f"/api/v1/hosts/{quote(host, safe='')}/disk" if host else "/api/v1/disk"
    record = settings.client().request("GET", path, timeout=TIMEOUT_S)
    if settings.output != "table":
        print_record(settings, record, [])
        return
    items, owners = record["items"], Counter[str]()
    free, total = size(record["free_bytes"]), size(record["total_bytes"])
    print(f"{record['host']}: {free} of {total} are free below {record['data_dir']}\n")
    _print_items(items, everything)
    for item in items:
        owners[item["owner"]] += item["bytes"]
    if sums := [f"{owner} {size(taken)}" for owner, taken in owners.most_common() if owner]:
        print(f"\nby owner: {', '.join(sums)}")


def _show_lab(settings: Settings, everything: bool) -> None:
    record = settings.client().request("GET", "/api/v1/cluster/disk", timeout=TIMEOUT_S)
    if settings.output != "table":
        print_record(settings, record, [])
        return
    print("Sizes are those of one copy. COUNTED is the part that a quota limits.\n")
    print_table(USERS, record["users"])
    print()
    _print_items(record["items"], everything)


def _print_items(items: list[dict[str, Any]], everything: bool) -> None:
    print_table(COLUMNS, items if everything else items[:ROWS_MAX])
    if not everything and (rest := items[ROWS_MAX:]):
        total = size(sum(each["bytes"] for each in rest))
        print(f"and {len(rest):,} more with {total}; --all shows them")
