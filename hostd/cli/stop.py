"""hostctl stop."""

from __future__ import annotations

from urllib.parse import quote

import click

from hostd.cli.app import app_or_job_id, stop_app
from hostd.cli.calls import cancel_call
from hostd.cli.group import Command
from hostd.cli.job_refs import find_job
from hostd.cli.output import print_record
from hostd.cli.settings import Settings


@click.command(cls=Command)
@click.argument("ids", nargs=-1, required=True, metavar="ID...")
@click.pass_obj
def command(settings: Settings, ids: tuple[str, ...]) -> None:
    """Stop apps and containers, cancel jobs and calls.

    Give jobs and apps by id or name. The input of a stopped container restarts elsewhere.
    """
    for given in ids:
        ref = given if given.startswith(("ct-", "fc-")) else app_or_job_id(settings, given)
        if ref.startswith("ct-"):
            path = f"/api/v1/containers/{quote(ref, safe='')}/stop"
            record = settings.request("POST", path)
        elif ref.startswith("fc-"):
            record = cancel_call(settings, ref)
        else:
            record = stop_app(settings, ref)
        job = find_job(settings, ref) if ref.startswith("fc-") else None
        is_saving = job is not None and job["state"] == "running"
        print_record(settings, record, [("stopping" if is_saving else "stopped", record["id"])])
