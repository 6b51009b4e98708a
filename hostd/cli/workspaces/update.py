"""hostctl workspace update."""

from __future__ import annotations

import os
from typing import Any

import click

from hostd.cli.amounts import Duration
from hostd.cli.group import Command
from hostd.cli.settings import Settings, in_environment
from hostd.errors import InvalidError
from hostd.sdk.api import routes


@click.command("update", cls=Command)
@in_environment
@click.argument("name")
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
    help="Allocate these GPUs for as long as the workspace runs; 0 for none.",
)
@click.option(
    "--gpu-memory",
    metavar="SIZE",
    help="Share a GPU with other work, and hold this much of its memory, such as 10G.",
)
@click.option(
    "--volume",
    multiple=True,
    metavar="NAME[:PATH][:ro]",
    help="Mount this volume too, in place of whatever is mounted at that path.",
)
@click.option(
    "--host-dir", multiple=True, metavar="DIR[:PATH][:ro]", help="Mount this host directory too."
)
@click.option("--secret", multiple=True, metavar="NAME", help="Add this secret.")
@click.option("--remove-volume", multiple=True, metavar="NAME|PATH", help="Remove this mount.")
@click.option("--remove-host-dir", multiple=True, metavar="DIR|PATH", help="Remove this mount.")
@click.option("--remove-secret", multiple=True, metavar="NAME", help="Remove this secret.")
@click.option(
    "--idle-timeout",
    type=Duration(off="never"),
    help="Stop the workspace when it has been unused for this long, or never.",
)
@click.option(
    "--restart", is_flag=True, help="Stop and start the workspace, which ends its programs."
)
@click.option(
    "--use-for-jobs/--no-use-for-jobs",
    default=None,
    help="Whether --workspace is the default of hostctl submit inside it.",
)
@click.pass_obj
def command(settings: Settings, /, name: str, restart: bool, **options: Any) -> None:
    """Change a workspace's volumes, secrets, resources or idle time.

    Its files and all other options stay. --idle-timeout and --use-for-jobs apply at once, and the
    rest at the workspace's next start.
    """
    from hostd.cli.shell import named_fields, resource_fields
    from hostd.cli.workspaces.workspace import change, print_state
    from hostd.sdk.options import shared_gpus

    record = settings.api.call(routes.show_workspace(name))
    if restart and record["name"] == os.environ.get("HOSTD_WORKSPACE"):
        raise InvalidError(
            "a workspace cannot restart itself",
            hint=f"leave out --restart, run hostctl workspace stop {name}, and connect again",
        )
    lists = {
        **named_fields(settings, options),
        "remove_mounts": [*options["remove_volume"], *options["remove_host_dir"]],
        "remove_secrets": list(options["remove_secret"]),
    }
    body = {**resource_fields(options), **{key: value for key, value in lists.items() if value}}
    if options["gpu_memory"] is not None:
        wishes = body.get("gpu", record["request"]["gpu"])
        body["gpu"] = shared_gpus(wishes, options["gpu_memory"], "--gpu-memory")
    if options["idle_timeout"] is not None:
        body["idle_s"] = options["idle_timeout"]
    if options["use_for_jobs"] is not None:
        body["use_for_jobs"] = options["use_for_jobs"]
    if not (body or restart):
        raise click.UsageError("name something to change, such as --memory 32G or --volume data")
    record = settings.api.call(routes.update_workspace(record["id"], body=body))
    if restart:
        change(settings, routes.stop_workspace(record["id"]))
        record = change(settings, routes.start_workspace(record["id"]))
    print_state(settings, record)
