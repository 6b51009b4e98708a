"""A real daemon is told to stop while it reloads, and a job runs on it."""

import signal

import psutil
import pytest

from tests.cluster.lab import DEADLINE_S, wait_for
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long, pytest.mark.real_start]


@pytest.mark.parametrize("moment", ["before the exec", "after the exec"])
def test_its_containers_end(moment):
    with SmallLab(1) as lab:
        host, script = lab.host(1), f"sleep 600; echo {lab.work.name}"

        def processes():
            return [
                e for e in psutil.process_iter(["cmdline"]) if script in (e.info["cmdline"] or ())
            ]

        lab.job(1, script, "--grace", "1s")
        wait_for("the job", processes)
        daemon = psutil.Process(host.process.pid)
        first_command = daemon.cmdline()  # The next one names the version, and not the link to it.
        daemon.send_signal(signal.SIGHUP)
        wait_for("the reload", lambda: "restarting" in host.log())
        if moment == "after the exec":
            wait_for("the exec", lambda: daemon.cmdline() != first_command)
        daemon.terminate()

        assert host.process.wait(DEADLINE_S) == 0
        assert processes() == []
