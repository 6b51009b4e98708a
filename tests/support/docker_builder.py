"""Debian 13's Docker with BuildKit, unpacked once per machine and never installed.

The engine has namespaces of its own, so it reaches no network and leaves no process or mount.
"""

import contextlib
import os
import signal
import subprocess
import tempfile
import time
from pathlib import Path

from tests import debian
from tests.daemon_process import CACHE
from tests.kept import kept
from tests.support.programs import require

RELEASE = 13
PACKAGES = ("docker.io", "docker-cli", "docker-buildx", "containerd")
TIMEOUT_S = 300


@contextlib.contextmanager
def docker_engine():
    """Yield a function that runs ``docker`` against a new engine, and returns the process."""
    runc = require("runc")
    system = kept(
        "docker", (RELEASE, PACKAGES), lambda into: debian.unpack(into, RELEASE, PACKAGES)
    )
    # Overlays cannot lie on every file system that /tmp may be.
    with tempfile.TemporaryDirectory(dir=CACHE, prefix="docker-") as name:
        top = Path(name)
        (top / "client").mkdir()
        (top / "client/cli-plugins").symlink_to(system / "usr/libexec/docker/cli-plugins")
        (top / "daemon.json").write_text("{}")
        environ = {
            "PATH": f"{system}/usr/bin:{system}/usr/sbin:{Path(runc).parent}:{os.defpath}:/sbin",
            "HOME": name,
            "DOCKER_CONFIG": f"{top}/client",
            "DOCKER_HOST": f"unix://{top}/socket",
        }

        def docker(*args):
            return subprocess.run(
                [system / "usr/bin/docker", *map(str, args)],
                env=environ, capture_output=True, text=True, timeout=TIMEOUT_S, check=False,
            )  # fmt: skip

        with _running(top, environ) as engine:
            deadline = time.monotonic() + TIMEOUT_S
            while docker("version").returncode:
                assert engine.poll() is None, (top / "log").read_text()[-2_000:]
                assert time.monotonic() < deadline, (top / "log").read_text()[-2_000:]
                time.sleep(0.1)
            yield docker


@contextlib.contextmanager
def _running(top, environ):
    script = f"""
        mount -t tmpfs run /run
        mount -t tmpfs opt /opt
        exec dockerd --config-file={top}/daemon.json --data-root={top}/data --exec-root=/run/docker \\
            --host=unix://{top}/socket --bridge=none --iptables=false --cgroup-parent=/{top.name}
    """
    namespaces = ("--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc")
    with (top / "log").open("wb") as log:
        engine = subprocess.Popen(
            ["unshare", *namespaces, "sh", "-ec", script],
            env=environ, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
        )  # fmt: skip
    try:
        yield engine
    finally:
        # unshare ends after the first process of the namespace, and that after all the others.
        children = Path(f"/proc/{engine.pid}/task/{engine.pid}/children")
        for pid in children.read_text().split() if engine.poll() is None else ():
            os.kill(int(pid), signal.SIGKILL)
        engine.wait(TIMEOUT_S)
        cgroups = Path("/sys/fs/cgroup")
        for parent in (cgroups / top.name, *cgroups.glob(f"*/{top.name}")):
            for directory, _, _ in os.walk(parent, topdown=False):
                os.rmdir(directory)
