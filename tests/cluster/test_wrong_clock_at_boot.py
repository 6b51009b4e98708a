"""A lab's only host boots with its clock a year ahead."""

import time

import pytest

from tests.cluster.lab import wait_for
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

YEAR_S = 365 * 86_400


def test_results_outlast_the_jump_until_its_day_of_uptime_is_over():
    with SmallLab(1, clocks=True, settings={"limits.job_days": 30}) as lab:
        host = lab.host(1)
        job = lab.job(1, "echo weights >model.pt").strip()
        wait_for("its end", lambda: lab.api("GET", f"/jobs/{job}")["ended_at_us"])
        for _ in range(2):  # The second daemon knows of the jump only from the record.
            host.stop()
            lab.set_clock(1, YEAR_S)
            host.start()
            lab.job(1, "true", "--wait")  # The jobs' controller looks for old jobs as it starts.
        lab.ctl("job", "get", job, "--to", "got")
        assert (lab.work / "got/model.pt").read_text() == "weights\n"

        host.stop()
        believed_us = round((time.time() + YEAR_S) * 1e6)
        (host.data_dir / "clock-jumps").write_text(f'{{"wall_us": {believed_us}}}')
        host.start()
        wait_for("its expiry", lambda: lab.try_ctl("job", "show", job).returncode)
