"""hostctl job open: a workspace in which an ended job can be mended."""

from __future__ import annotations

import click

from hostd.cli.colleagues import confirmed_job
from hostd.cli.group import Command
from hostd.cli.jobs.job_provenance import tell
from hostd.cli.output import print_record
from hostd.cli.settings import Settings
from hostd.sdk.api import routes
from hostd.sdk.waiting import finish


@click.command("open", cls=Command)
@click.argument("job")
@click.pass_obj
def command(settings: Settings, job: str) -> None:
    """Make a workspace with an ended job's image, files and mounts.

    Fix the code or a checkpoint there, or install what is missing. hostctl job rerun then restarts
    the job with those changes.
    """
    from hostd.cli.workspaces.workspace import change
    from hostd.sdk.submission.job_update import wait_while_stopping

    ref = confirmed_job(settings, job)
    finish(wait_while_stopping(settings.client(), ref, lambda note: tell(settings, [note])))
    made = change(settings, routes.open_job(ref))
    record = change(settings, routes.start_workspace(made["id"]))
    name = record["name"]
    lines = [
        ("workspace", name),
        ("files", record["request"]["directory"]),
        ("enter it", f"hostctl ssh {name}, or hostctl workspace open {name}"),
        ("run on", f"hostctl job rerun {job}"),
        ("", "new files other than source go to this task alone, unless you add --as-code PATH"),
        ("give up", f"hostctl workspace delete {name}"),
    ]
    print_record(settings, record, lines)
