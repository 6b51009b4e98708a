"""hostctl cas: what is in the host's store of content, and looking after it."""

from __future__ import annotations

import json
import sys

import click

from hostd.cli.amounts import Duration
from hostd.cli.group import CommandGroup
from hostd.cli.output import print_record
from hostd.cli.settings import Settings
from hostd.cli.units import size
from hostd.errors import BlobCorruptError, InvalidError

GRACE_MIN_S = 60
"""As the API has it."""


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


@command.command("gc")
@click.option("-n", "--dry-run", is_flag=True, help="Only say what would be deleted.")
@click.option(
    "--grace",
    type=Duration(),
    default="1d",
    help="Keep blobs that are younger than this, such as 90s, 30m or 1d.",
)
@click.pass_obj
def collect(settings: Settings, dry_run: bool, grace: float) -> None:
    """Delete blobs that no image, app or other object needs."""
    if grace < GRACE_MIN_S:
        raise InvalidError(
            f"--grace {grace:g}s is less than {GRACE_MIN_S}s",
            hint="builds and uploads store content before anything names it",
        )
    body = {"grace_s": grace, "dry_run": dry_run}
    record = settings.client().request("POST", "/api/v1/cas/gc", body, timeout=settings.timeout_s)
    lines = [
        ("would delete" if dry_run else "deleted", f"{record['blobs']:,} blobs"),
        ("space", size(record["bytes"])),
        ("images", f"{record['images']:,}"),
        ("kept", f"{record['kept']:,} blobs, {record['young']:,} of them only for their age"),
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
