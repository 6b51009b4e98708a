"""hostctl user quota and cas discard-uploads."""

from __future__ import annotations

from urllib.parse import quote

import click

from hostd.cli.amounts import Size
from hostd.cli.group import Command
from hostd.cli.output import print_record
from hostd.cli.settings import Settings
from hostd.cli.units import size
from hostd.shared.units import BYTE


@click.command("quota", cls=Command)
@click.argument("name")
@click.argument("limit", metavar="SIZE|none")
@click.pass_obj
def set_quota(settings: Settings, name: str, limit: str) -> None:
    """Limit all that a user stores: 500G, 2T, or none.

    It counts volumes with their old versions, workspaces, jobs' files and unused uploads.
    """
    size_bytes = None if limit == "none" else Size(BYTE)(limit)
    path = f"/api/v1/users/{quote(name, safe='')}/storage-quota"
    record = settings.change("PUT", path, {"size_bytes": size_bytes})
    shown = "none" if size_bytes is None else size(size_bytes)
    print_record(settings, {"id": name, **record}, [("quota", shown)])


@click.command("discard-uploads", cls=Command)
@click.pass_obj
def discard_uploads(settings: Settings) -> None:
    """Give up your uploads that nothing uses, such as those of an interrupted transfer."""
    record = settings.change("DELETE", "/api/v1/unused-uploads")
    print_record(settings, record, [("discarded", size(record["bytes"]))])
