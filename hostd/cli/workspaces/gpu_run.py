"""hostctl gpu run: borrow GPUs for one command in a workspace."""

from __future__ import annotations

import os
import re
import sys
from typing import Any

import click

from hostd.cli.group import Command
from hostd.cli.passing import pass_through
from hostd.cli.settings import Settings
from hostd.errors import InvalidError

INIT = "/run/hostd/init"
"""Every container has this file."""


@click.command("run", cls=Command, context_settings={"allow_interspersed_args": False})
@click.option(
    "--gpus",
    "--gpu",
    metavar="N|TYPE[:N]",
    help="The GPUs to request, such as 2 or H100:2 (default: 1).",
)
@click.option(
    "--gpu-memory",
    metavar="SIZE",
    help="Share a GPU with other work, and request this much of its memory, such as 10G.",
)
@click.option("--time", metavar="TIME", help="The time limit, such as 1h30m or 02:00:00.")
@click.option("--cpu", type=float, metavar="CORES", help="The number of cores to request.")
@click.option(
    "--memory",
    metavar="SIZE",
    help="The memory to request, such as 512M or 16G. A number without a unit is MiB.",
)
@click.argument("words", nargs=-1, required=True, metavar="COMMAND...", type=click.UNPROCESSED)
@click.pass_obj
def command(settings: Settings, /, words: tuple[str, ...], **options: Any) -> int:
    """Inside a workspace, run a command with a GPU.

    The command waits in the queue, and then runs as it would without "hostctl gpu run". When it
    ends, the GPU is given back, and programs that it has left running are ended. Its exit status
    becomes that of hostctl; 125 says that hostctl or hostd failed.
    """
    from hostd.cli.shell import open_shell, resource_fields
    from hostd.cli.terminal import terminal_request
    from hostd.sdk.options import shared_gpus

    with pass_through(settings):
        if not (workspace := os.environ.get("HOSTD_WORKSPACE")):
            raise InvalidError(
                "hostctl gpu run works only inside a workspace, where HOSTD_WORKSPACE is set",
                hint="enter one with hostctl ssh NAME, or run a job with hostctl submit --gpus 1",
            )
        fields = resource_fields({**options, "gpus": options["gpus"] or "1"})
        wishes = fields["gpu"]
        if not wishes:
            raise InvalidError(f"--gpus {options['gpus']} borrows nothing: run the command itself")
        request = {
            **fields,
            "gpu": shared_gpus(wishes, options["gpu_memory"], "--gpu-memory"),
            "workspace": workspace,
        }
        if sys.platform == "linux" and os.path.exists(INIT) and os.uname().nodename == workspace:
            from hostd.cli.workspaces.borrowing.stand_in import run_borrowed

            return run_borrowed(settings.client(), request, words)
        # Descriptors cannot be passed from outside the workspace, so the API carries the streams.
        env = {k: v for k, v in os.environ.items() if re.fullmatch(r"[A-Za-z_][A-Za-z0-9_]*", k)}
        request |= {"args": list(words), "workdir": os.getcwd(), **terminal_request(env)}
        return open_shell(settings, request)
