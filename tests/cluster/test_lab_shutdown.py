"""A lab that is switched off host by host, so that the last one stops without a majority."""

import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.cluster import jobs
from tests.cluster.lab import Lab, wait_for
from tests.daemon_process import DaemonProcess

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

TRAINS = """
if [ -e step ]; then echo "goes on from $(cat step) with $(wc -c < /v/weights) bytes"; exit; fi
trap 'echo the last step > step; head -c 99999 /dev/urandom > /v/weights; exit 143' TERM
echo early | head -c 99 > /v/weights
sleep 0
echo trains
while sleep 0.2; do :; done
"""
"""It uses each program before it says "trains": the image may still be arriving from other hosts."""


@pytest.mark.parametrize("last_leads", [True, False])
def test_the_last_host_stops_by_itself_and_its_job_goes_on_from_its_checkpoint(last_leads):
    with Lab(3) as lab:
        lab.join_all()
        lab.wait_safe()
        leader = lab.leader()
        last = next(host for host in lab.hosts if (host is leader) == last_leads)
        assert last.hostctl("volume", "create", "v").returncode == 0
        with jobs.only_open(lab, last):
            options = ("--no-files", "--volume", "v:/v")
            job = last.hostctl("submit", *options, "sh", "-c", TRAINS).stdout.strip()
            wait_for("the job", lambda: "trains" in last.hostctl("logs", job).stdout)
            made = last.hostctl("sandbox", "create")
            assert made.returncode == 0, made.stderr
        for host in sorted(lab.hosts, key=lambda each: each is last):
            assert host.stop() == 0
        shutil.rmtree(last.run_dir)  # As at a reboot.
        with ThreadPoolExecutor(3) as pool:
            list(pool.map(DaemonProcess.start, lab.hosts))
        followed = lab.leader().hostctl("attach", job)
        assert followed.returncode == 0, followed.stderr
        assert "goes on from the last step with 99999 bytes" in followed.stdout
        assert not list(last.data_dir.glob("rootfs/*/unsaved"))
