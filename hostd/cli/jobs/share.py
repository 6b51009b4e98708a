"""hostctl job share."""

from __future__ import annotations

import click

from hostd.cli.colleagues import confirmed_job
from hostd.cli.group import Command
from hostd.cli.jobs.job_provenance import readers_text, tell
from hostd.cli.output import print_record
from hostd.cli.settings import Settings
from hostd.sdk.api import routes


@click.command("share", cls=Command)
@click.argument("jobs", nargs=-1, required=True, metavar="JOB...")
@click.option(
    "--with", "users", multiple=True, metavar="USER", help="Share only with this user; repeatable."
)
@click.option("--variables", is_flag=True, help="Also give replays the values of the job's --env.")
@click.option("--undo", is_flag=True, help="End the sharing, for all users or for those of --with.")
@click.pass_obj
def command(
    settings: Settings, jobs: tuple[str, ...], users: tuple[str, ...], variables: bool, undo: bool
) -> None:
    """Let colleagues read, plot and replay jobs.

    They get the code, the saved files and the record of a job. They never get your home, secrets,
    private volumes or host directories: a replay runs with their own rights.
    """
    if undo and variables:
        raise click.UsageError("to withhold the variables, share the job again without --variables")
    body = {"users": users, "is_shared": not undo, "with_variables": variables}
    for job in jobs:
        request = routes.share_job(confirmed_job(settings, job), body=body)
        record = settings.api.call(request, retry=True)
        text = f"is shared with {readers_text(record['shared_with'])}"
        print_record(settings, record, [(record["id"], text)])
        tell(settings, record["notes"])
