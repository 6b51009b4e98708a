"""hostctl slurm: put Slurm's commands into a directory."""

from __future__ import annotations

import os
import sys

import click

from hostd.cli.cluster import POLICY
from hostd.cli.group import CommandGroup
from hostd.cli.settings import Settings
from hostd.errors import AlreadyExistsError, Error, InvalidError, PermissionDeniedError
from hostd.slurm import COMMANDS, SOCKET, stubs


@click.group(cls=CommandGroup)
def command() -> None:
    """Let scripts and tools written for Slurm use this queue."""


@command.command()
@click.argument("directory", type=click.Path(file_okay=False))
@click.pass_obj
def install(settings: Settings, directory: str) -> None:
    """Write sbatch, srun, squeue and the others into a directory of this host.

    Run by an administrator, it also lets all Unix users of the hosts use them; hostctl cluster set
    slurm off undoes that. Their jobs run as themselves, with the host's programs and network and
    the directories of runtime.host_directories.
    """
    from hostd.sdk.client import DEFAULT_SOCKET

    run_dir = os.path.dirname(os.path.abspath(os.environ.get("HOSTD_SOCKET") or DEFAULT_SOCKET))
    if not os.path.exists(os.path.join(run_dir, SOCKET)):
        raise InvalidError(
            f"Slurm's commands work on a host, and no hostd runs in {run_dir}",
            hint="from a laptop, hostctl submit --slurm reads a script's #SBATCH lines",
        )
    paths = [os.path.join(directory, name) for name in COMMANDS]
    if foreign := [path for path in paths if os.path.lexists(path) and not stubs.is_ours(path)]:
        raise AlreadyExistsError(
            f"{foreign[0]} is another program", hint="choose another directory"
        )
    try:
        stubs.write(directory, stubs.interpreter(), run_dir)
    except OSError as error:
        raise PermissionDeniedError(f"{directory} cannot be written: {error.strerror}") from None
    if not settings.quiet:
        print(f"{', '.join(COMMANDS)} are in {directory}")
    try:
        if not settings.request("GET", POLICY).get("slurm"):
            settings.request("PATCH", POLICY, {"slurm": True})
            _note(settings, "all Unix users of the hosts may run jobs with them")
    except Error:
        _note(settings, "they work once an administrator has run: hostctl cluster set slurm on")
    if os.path.abspath(directory) not in os.environ.get("PATH", "").split(":"):
        _note(settings, f"{os.path.abspath(directory)} is not on your PATH")


def _note(settings: Settings, text: str) -> None:
    if not settings.quiet:
        print(f"note: {text}", file=sys.stderr)


@command.command()
@click.argument("directory", type=click.Path(file_okay=False))
def uninstall(directory: str) -> None:
    """Remove those commands from a directory."""
    paths = [os.path.join(directory, name) for name in COMMANDS]
    if not (own := [path for path in paths if stubs.is_ours(path)]):
        raise InvalidError(
            f"{directory} has none of the commands that hostctl slurm install writes"
        )
    try:
        for path in own:
            os.unlink(path)
    except OSError as error:
        raise PermissionDeniedError(f"{directory} cannot be changed: {error.strerror}") from None
