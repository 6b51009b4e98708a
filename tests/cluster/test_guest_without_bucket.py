"""Admins learn that a guest cannot read the lab's bucket."""

import os

import pytest

from tests.cluster.guests import lab_with_guests
from tests.cluster.lab import wait_for
from tests.support.rude_bucket import RudeBucket

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]


def test_host_show_and_cluster_check_say_why_a_guest_cannot_read_the_bucket(tmp_path):
    (tmp_path / "input").write_bytes(os.urandom(100_000))
    with RudeBucket() as bucket, lab_with_guests("far") as lab:
        (leader,) = lab.members
        leader.stop()
        bucket.give_to([leader], owns=False)
        leader.settings["peer.bucket_counts"] = "false"
        leader.start()
        lab.wait_reported("far")
        reason = "answered with status 503 (ServiceUnavailable)"
        with bucket.being("refusing"):
            lab.hostctl("submit", "--wait", "--label", "place=far", "wc", "input", cwd=tmp_path)
        wait_for("the guest's report", lambda: reason in lab.hostctl("host", "show", "far"))
        said = leader.hostctl("cluster", "check").stdout
        assert f"guest far cannot read the lab's bucket: 127.0.0.1 {reason}" in said
