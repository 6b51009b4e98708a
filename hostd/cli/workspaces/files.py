"""The commands that take files out of a workspace."""

from __future__ import annotations

import click

from hostd.cli.group import Command
from hostd.cli.output import print_list, print_record, print_warning
from hostd.cli.settings import Settings
from hostd.cli.units import plain
from hostd.sdk.api import routes
from hostd.shared.file_names import as_spelled

SAVE_S = 3_600.0
"""A running workspace is saved first, and may have written much since its last save."""


@click.command("get", cls=Command)
@click.argument("name")
@click.argument("path", default="")
@click.option(
    "--to",
    default=".",
    metavar="DIR",
    help="The directory to download into (default: the current one).",
)
@click.option("--force", is_flag=True, help="Also replace local files that are newer.")
@click.option("--list", "only_list", is_flag=True, help="Only list the files.")
@click.pass_obj
def get(settings: Settings, name: str, path: str, to: str, force: bool, only_list: bool) -> None:
    """Download a workspace's home without starting the workspace.

    With PATH, only that file or directory is downloaded. This works while the workspace is stopped
    or its host is away. An admin names somebody else's workspace as OWNER/NAME or by its id.
    """
    from hostd.cli.jobs.job_get import COLUMNS, print_downloaded
    from hostd.cli.progress import progress
    from hostd.sdk.submission.job_files import download_listed, job_file

    workspace = settings.api.call(routes.show_workspace(name))["id"]
    request = routes.list_workspace_files(workspace, path=as_spelled(path))
    found = settings.api.call(request, wait_s=SAVE_S)
    for text in found["warnings"]:
        click.echo(plain(f"warning: {text}"), err=True)
    if only_list:
        print_list(settings, {"items": found["items"], "next_cursor": None}, COLUMNS)
        return
    route = routes.read_workspace_files(workspace, save=found["save"]).path
    files = [job_file(each) for each in found["items"]]
    with (shown := progress(settings)).shown():
        done = download_listed(
            settings.client(), route, files, to, force=force, observer=shown, warn=print_warning
        )
    print_downloaded(settings, done, to, if_empty="the workspace has no saved files there")


@click.command("to-image", cls=Command)
@click.argument("name")
@click.argument("image")
@click.pass_obj
def to_image(settings: Settings, name: str, image: str) -> None:
    """Make an image of what is installed in a workspace.

    The image is yours until you share it. It has all files of the workspace except its
    home, /tmp, its volumes and its host directories, and none of its secrets.
    """
    request = routes.make_workspace_image(name, body={"name": image})
    made = settings.api.call(request, wait_s=SAVE_S)
    warnings = [("warning", text) for text in made["warnings"]]
    print_record(settings, made, [(made["name"], made["id"]), *warnings])
