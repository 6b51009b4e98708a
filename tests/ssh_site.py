"""Images and an ssh configuration for the tests and the benchmark of SSH.

The images are made of this machine's programs, so nothing is downloaded. None has Python or sshd.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from hostd.runtime.oci.bundle import INIT_TARGET
from tests.cluster.lab import wait_for
from tests.small_rootfs import put_program
from tests.support.programs import require

TOOLS = ("bash", "rsync", "git", "git-receive-pack", "git-upload-pack", "ssh-add")
TIMEOUT_S = 120


def image_files(directory: Path, *, tools: Sequence[str] = (), lines: str = "") -> Path:
    """Write the Dockerfile of an image with a static busybox; without tools it has no C library."""
    root = directory / "root"
    for name in ("bin", "etc", "tmp", "root"):
        (root / name).mkdir(parents=True)
    (root / "tmp").chmod(0o1777)
    for name in ("busybox", *tools):
        put_program(name, root)
    listed = subprocess.run(["busybox", "--list"], capture_output=True, text=True, check=True)
    for name in listed.stdout.split():
        if not (root / "bin" / name).exists():
            (root / "bin" / name).symlink_to("busybox")
    if tools:
        (root / "etc/passwd").write_text("root:x:0:0:root:/root:/bin/bash\n")
    (directory / "Dockerfile").write_text(f"FROM scratch\nCOPY root /\nENV FROM_IMAGE=yes\n{lines}")
    return directory / "Dockerfile"


def image_without_shell(directory: Path) -> Path:
    """Write the Dockerfile of an image whose only file is /sleep."""
    shutil.copy(require("busybox"), directory / "sleep")
    (directory / "Dockerfile").write_text("FROM scratch\nCOPY sleep /sleep\n")
    return directory / "Dockerfile"


class Laptop:
    """Runs hostctl and OpenSSH's programs as somebody who has followed ``hostctl ssh --config``."""

    def __init__(
        self, directory: Path, environ: Mapping[str, str], prefix: Sequence[str] = ()
    ) -> None:
        self.directory = directory
        self.config = directory / "ssh_config"
        self.ssh = ["ssh", "-F", str(self.config)]
        self._environ = {**environ, "S": " ".join(self.ssh), "F": str(self.config)}
        self._prefix = prefix
        self.config.write_text(self.hostctl("-q", "ssh", "--config"))

    def run(self, *command: str, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        return subprocess.run(
            [*self._prefix, *command],
            env=self._environ,
            cwd=self.directory,
            input=stdin,
            capture_output=True,
            timeout=TIMEOUT_S,
        )

    def output(self, *command: str, stdin: bytes = b"") -> str:
        done = self.run(*command, stdin=stdin)
        assert done.returncode == 0, (done.returncode, done.stdout[-2000:], done.stderr[-2000:])
        return done.stdout.decode()

    def hostctl(self, *words: str) -> str:
        return self.output(sys.executable, "-m", "hostd.cli", *words)

    def submit(
        self, name: str, dockerfile: Path, *options: str, command: Sequence[str] = ("sleep", "3000")
    ) -> str:
        """Return the id of a new job when its container runs."""
        submit = ("-q", "submit", "--no-files", "--cpu", "0.1", "--grace", "0", "--name", name)
        hostctl = (sys.executable, "-m", "hostd.cli", *submit, "--image", "Dockerfile", *options)
        job = self.output("env", "-C", str(dockerfile.parent), *hostctl, *command).strip()
        version = (sys.executable, "-m", "hostd.cli", "exec", job, "--", INIT_TARGET, "-V")
        wait_for("it runs", lambda: self.run(*version).returncode == 0)
        return job

    def start(self, *command: str) -> subprocess.Popen[bytes]:
        """Start a program with pipes; the caller ends it."""
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        return subprocess.Popen(
            [*self._prefix, *command], env=self._environ, cwd=self.directory, bufsize=0, **pipes
        )
