"""hostctl stop."""

from __future__ import annotations

import click

from hostd.cli.colleagues import confirm_change
from hostd.cli.group import Command
from hostd.cli.output import print_record
from hostd.cli.settings import Settings
from hostd.cli.work_refs import find_work
from hostd.sdk.api import work


@click.command(cls=Command)
@click.argument("ids", nargs=-1, required=True, metavar="ID...")
@click.pass_obj
def command(settings: Settings, ids: tuple[str, ...]) -> None:
    """Stop work of any kind, or one container.

    ID is an id or a name. Jobs, calls and builds are cancelled, and a workspace keeps its files.
    If one container of a job or a function is stopped, its task or input restarts elsewhere.
    """
    for given in ids:
        found = find_work(settings, given)
        if found["kind"] == "job":
            confirm_change(settings, "job", given, name=found["name"], owner=found["owner"])
        record, is_stopping = work.stop(settings.api, found)
        print_record(settings, record, [("stopping" if is_stopping else "stopped", record["id"])])
