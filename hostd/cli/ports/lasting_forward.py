"""A forwarded port that outlasts the command, and ends with its sandbox.

A process in the background carries the connections. It holds the lock of a file in the user's cache
that has the port's number, so that the next command finds it.
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import time
from pathlib import Path

from hostd.cli.ports.port_forward import carried_port
from hostd.errors import AuthError, ConnectionError, Error, NotFoundError, PermissionDeniedError
from hostd.sdk.client import Client
from hostd.sdk.platform.files import open_locked
from hostd.sdk.platform.processes import start_detached

START_S = 60.0
GIVE_UP_S = 3_600.0
"""The host may be out of reach for this long, as when a laptop changes networks."""
WAIT_S = 20
RETRY_S = 2.0


def _record_of(sandbox_id: str) -> Path:
    cache = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    return Path(cache, "hostd", "forwards", f"{socket.gethostname()}-{sandbox_id}")


def lasting_port(sandbox_id: str, port: int) -> int:
    """Return a port of this machine's loopback that leads to a port of a sandbox.

    Raises:
        ConnectionError: the process that carries the connections cannot be started.
    """
    path, give_up = _record_of(sandbox_id), time.monotonic() + START_S
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        carrier = _start_unless_running(path, sandbox_id, port)
        while not (text := path.read_text()).endswith("\n"):
            if time.monotonic() > give_up or (carrier is not None and carrier.poll() is not None):
                raise ChildProcessError("the process in the background has not begun to listen")
            time.sleep(0.02)
    except OSError as error:
        raise ConnectionError(
            f"no port of this machine leads to sandbox {sandbox_id}: {error}",
            hint=f"hostctl forward {sandbox_id} {port} does the same in the foreground",
        ) from error
    return int(text)


def _start_unless_running(path: Path, sandbox_id: str, port: int) -> subprocess.Popen[bytes] | None:
    try:
        record = open_locked(path)
    except BlockingIOError:
        return None
    with record:  # The lock goes with it to the new process.
        record.truncate(0)
        program = f"import sys; sys.path[:] = {sys.path!r}; from {__name__} import carry"
        command = [sys.executable, "-c", f"{program}; carry({sandbox_id!r}, {port})"]
        return start_detached(command, record)


def carry(sandbox_id: str, port: int) -> None:
    """Print a local port, and carry its connections until the sandbox or the user's access ends."""
    client = Client.from_env()
    try:
        with carried_port(client, f"/api/v1/containers/{sandbox_id}/ports/{port}", 0) as local:
            print(local, flush=True)
            _wait_for_end(client, sandbox_id)
    finally:
        _record_of(sandbox_id).unlink(missing_ok=True)


def _wait_for_end(client: Client, sandbox_id: str) -> None:
    answered_s = time.monotonic()
    while time.monotonic() - answered_s < GIVE_UP_S:
        asked_s = time.monotonic()
        try:
            found = client.request("GET", f"/api/v1/sandboxes/{sandbox_id}?wait_s={WAIT_S}")
        except (AuthError, NotFoundError, PermissionDeniedError):
            return
        except Error:
            pass
        else:
            if found["state"] != "running":
                return
            answered_s = time.monotonic()
        time.sleep(max(0.0, asked_s + RETRY_S - time.monotonic()))
