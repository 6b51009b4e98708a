"""``cloud=``, ``region=`` and ``shell --cloud``, with an instance that really boots."""

import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.cloud_world.world import POOL, World
from tests.cluster.lab import wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]
PROGRAM = Path(__file__).parent / "programs" / "bursting.py"


def test_functions_sandboxes_shells_and_jobs_share_an_instance_until_the_pool_is_removed():
    with World("gcp") as world:
        world.add_pool("--max", "1", "--budget-day", "10")
        command = [sys.executable, "-m", "hostd.cli", "run", str(PROGRAM)]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        with subprocess.Popen(command, env=world.host.environ, **pipes) as program:
            try:
                assert any("both run" in line for line in program.stdout)
                (launch,) = world.launches()
                assert (launch["containers"], launch["offer"]["zone"][:2]) == (2, "us")
            finally:
                program.communicate("\n", timeout=120)
        assert program.returncode == 0
        assert "hello" in world.hostctl("shell", "--cloud", "only", "-c", "echo hello")

        job = world.submit("--cloud", "only", "--", "sleep", "1d")
        wait_for("it runs", lambda: world.get(f"jobs/{job}")["hosts"] == [launch["id"]])
        in_six_hours_us = (time.time() + 6 * 3_600) * 1e6
        wait_for("its lease", lambda: world.launches()[0]["lease_until_us"] > in_six_hours_us)
        assert world.get(f"cloud/pools/{POOL}")["day"]["reserved"] > 0
        assert "--force preempts" in world.host.hostctl("cloud", "remove", POOL, "--yes").stderr
        world.hostctl("cloud", "remove", POOL, "--yes", "--force")
        wait_for("the pool is forgotten", lambda: not world.get("cloud/pools")["items"])
        found = world.get(f"jobs/{job}")
        assert (found["state"], found["attempts"][0]["outcome"]) == ("queued", "preempted")
        assert (world.cloud.alive(), len(world.get("hosts")["items"])) == ([], 1)
