"""hostctl workspace: create, list, show, start, stop, move, delete and restore."""

from __future__ import annotations

import re
import sys
from typing import Any

import click

from hostd.cli.amounts import Duration
from hostd.cli.group import CommandGroup
from hostd.cli.output import ColumnsOf, print_list, print_record
from hostd.cli.projects.images import built_image, options_of_submit
from hostd.cli.settings import Settings, in_environment, is_terminal
from hostd.cli.units import moment, plain, size
from hostd.cli.workspaces import files, update, workspace_open
from hostd.errors import AlreadyExistsError, Error, InvalidError
from hostd.sdk.api import routes
from hostd.sdk.api.replies import WorkspaceInfo
from hostd.sdk.api.request import Call
from hostd.sdk.work_needs import WorkNeeds

WAIT_S = 900.0
"""How long a start, a stop or a move may take; the server has shorter limits of its own."""
DEVELOPER_PACKAGES = (
    "ca-certificates curl git iputils-ping less man-db nano openssh-client procps rsync sudo tmux"
    " vim-tiny bash coreutils findutils git-man grep sed tar"
)
DEVELOPER_SETUP = (
    "echo 'path-include=/usr/share/man/*' > /etc/dpkg/dpkg.cfg.d/95man && apt-get update"
    " && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends --reinstall"
    f" {DEVELOPER_PACKAGES} && rm -rf /var/lib/apt/lists/*"
)
"""The default image of a workspace is Debian with Python after this command. The base image has no
manual pages, so its everyday tools are installed again."""
COLUMNS: ColumnsOf[WorkspaceInfo] = (
    ("NAME", lambda item: item["name"]),
    ("OWNER", lambda item: item["owner"]),
    ("STATE", lambda item: item["state"]),
    ("HOST", lambda item: item["host"] or "-"),
    ("GPUS", lambda item: " or ".join(item["request"]["gpu"]) or "-"),
    ("SAVED", lambda item: moment(item["saved_at_us"]) if item["saved_at_us"] else "-"),
    ("ID", lambda item: item["id"]),
    ("REASON", lambda item: item["reason"]),
)


def change(settings: Settings, request: Call[WorkspaceInfo]) -> WorkspaceInfo:
    """Ask for an action on a workspace, and return the workspace when that is done."""
    return settings.api.call(request, wait_s=WAIT_S)


def print_state(settings: Settings, record: WorkspaceInfo) -> None:
    """Print a workspace's state with its warnings."""
    where = f" on host {record['host']}" if record["host"] else ""
    reason = f": {record['reason']}" if record["reason"] else ""
    print_record(
        settings,
        record,
        [(record["name"], f"{record['state']}{where}{reason}"), *_warnings(record)],
    )


def _warnings(record: WorkspaceInfo) -> list[tuple[str, str]]:
    return [("warning", text) for text in record["warnings"]]


def _advise(settings: Settings, text: str) -> None:
    if not settings.quiet:
        click.echo(text, err=True)


@click.group(cls=CommandGroup)
def command() -> None:
    """Keep a container of your own to edit and debug in."""


command.add_command(workspace_open.command)
command.add_command(update.command)
command.add_command(files.get)
command.add_command(files.to_image)


