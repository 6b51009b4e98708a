"""Sandboxes, build steps and shells while two hosts change between release 0.1.0 and this code."""

from __future__ import annotations

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

import hostd
from hostd import __version__
from tests.cluster.lab import Lab, wait_for
from tests.cluster.test_steps_and_shells import WHERE, context, cordoned, listed
from tests.daemon_process import ROOT

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

RELEASE = "4e35cd1"


def released(directory):
    """The command that runs the release's daemon."""
    files = subprocess.run(["git", "archive", RELEASE], cwd=ROOT, capture_output=True, check=True)
    subprocess.run(["tar", "-xC", directory], input=files.stdout, check=True)
    python = ["env", "-C", str(directory), f"PYTHONPATH={directory}", sys.executable]
    return [*python, "-m", "hostd.daemon"]


def runs_on(sandbox, host):
    return host.run_dir.name in sandbox.exec("sh", "-c", WHERE).stdout.read()


def test_sandboxes_go_on_and_start_and_builds_work_with_either_version_leading(
    tmp_path, monkeypatch
):
    old, lab = released(tmp_path), Lab(2)
    leader, other = lab.hosts
    new, leader.program, other.program = leader.program, old, old
    monkeypatch.setenv("HOSTD_SOCKET", str(leader.socket))

    def change(host, program):
        host.kill9()
        host.program = program
        host.start()
        version = host.client().request("GET", "/api/v1/status")["version"]
        assert version == (__version__ if program is new else "0.1.0")
        wait_for("the cluster", lambda: all(map(lab.is_whole, lab.hosts)))
        wait_for("reports", lambda: all(each["usage"] for each in listed(leader, "hosts")))

    def sandbox(**options):
        return hostd.Sandbox.create(timeout=1_200, isolation="runc", **options)

    with lab, ThreadPoolExecutor(1) as pool:
        lab.join_all()
        change(leader, new)
        near = sandbox(cpu=(0.1, 1), memory=(64, 128))
        image = hostd.Image.from_id(listed(leader, "sandboxes")[0]["image_id"])
        with cordoned(leader):
            built = leader.hostctl("build", context(tmp_path / "context", f"RUN {WHERE}"))
            assert (built.returncode, leader.run_dir.name in built.stderr) == (0, True)
            assert leader.run_dir.name in other.hostctl("shell", "-c", WHERE).stdout
            far = sandbox(cpu=os.cpu_count())

            change(leader, old)
            change(other, new)
            assert (runs_on(near, leader), runs_on(far, other)) == (True, True)
            assert runs_on(sandbox(image=image), other)

            change(leader, new)
            following = pool.submit(sandbox, cpu=1)
            (entry,) = wait_for("it waits", lambda: listed(leader, "waiting"))
            assert "core" in entry["reason"]
            far.terminate()
            assert runs_on(following.result(), other)
