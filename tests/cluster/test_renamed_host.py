"""Work that names a host finds it after the host has got another name."""

import pytest

from tests.cluster.lab import wait_for
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root]


def test_a_queued_job_follows_its_host_to_a_new_name():
    lab = SmallLab(1)
    host = lab.host(1)
    host.prefix += ["unshare", "--uts", "sh", "-c", 'hostname "$0"; exec "$@"', "before"]
    with lab:
        lab.ctl("host", "cordon", "before")
        job = lab.ctl("submit", "--no-files", "--image", "box", "--host", "before", "true").strip()
        host.stop()
        host.prefix[-1] = "after"
        host.start()
        wait_for("the new name", lambda: lab.api("GET", "/hosts/after"))
        lab.ctl("host", "uncordon", "after")
        wait_for("its end", lambda: lab.api("GET", f"/jobs/{job}")["state"] == "succeeded")
