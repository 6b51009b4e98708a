"""A lab that uses Slurm's commands on hostd: a shared directory, and users who are only numbers."""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, shared_data_dir

ADA, BOB, STAFF = 61_001, 61_002, 61_100
"""Ids that no account has. Ada is in the group ``STAFF``."""
SYSTEM_PATH = "/usr/bin:/bin"


class Site:
    """The commands of one host."""

    def __init__(self, daemon: DaemonProcess, shared: Path, prefix: Sequence[str] = ()) -> None:
        self.daemon, self.shared = daemon, shared
        self.bin = shared / f"bin-{daemon.run_dir.name}"
        self._prefix = list(prefix)
        daemon.hostctl("slurm", "install", str(self.bin), check=True)
        wait_for("the daemon has staged them", (daemon.run_dir / "lib").exists)
        self.home = self.directory()

    def put_in_group(self, user: str, group: str) -> None:
        for path, body in ((f"groups/{group}", {}), (f"users/{user}", {"group": group})):
            self.daemon.client().request("PATCH", f"/api/v1/shares/{path}", body)

    def directory(self) -> Path:
        """A new one that all users may write."""
        path = Path(tempfile.mkdtemp(dir=self.shared))
        path.chmod(0o1777)
        return path

    def begin(self, line: str, *, uid: int = ADA, cwd: Path | None = None, **more):
        """Start a line of the shell as this user."""
        groups = f"--groups={STAFF}" if uid == ADA else "--clear-groups"
        environ = {"PATH": f"{self.bin}:{SYSTEM_PATH}", "HOME": str(self.home), "USER": str(uid)}
        become = ["setpriv", f"--reuid={uid}", f"--regid={uid}", groups]
        return subprocess.Popen(
            [*self._prefix, *become, "/bin/bash", "-c", line],
            cwd=cwd or self.home, env=environ | more.pop("env", {}), text=True,
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, **more,
        )  # fmt: skip

    def attempt(self, line: str, *, text: str = "", timeout_s: float = 150, **more):
        """Run it to its end, whatever that is; ``text`` is its input."""
        with self.begin(line, **more) as process:
            try:
                output, errors = process.communicate(text, timeout_s)
            finally:
                process.kill()
        return subprocess.CompletedProcess(line, process.returncode, output, errors)

    def run(self, line: str, **more) -> str:
        """The output of a line that must succeed."""
        done = self.attempt(line, **more)
        assert done.returncode == 0, f"{line}\n{done.stdout}\n{done.stderr}"
        return done.stdout.strip()

    def submit(self, options: str, script: str, **more) -> str:
        """The id of a new job."""
        return self.run(f"sbatch --parsable {options}", text=f"#!/bin/bash\n{script}\n", **more)

    def state(self, job: str) -> str:
        return self.run(f"sacct -XnPj {job} -o State")

    def reaches(self, job: str, state: str) -> None:
        wait_for(f"job {job} is {state}", lambda: self.state(job).startswith(state))

    def output(self, job: str) -> str:
        path = self.home / f"slurm-{job}.out"
        return path.read_text() if path.exists() else ""

    def prints(self, job: str, text: str) -> None:
        wait_for(f"job {job} prints {text}", lambda: text in self.output(job))


@contextmanager
def shared_directory() -> Iterator[Path]:
    """One that all users can reach, which those of pytest are not."""
    path = Path(tempfile.mkdtemp(prefix="hostd-shared-", dir="/var/tmp"))
    path.chmod(0o755)
    try:
        yield path
    finally:
        shutil.rmtree(path)


@contextmanager
def one_host(*also: str, data_dir: Path | None = None, **settings: object) -> Iterator[Site]:
    """``also``: more entries of ``runtime.host_directories``."""
    with shared_directory() as shared:
        settings["runtime.host_directories"] = ",".join([str(shared), *also])
        with DaemonProcess(data_dir or shared_data_dir(), **settings) as daemon:
            try:
                yield Site(daemon, shared)
            finally:
                for owner in ("root", str(ADA), str(BOB)):
                    daemon.client().request("POST", "/api/v1/jobs/cancel", {"owner": owner})
