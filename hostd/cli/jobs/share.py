"""hostctl job share and unshare."""

from __future__ import annotations

import click

from hostd.cli.access.sharing import sharing_commands
from hostd.cli.colleagues import confirmed_job
from hostd.cli.settings import Settings
from hostd.sdk.api import routes


def _job_id(settings: Settings, ref: str) -> str:
    return settings.api.call(routes.show_job(confirmed_job(settings, ref)))["id"]


share, unshare = sharing_commands(
    "job",
    _job_id,
    read="read its command, log, results, code and saved files, and replay it with their own"
    " rights. They never get your home, secrets, private volumes or host directories",
    change="cancel, hold, release and rerun it, and change its limits",
    metavar="JOB",
    share_options=(
        click.option(
            "--variables", is_flag=True, help="Also give replays the values of its --env."
        ),
        click.option("--undo", is_flag=True, help="Do the same as unshare."),
    ),
)
