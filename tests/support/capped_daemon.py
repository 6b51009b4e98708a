"""A real daemon in a cgroup with a cap on memory, and a plain HTTP client that sends anything."""

import http.client
import json
import os
import socket
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import psutil

from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess

MIB = 1 << 20
RESTING_BYTES_MAX = 250 * MIB
"""A daemon that holds more is started again, so that one request's peak does not hide another's."""


class Refusal(Exception):
    """The daemon or its client has refused an input. The argument is the whole answer."""


@contextmanager
def memory_cgroup():
    """Yield a new cgroup's file with the cap on its memory."""
    groups = dict(e.split(":", 2)[1:] for e in Path("/proc/self/cgroup").read_text().splitlines())
    name = f"hostd-test-cap-{os.getpid()}"
    if "memory" in groups:
        cap = Path(f"/sys/fs/cgroup/memory{groups['memory']}", name, "memory.limit_in_bytes")
    else:  # Version 2 gives no controller to the children of a group that has processes.
        cap = Path("/sys/fs/cgroup", name, "memory.max")
    cap.parent.mkdir()
    try:
        yield cap
    finally:
        for directory, _, _ in os.walk(cap.parent, topdown=False):
            members = Path(directory, "cgroup.procs")
            wait_for("the cgroup is empty", lambda members=members: not members.read_text())
            os.rmdir(directory)


class CappedDaemon(DaemonProcess):
    """A daemon that shares a cap on memory with its pool."""

    def __init__(self, data_dir, cap_file, cap_bytes):
        super().__init__(data_dir)
        self._cap_file = cap_file
        self._cap_bytes = cap_bytes
        cap_file.write_text(str(cap_bytes))
        self.prefix = ["sh", "-c", f'echo $$ >{cap_file.parent}/cgroup.procs; exec "$@"', "sh"]

    def begin_measuring(self, cap_bytes):
        """Set the cap, and forget the peak so far."""
        is_resting = self.is_running and self._memory_info().rss < RESTING_BYTES_MAX
        if cap_bytes != self._cap_bytes or not is_resting:
            self.stop()
            self._cap_file.write_text(str(cap_bytes))
            self._cap_bytes = cap_bytes
            self.start()
        Path(f"/proc/{self.process.pid}/clear_refs").write_text("5")

    def peak_bytes(self):
        """Return the daemon's highest resident memory since ``begin_measuring``."""
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.partition("VmHWM:")[2].split()[0]) << 10

    def _memory_info(self):
        return psutil.Process(self.process.pid).memory_info()

    def send(self, method, path, body, **headers):
        """Return the last document of an answer, or raise Refusal. A dict is sent as JSON."""
        with closing(http.client.HTTPConnection("hostd")) as connection:
            connection.sock = socket.socket(socket.AF_UNIX)
            connection.sock.settimeout(900)
            connection.sock.connect(str(self.socket))
            data = json.dumps(body).encode() if isinstance(body, dict) else body
            with suppress(ConnectionError):  # A refusal need not wait for the body's end.
                connection.request(method, f"/api/v1{path}", data, headers)
            response = connection.getresponse()
            text = response.read().decode()
        assert response.status < 500 or "storage_full" in text, f"{text}\n{self.log()}"
        last = json.loads(text.splitlines()[-1]) if text else {}
        if response.status >= 400 or last.get("kind") == "failed":
            raise Refusal(text[-2_000:])
        return last

    def run(self, *arguments, cwd=None):
        """Return what hostctl prints, or raise Refusal."""
        done = self.hostctl(*arguments, cwd=cwd, timeout_s=900)
        assert "Traceback" not in done.stderr, done.stderr
        if done.returncode:
            raise Refusal(done.stderr)
        return done.stdout
