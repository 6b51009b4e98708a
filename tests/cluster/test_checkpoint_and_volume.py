"""After the loss of a host, a job's checkpoint counts no step whose results its volume lacks."""

import re

import pytest

from tests.cluster.lab import wait_for
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root]

STEPS = """
if [ $HOSTD_ATTEMPT != 1 ]; then echo resumes $(cat step) $(cat /out/step); exit; fi
while step=$((step + 1)); do
    echo $step >/out/new; mv /out/new /out/step; echo $step >new; mv new step; usleep 10000
done
"""


def test_the_volume_is_not_behind_the_directory_and_the_log_warns_of_the_reverse():
    lab = SmallLab(2, disks={2: 400})
    for host in lab.hosts:
        host.time_scale = 0.1
    with lab:
        lab.ctl("volume", "create", "out")
        lab.api("PATCH", f"/hosts/{lab.id(1)}", {"state": "cordoned"})
        options = "--no-files", "--image=box", "--cpu=0.1", "--volume=out:/out"
        job = lab.ctl("submit", *options, "sh", "-c", STEPS).strip()

        def is_saved():
            lab.try_ctl("job", "get", job, "--to", lab.work / "saved")
            return (lab.work / "saved/step").exists()

        wait_for("a save", is_saved)
        lost = f"/hosts/{lab.id(2)}/lost"
        with lab.switched_off(2):
            lab.api("PATCH", f"/hosts/{lab.id(1)}", {"state": "active"})
            wait_for("the loss", lambda: lab.api("POST", lost, {}))
            wait_for("its end", lambda: lab.api("GET", f"/jobs/{job}")["ended_at_us"])
            done = lab.try_ctl("logs", job)
        checkpoint, results = re.search(r"resumes (\d+) (\d+)", done.stdout).groups()
        assert int(checkpoint) <= int(results)
        assert "directory may be older than its volumes" in done.stdout + done.stderr