@command.command("create")
@in_environment
@click.argument("name")
@click.option(
    "--image",
    metavar="IMAGE",
    help="The id or name of an image, or a Dockerfile (default: Debian with tools).",
)
@click.option(
    "--requirements",
    multiple=True,
    metavar="FILE",
    help="Install the packages that this file lists.",
)
@click.option("--pip", multiple=True, metavar="PACKAGE", help="Install this package in the image.")
@options_of_submit(
    "project", "extra", "python", "apt", "setup", "build-ssh", "build-secret", "gitignore"
)
@click.option("--cpu", type=float, metavar="CORES", help="The number of cores to request.")
@click.option(
    "--memory",
    metavar="SIZE",
    help="The memory to request, such as 512M or 16G. A number without a unit is MiB.",
)
@click.option(
    "--gpus",
    "--gpu",
    metavar="N|TYPE[:N]",
    help="Allocate these GPUs for as long as the workspace runs.",
)
@click.option(
    "--gpu-memory",
    metavar="SIZE",
    help="Share a GPU with other work, and hold this much of its memory, such as 10G.",
)
@click.option(
    "--host", multiple=True, metavar="HOST", help="Run only on one of these hosts; repeatable."
)
@click.option(
    "--label",
    multiple=True,
    metavar="KEY=VALUE",
    help="Run only on a host that has this label; repeatable.",
)
@click.option(
    "--volume",
    multiple=True,
    metavar="NAME[:PATH][:ro]",
    help="Mount this volume, by default at /mnt/NAME.",
)
@click.option(
    "--host-dir",
    multiple=True,
    metavar="DIR[:PATH][:ro]",
    help="Mount this directory of the host, by default at the same path.",
)
@click.option(
    "--secret", multiple=True, metavar="NAME", help="Set the environment variables of this secret."
)
@click.option(
    "--idle-timeout",
    type=Duration(off="never"),
    help="Stop the workspace when it has been unused for this long, or never (default: 4h).",
)
@click.option(
    "--use-for-jobs", is_flag=True, help="Make --workspace the default of hostctl submit inside it."
)
@click.pass_obj
def create(settings: Settings, /, name: str, **options: Any) -> None:
    """Create a workspace and start it.

    Its home and what you install in it outlast a stop. It holds no GPU unless you give --gpus:
    inside, hostctl gpu run borrows one for a command.
    """
    from hostd.cli.projects.workspace import WorkspaceProject
    from hostd.cli.shell import named_fields, resource_fields
    from hostd.sdk.context import environment_of
    from hostd.sdk.image import Image
    from hostd.sdk.options import shared_gpus

    if not re.fullmatch(r"[a-z0-9]([a-z0-9-]{0,38}[a-z0-9])?", name):
        raise InvalidError(
            f"{name!r:.80} cannot be the name of a workspace, because it becomes a host name",
            hint="use up to 40 small letters, digits and inner hyphens, as in my-project",
        )
    if any(each["name"] == name for each in settings.api.call(routes.list_workspaces())["items"]):
        raise AlreadyExistsError(  # The server would say so only after the image is built.
            f"you have a workspace {name} already",
            hint=f"enter it with hostctl ssh {name}, or choose another name",
        )
    request = {**resource_fields(options), **named_fields(settings, options)}
    request["gpu"] = shared_gpus(request.get("gpu", []), options["gpu_memory"], "--gpu-memory")
    if options["use_for_jobs"]:
        request["use_for_jobs"] = True
    if options["idle_timeout"] is not None:
        request["idle_s"] = options["idle_timeout"]
    base = options["image"] or Image.debian_slim().run_commands(DEVELOPER_SETUP)
    request |= {"name": name, "environment": environment_of(None)}
    project = WorkspaceProject(settings, options) if options["project"] else None
    if options["gitignore"] and project is None:
        raise InvalidError("--gitignore chooses among the files of --project", hint="add --project")
    work = WorkNeeds("workspace", request)
    request["image_id"] = (
        project.build(base, work) if project else built_image(settings, base, options, work)
    )
    if options["image"]:
        from hostd.sdk.image_entrypoint import warn_for_workspace

        warn_for_workspace(settings.client(), request["image_id"])
    settings.api.call(routes.create_workspace(body=request))
    try:
        print_state(settings, started := change(settings, routes.start_workspace(name)))
        if project is not None:
            project.copy_into(started)
    except (Error, OSError):
        again = f"; hostctl workspace start {name} tries again"
        lacks = " without the project's files; delete it, and create it again"
        _advise(settings, f"The workspace exists{lacks if project else again}.")
        raise
    _advise(settings, f"Enter it with hostctl ssh {name}, or hostctl workspace open {name}.")


