"""hostctl cas: what is in the host's store of content, and looking after it."""

from __future__ import annotations

import json
import sys

import click

from hostd.cli.group import CommandGroup
from hostd.cli.output import print_record
from hostd.cli.settings import Settings
from hostd.cli.storage import garbage, quotas
from hostd.cli.units import size
from hostd.errors import BlobCorruptError


@click.group(cls=CommandGroup)
def command() -> None:
    """Look after the store of content: statistics, garbage, damage."""


@command.command("stats")
@click.pass_obj
def stats(settings: Settings) -> None:
    """Show statistics of the content store."""
    record = settings.request("GET", "/api/v1/cas")
    budget = record["budget_bytes"]
    lines = [
        ("blobs", f"{record['blobs']:,}"),
        ("disk", size(record["bytes"]) + (f" of {size(budget)}" if budget else "")),
        ("images", f"{record['images']:,}"),
        ("incomplete", f"{record['partial']:,}"),
        ("quarantined", f"{record['quarantined']:,}"),
    ]
    print_record(settings, record, lines)


@command.command("verify")
@click.pass_obj
def verify(settings: Settings) -> None:
    """Read and hash every blob now; damaged ones are fetched again where that is possible."""
    last = None
    for last in settings.client().lines("POST", "/api/v1/cas/verify"):
        if settings.is_live:
            print(f"\r{last['done']:4.0%}  {size(last['bytes'])}", end="", file=sys.stderr)
    if settings.is_live:
        print("\r\033[K", end="", file=sys.stderr)
    if last is None or last["done"] < 1:
        raise BlobCorruptError("the verification was cut short")
    if settings.output == "table":
        print(f"{last['blobs']:,} blobs, {size(last['bytes'])}: {len(last['damaged'])} damaged")
        for blob in last["damaged"]:
            print(blob)
    else:
        print(json.dumps(last))
    if len(last["damaged"]) > last["healed"]:
        raise BlobCorruptError(
            f"{len(last['damaged']) - last['healed']} damaged blobs could not be replaced",
            hint="build the images that need them again",
        )


command.add_command(garbage.collect)
command.add_command(garbage.switch_bucket)
command.add_command(quotas.discard_uploads)
