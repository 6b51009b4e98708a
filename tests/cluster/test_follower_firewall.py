"""A host that follows restores its firewall, and the cluster's events say so."""

import subprocess

import pytest

from tests.cluster.lab import Lab, wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]


def test_repairs_on_a_follower_are_among_the_events():
    with Lab(2) as lab:
        lab.join_all()
        leader = lab.leader()
        (follower,) = (host for host in lab.hosts if host is not leader)
        host_id = (follower.data_dir / "host-id").read_text().strip()

        def repairs():
            events = leader.client().request("GET", "/api/v1/events")["items"]
            return [each["target"] for each in events if each["action"].startswith("Restore")]

        # The first may come with what the leader copies when a host has connected.
        for count in (1, 2):
            subprocess.run([*follower.prefix, "nft", "flush", "ruleset"], check=True, timeout=60)
            wait_for("the event", lambda: repairs() == [host_id] * count)  # noqa: B023
