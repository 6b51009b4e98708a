"""Long work on chosen hosts of a lab, watched from the process table."""

from __future__ import annotations

import contextlib
import secrets
import signal
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import psutil

from tests.cluster.lab import Lab, wait_for
from tests.daemon_process import DaemonProcess

WAITS = "trap 'exit 0' USR1; echo waiting; while sleep 0.5; do :; done"


def host_id_of(host: DaemonProcess) -> str:
    return str(host.client().request("GET", "/api/v1/status")["host_id"])


def pids_of(marker: str) -> set[int]:
    """The shells that wait under this marker; not their forks, which are about to be ``sleep``."""
    psutil.process_iter.cache_clear()  # Otherwise it leaves out a process whose pid is reused.
    found = {
        each.pid: each.info["ppid"]
        for each in psutil.process_iter(["cmdline", "ppid"])
        if each.info["cmdline"] == ["sh", "-c", WAITS, marker]
    }
    return {pid for pid, parent in found.items() if parent not in found}


@dataclass
class Work:
    """A job or a call, and its first process."""

    id: str
    marker: str
    pid: int
    host_id: str

    @property
    def pids(self) -> set[int]:
        return pids_of(self.marker)

    def shown(self, asked: DaemonProcess) -> Any:
        """Return the record of the call. For a job, the explanation has what that lacks."""
        record = asked.client().request("GET", f"/api/v1/calls/{self.id}", timeout=30)
        if record["function_id"][2:] == self.id[2:]:
            found = self.explained(asked)
            record["why"] = found["sentence"].split(" ", 2)[2]
            record |= {"attempts": found["attempts"], "phases_us": found["phases_us"]}
        return record

    def explained(self, asked: DaemonProcess) -> Any:
        return asked.client().request("GET", f"/api/v1/explain/{self.id}", timeout=30)

    def is_followed(self, asked: DaemonProcess) -> bool:
        """Whether the leader has it in a container."""
        return bool(self.shown(asked)["why"].startswith("runs for"))

    def finish(self, asked: DaemonProcess) -> None:
        """Let its one process succeed, and wait for the result."""
        [pid] = self.pids
        psutil.Process(pid).send_signal(signal.SIGUSR1)
        wait_for("its result", lambda: self.shown(asked)["state"] == "succeeded")


@contextlib.contextmanager
def only_open(lab: Lab, host: DaemonProcess) -> Iterator[None]:
    """Work that starts inside the block lands on this host, and is free to go elsewhere later."""
    others = [f"/api/v1/hosts/{host_id_of(each)}" for each in lab.hosts if each is not host]
    for path in others:
        host.client().request("PATCH", path, {"state": "cordoned"})
    try:
        yield
    finally:
        for path in others:
            host.client().request("PATCH", path, {"state": "active"})


def start(lab: Lab, host: DaemonProcess, begin: Callable[[str], str]) -> Work:
    """Start work on a host; ``begin`` gets the marker and returns the id of the call."""
    marker = f"marker-{secrets.token_hex(6)}"
    with only_open(lab, host):
        call_id = begin(marker)
        [pid] = wait_for("its process", lambda: pids_of(marker))
    return Work(call_id, marker, pid, host_id_of(host))


def submit(lab: Lab, host: DaemonProcess) -> Work:
    """A job of ``hostctl submit``."""

    def begin(marker: str) -> str:
        done = host.hostctl("submit", "-o", "id", "--no-files", "--", "sh", "-c", WAITS, marker)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    return start(lab, host, begin)


def assert_untouched(lab: Lab, works: list[Work]) -> None:
    """When the cluster is whole again, each runs in its first process alone, and is followed."""
    for host in lab.hosts:
        wait_for("the cluster", lambda host=host: lab.is_whole(host))
    for work in works:
        wait_for("the leader follows it", lambda work=work: work.is_followed(lab.hosts[0]))
    assert [each.pids for each in works] == [{each.pid} for each in works]


def restart(host: DaemonProcess) -> None:
    """SIGHUP, and wait for the next daemon."""
    assert host.process is not None

    def begun() -> int:
        return int(host.client().request("GET", "/api/v1/status", timeout=5)["started_at_us"])

    before = begun()
    host.process.send_signal(signal.SIGHUP)
    wait_for("the next daemon", lambda: begun() != before)
