"""hostctl tensorboard: the curves of jobs in TensorBoard, which runs in a workspace."""

from __future__ import annotations

import click

from hostd.cli.group import Command
from hostd.cli.jobs.job_provenance import tell
from hostd.cli.settings import Settings
from hostd.sdk.api import routes

WORKSPACE = "tensorboard"
IDLE_S = 3_600


@click.command(cls=Command)
@click.argument("jobs", nargs=-1, required=True, metavar="JOB...")
@click.option(
    "--local-port",
    type=click.IntRange(0, 65_535),
    default=0,
    metavar="PORT",
    help="Listen on this port of this machine (default: any free one).",
)
@click.option("--print", "only_print", is_flag=True, help="Print the link, start no browser.")
@click.pass_obj
def command(settings: Settings, jobs: tuple[str, ...], local_port: int, only_print: bool) -> None:
    """Open TensorBoard with the curves of jobs.

    They may run or have ended; an array shows all its tasks. TensorBoard runs in your workspace
    "tensorboard", and the browser's traffic goes through this command until Ctrl-C.
    """
    from hostd.cli.projects.images import built_image
    from hostd.cli.workspaces import workspace_open

    chosen = settings.api.call(routes.choose_curves(body={"jobs": list(jobs)}))
    tell(settings, chosen["notes"])
    own = settings.api.call(routes.list_workspaces())["items"]
    if all(each["name"] != WORKSPACE for each in own):
        image_id = built_image(settings, None, {"requirements": (), "pip": ()})
        wanted = {"name": WORKSPACE, "image_id": image_id, "idle_s": IDLE_S}
        settings.api.call(routes.create_workspace(body=wanted))
    click.get_current_context().invoke(
        workspace_open.command,
        name=WORKSPACE,
        tool="tensorboard",
        local_port=local_port,
        only_print=only_print,
    )
