"""Gathers the SSH server's files when somebody first connects to a container of this host."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from hostd.agent.entry.kit import Kit
from hostd.ssh_server import KIT_TARGET

GATHER_TIMEOUT_S = 120.0
"""It takes half a second on a machine that is not busy."""


class SshKit(Kit):
    """The server's files on this host."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, KIT_TARGET, _gather)


def _gather(tree: int) -> None:
    place = f"/proc/self/fd/{tree}"
    try:
        subprocess.run(
            [sys.executable, "-m", "hostd.ssh_server.kit", place],
            pass_fds=[tree],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=GATHER_TIMEOUT_S,
            check=True,
        )
    except subprocess.CalledProcessError as error:
        last_line = error.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise OSError(f"its files cannot be gathered: {last_line}") from error
    except subprocess.TimeoutExpired as error:
        raise OSError(f"its files were not gathered in {GATHER_TIMEOUT_S:g} s") from error
