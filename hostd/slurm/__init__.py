"""Slurm's commands on hostd's queue, and the supervisor that runs in their jobs (DESIGN.md).

Standard library only, Python 3.9 and later. Tools call these commands in loops, so each imports
little: not ``typing``, ``json`` or ``socket``.
"""

from __future__ import annotations

import sys

from hostd.shared.terminal_text import plain

COMMANDS = (
    *("sbatch", "srun", "salloc", "squeue", "scancel"),
    *("sacct", "sinfo", "scontrol", "sacctmgr", "sshare", "seff"),
)
VERSION = "22.05.8"
"""Of the Slurm whose output the commands have."""
IN_JOB = "/run/hostd"
"""What a job has in place of its host's run directory."""
JOB_DIRECTORY = f"{IN_JOB}/job"
OUTPUT_NOTE = f"{JOB_DIRECTORY}/output-"
"""With a stream's number, this file tells the job's host where to read curves from."""
SCRIPT = f"{JOB_DIRECTORY}/slurm_script"
IMAGES = f"{IN_JOB}/images"
"""Has the images of ``--container-image``, by their ids."""
SOCKET = "slurm/slurm.sock"
"""In the run directory."""
JOB_VARIABLES = (
    "HOSTD_JOB_ID",
    "HOSTD_JOB_NAME",
    "HOSTD_ATTEMPT",
    "HOSTD_ARRAY_INDEX",
    "HOSTD_OUTPUT",
)
"""Those of hostd's own that a job of a Unix user has."""


class CommandError(Exception):
    """Ends a command. ``is_bare``: without the command's name before it, as some of Slurm's."""

    def __init__(
        self, text: str, *, hint: str = "", status: int = 1, code: str = "", is_bare: bool = False
    ) -> None:
        super().__init__(text)
        self.text, self.hint, self.status, self.code = text, hint, status, code
        self.is_bare = is_bare

    def show(self, command: str) -> None:
        """Print it on standard error."""
        for line in map(plain, self.text.split("\n")):
            print(line if self.is_bare else f"{command}: error: {line}", file=sys.stderr)
        if self.hint:
            print(f"{command}: hint: {plain(self.hint)}", file=sys.stderr)


def warn(command: str, texts: list[str]) -> None:
    """Print warnings on standard error."""
    for text in texts:
        print(f"{command}: warning: {plain(text)}", file=sys.stderr)


def main(command: str, run_dir: str) -> int:
    """Run one of ``COMMANDS`` against the daemon with this run directory; its exit status.

    All output is written when it returns, so the program may end without taking Python down.
    """
    from hostd.slurm.client import Client

    for stream in (sys.stdout, sys.stderr):
        if stream is not None:
            stream.reconfigure(encoding="utf-8", errors="surrogateescape")  # type: ignore[union-attr]
    module = __import__(f"hostd.slurm.{command}", fromlist=["run"])
    try:
        try:
            status: int = module.run(sys.argv[1:], Client(f"{run_dir}/{SOCKET}"))
        finally:
            sys.stdout.flush()
    except CommandError as error:
        error.show(command)
        return error.status
    except KeyboardInterrupt:
        return 130
    except BrokenPipeError:  # squeue | head
        return 141
    return status
