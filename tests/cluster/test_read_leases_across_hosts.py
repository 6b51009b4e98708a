"""A reader's version outlasts the leader that gave it, and garbage collection."""

import pytest

import hostd
from tests.cluster.lab import Lab, wait_for
from tests.support.volume_history import collect_old_garbage, put

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]
SIZE = 20 << 20


def test_a_read_through_a_follower_goes_on_under_the_next_leader():
    with Lab(3) as lab:
        lab.join_all()
        lab.wait_safe()
        leader = lab.leader()
        follower = next(each for each in lab.hosts if each is not leader)
        volume = hostd.Volume.from_name("data", create_if_missing=True, client=follower.client())
        put(volume, {"model": b"a" * SIZE})
        pieces = volume.read_file("model")
        first = next(pieces)
        put(volume, {"model": b"b" * SIZE})
        follower.hostctl("-y", "volume", "prune", "data").check_returncode()
        collect_old_garbage(leader)
        leader.kill9()
        wait_for("another leader", lambda: lab.leader() is not leader)
        collect_old_garbage(lab.leader())
        assert (first + b"".join(pieces)).count(b"a") == SIZE
