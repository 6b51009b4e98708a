"""A laptop whose link ends at a follower, which passes its requests on to the leader."""

import socket
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from hostd.runtime import syscalls
from tests.cluster.lab import Lab
from tests.support.flaky_network import FlakyNetwork
from tests.support.waiting_commands import COMMANDS, FAULT_AFTER_BYTES, FAULTS, NOTICE, started

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

SCRIPTS = {
    "run": (COMMANDS["run"] + " | wc -l", "800\n"),
    # It fills every buffer on the way, so the follower stops reading from the leader.
    "shell": ("hostctl shell $SMALL -c 'head -c 80000000 /dev/zero' | wc -c", "80000000\n"),
}


def connect_inside(host):
    """Connect to a host's API. The calling thread moves into that host's network."""
    with open(f"/proc/{host.process.pid}/ns/net") as namespace:
        syscalls.setns(namespace.fileno(), 0)
    return socket.create_connection(("127.0.0.1", 7900))


@pytest.fixture(scope="module")
def hosts():
    """Yield the leader, the follower, and the variables of a laptop."""
    with Lab(2) as lab:
        lab.join_all()
        follower = next(each for each in lab.hosts if each is not lab.leader())
        follower.hostctl(
            "host", "drain", (follower.data_dir / "host-id").read_text().strip(), check=True
        )
        yield lab.leader(), follower, follower.environ | lab.access()


def test_the_leader_waits_for_a_laptop_that_sleeps_behind_a_follower(hosts, tmp_path):
    _, follower, environ = hosts

    def sleep_through(script, expected):
        with (
            FlakyNetwork(connect=partial(connect_inside, follower)) as network,
            started(script, network, environ, tmp_path) as process,
        ):
            network.after(FAULT_AFTER_BYTES, lambda: FAULTS["sleep"](network, process))
            out, err = process.communicate(timeout=600)
        assert out == expected, err
        assert err.count(NOTICE) == 1
        assert "connecting again" not in err

    with ThreadPoolExecutor() as pool:
        for each in [pool.submit(sleep_through, *row) for row in SCRIPTS.values()]:
            each.result()


def test_a_laptop_moves_to_another_host_when_its_own_is_killed(hosts, tmp_path):
    leader, follower, environ = hosts
    with (
        FlakyNetwork(connect=partial(connect_inside, follower)) as network,
        FlakyNetwork(connect=partial(connect_inside, leader)) as other,
    ):
        network.after(FAULT_AFTER_BYTES, follower.kill9)
        script = f"HOSTD_URL=$HOSTD_URL,https://127.0.0.1:{other.port}; {COMMANDS['attach']}"
        direct = {"DIRECT_URL": f"https://127.0.0.1:{other.port}"}
        with started(script, network, environ | direct, tmp_path) as process:
            _, err = process.communicate(timeout=300)
    assert network.has_struck
    follower.start()
    assert process.returncode == 0, err
