"""A run's progress and load come from its host, and a new daemon repeats no warning."""

import pytest

from tests.cluster.lab import wait_for
from tests.support.small_lab import SmallLab

pytestmark = pytest.mark.long

WHOLE_LOG = ("logs", "--tail", "1000000")
SCRIPT = "for n in $(seq 9000); do echo step $n/9000; sleep 0.3; done"


def test_the_leader_follows_a_run_on_another_host_across_restarts():
    with SmallLab(2) as lab:
        job = lab.job(2, SCRIPT, "--time", "10m").strip()
        wait_for("the warning", lambda: "will miss the time limit" in lab.ctl(*WHOLE_LOG, job))
        explained = lab.ctl("explain", "--stacks", job)
        assert "cores with --cpu" in explained
        assert "no Python process runs in it" in explained
        for host in lab.hosts:
            host.kill9()
            host.start()
        wait_for("the forecast", lambda: "will miss" in lab.try_ctl("job", "show", job).stdout)
        # The warning about this job shows that the new leader has checked both.
        later = lab.job(2, SCRIPT, "--time", "10m").strip()
        wait_for("its warning", lambda: "will miss the time limit" in lab.ctl(*WHOLE_LOG, later))
        assert lab.ctl(*WHOLE_LOG, job).count("will miss the time limit") == 1
        lab.ctl("job", "cancel", job, later)
