"""What a job has missed on one host reaches another host unasked, also for a later image."""

import os

import pytest

from tests.cluster.lab import wait_for
from tests.support.small_lab import SmallLab


@pytest.mark.long
def test_a_cold_host_gets_what_the_same_job_has_read_of_an_earlier_image():
    # With two copies, the hosts can form two pairs, so that host 4 owns all that host 3 misses.
    with SmallLab(4, settings={"peer.replicas": 1}) as lab:
        root = lab.work / "box"
        lab.data_set("box/lib", [2_000] * 200)
        lab.ctl("image", "import", root, "--name", "box")
        lab.wait_for_copies()
        lab.job(3, "cat /lib/* > /dev/null", "--wait", "--name", "train")
        (trace,) = wait_for("the trace", lambda: lab.api("GET", "/images/box/reads")["items"])

        (root / "etc/one-more").write_bytes(os.urandom(2_000))
        lab.ctl("image", "import", root, "--name", "box")
        contents = [(root / each["path"][1:]).read_bytes() for each in trace["files"]]
        absent = [each for each in contents if 4 not in lab.holders(each)]
        assert absent
        job = lab.job(4, "sleep 600", "--name", "train").strip()
        wait_for("the files", lambda: all(4 in lab.holders(each) for each in absent))
        lab.ctl("-y", "job", "cancel", job)
