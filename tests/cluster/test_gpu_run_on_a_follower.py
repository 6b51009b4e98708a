"""A command that waits for a follower's GPU outlasts a restart of the leader, and runs once."""

import pytest

from tests.cluster.lab import Lab, wait_for
from tests.fakes.simulated_driver import SimulatedDriver

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]


def test_a_waiting_command_outlasts_the_leader(tmp_path):
    lab = Lab(2)
    leader, follower = lab.hosts

    def ctl(*words):
        done = follower.hostctl("-q", *words, timeout_s=280)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def waits():
        return follower.client().request("GET", "/api/v1/workspaces/dev")["gpu_waits"]

    with SimulatedDriver(tmp_path, 1) as driver, lab:
        lab.join_all()
        follower.stop()
        follower.prefix = [*follower.prefix, *driver.prefix]  # It serves only one start.
        follower.start()
        wait_for("the GPU", lambda: leader.client().request("GET", "/api/v1/gpus")["items"])
        ctl("workspace", "create", "dev", "--image", "debian_slim")
        ctl("workspace", "create", "big", "--image", "debian_slim", "--gpus", "1")
        line = "hostctl gpu run echo ran >> out 2> err; echo $? >> out"
        ctl("exec", "dev", "--", "sh", "-c", f"setsid -f sh -c '{line}' <&- > /dev/null 2>&1")
        wait_for("it waits", waits)
        leader.kill9()
        leader.start()
        wait_for("it waits again", waits)
        ctl("workspace", "stop", "big")
        wait_for("its end", lambda: ctl("exec", "dev", "--", "cat", "out") == "ran\n0")
        ctl("workspace", "stop", "dev")