@command.command("list")
@click.option(
    "-a", "--all", "everybody", is_flag=True, help="List the workspaces of all users (for admins)."
)
@click.option("--deleted", is_flag=True, help="List the deleted workspaces that can be restored.")
@click.pass_obj
def list_workspaces(settings: Settings, everybody: bool, deleted: bool) -> None:
    """List your workspaces."""
    found = settings.api.call(routes.list_workspaces(all=everybody, deleted=deleted))
    print_list(settings, found, COLUMNS)
    for each in found["items"]:
        for _, text in _warnings(each):
            _advise(settings, plain(f"warning: workspace {each['name']}: {text}"))


@command.command("show")
@click.argument("name")
@click.pass_obj
def show(settings: Settings, name: str) -> None:
    """Show a workspace."""
    from hostd.shared.units import spell_duration

    record = settings.api.call(routes.show_workspace(name))
    wanted = record["request"]
    lines: list[tuple[str, object]] = [(key.lower(), text(record) or "-") for key, text in COLUMNS]
    lines += [("container", record["container_id"] or "-"), ("home", record["home"])]
    lines += [("image", wanted["image_id"]), *(("mount", e["path"]) for e in wanted["mounts"])]
    lines += [("cpu", f"{wanted['cpu']:g}")] if wanted["cpu"] else []
    lines += [("memory", size(wanted["memory_mib"] * 2**20))] if wanted["memory_mib"] else []
    lines += [("waits for a GPU", text) for text in record["gpu_waits"]]
    lines += [("used for jobs", "by default" if record["is_used_for_jobs"] else "with --workspace")]
    lines += [("idle timeout", spell_duration(wanted["idle_s"]) if wanted["idle_s"] else "never")]
    print_record(settings, record, [*lines, *_warnings(record)])


@command.command("start")
@click.argument("name")
@click.pass_obj
def start(settings: Settings, name: str) -> None:
    """Start a workspace. Connecting to a stopped one starts it too."""
    print_state(settings, change(settings, routes.start_workspace(name)))


@command.command("stop")
@click.argument("name")
@click.pass_obj
def stop(settings: Settings, name: str) -> None:
    """End all programs in a workspace, and save its files."""
    print_state(settings, change(settings, routes.stop_workspace(name)))


@command.command("move")
@click.argument("name")
@click.argument("host")
@click.option(
    "--force", is_flag=True, help="Discard the changes that the workspace's old host has not saved."
)
@click.pass_obj
def move(settings: Settings, name: str, host: str, force: bool) -> None:
    """Stop a workspace, and let it start on HOST from now on."""
    request = routes.move_workspace(name, body={"host": host, "accepts_loss": force})
    print_state(settings, change(settings, request))


@command.command("delete")
@click.argument("name")
@click.pass_obj
def delete(settings: Settings, name: str) -> None:
    """Stop a workspace and delete it with its home. That can be undone for a day."""
    record = settings.api.call(routes.show_workspace(name))
    if is_terminal(sys.stdin) and not settings.yes:
        click.confirm(f"Delete workspace {record['name']} with its home?", abort=True, err=True)
    record = change(settings, routes.delete_workspace(record["id"]))
    print_state(settings, record)
    _advise(settings, f"For a day, hostctl workspace restore {name} brings it back.")


@command.command("restore")
@click.argument("name")
@click.pass_obj
def restore(settings: Settings, name: str) -> None:
    """Bring a deleted workspace back."""
    print_state(settings, change(settings, routes.restore_workspace(name)))


@command.command("purge")
@click.argument("name")
@click.pass_obj
def purge(settings: Settings, name: str) -> None:
    """Discard a deleted workspace without waiting a day, which frees its space."""
    if is_terminal(sys.stdin) and not settings.yes:
        click.confirm(f"Give up deleted workspace {name} for good?", abort=True, err=True)
    print_state(settings, change(settings, routes.purge_workspace(name)))
