"""salloc: hold a job's resources while a command, or a shell, runs here; srun in it uses them."""

from __future__ import annotations

import os
import signal
import subprocess

from hostd.slurm import CommandError, submission, warn
from hostd.slurm.allocation import Allocation
from hostd.slurm.arguments import USAGE_STATUS, Table
from hostd.slurm.job_options import SHARED, merged
from hostd.slurm.other_options import OF_SALLOC
from hostd.slurm.process import own_environment

TYPE_CHECKING = False
if TYPE_CHECKING:
    from hostd.slurm.client import Client

_OWN = """no-shell - | end at once, and leave the job to srun --jobid
immediate I [SECONDS] | give up unless it starts within this time
no-bell - | has no effect
get-user-env - [MODE] | has no effect: the command has your variables
"""
TABLE = Table("salloc", "[OPTIONS] [COMMAND]", SHARED + _OWN + OF_SALLOC, status=USAGE_STATUS)
_OF_NODE = ("CUDA_VISIBLE_DEVICES", "SLURMD_NODENAME")


def run(words: list[str], client: Client) -> int:
    """See ``main``."""
    given, command = TABLE.parse(words, stops=True)
    options = merged(submission.from_variables("SALLOC"), given.pairs)
    warn("salloc", TABLE.warnings(options))
    held = Allocation("salloc", client, options, command or ["interactive"])
    held.say(f"Granted job allocation {held.id}")
    if "no-shell" in options:
        return 0
    command, status = command or [os.environ.get("SHELL") or "/bin/sh"], 1
    variables = {key: value for key, value in held.variables.items() if key not in _OF_NODE}
    try:
        environ, directory = {**own_environment(), **variables}, submission.directory_of(options)
        child = subprocess.Popen(command, env=environ, cwd=directory)
        signal.signal(signal.SIGINT, lambda *_: None)  # The terminal tells the child itself.
        for each in (signal.SIGTERM, signal.SIGHUP):
            signal.signal(each, lambda number, _: child.send_signal(number))
        code = child.wait()
        status = code if code >= 0 else 128 - code
    except OSError as error:
        raise CommandError(f'Unable to exec command "{command[0]}": {error.strerror}') from None
    finally:
        held.say(f"Relinquishing job allocation {held.id}")
        held.end(status)
    return status
