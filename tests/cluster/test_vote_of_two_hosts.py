"""A lab of two hosts has one vote, which moves when its holder is stopped or drained."""

import itertools
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.cluster.lab import wait_for
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root]
NAMES = (f"written-{number}" for number in itertools.count())


@pytest.fixture(scope="module")
def lab():
    with SmallLab(2) as made:
        yield made


@pytest.fixture
def roles(lab):
    """The numbers of the voter and of the other host, once that is up to date."""

    def is_caught_up():
        members = lab.api("GET", "/cluster/members")["items"]
        return all(each["behind"] == 0 and each["silent_s"] < 1 for each in members)

    wait_for("both hosts are back", lambda: all(map(lab.is_whole, lab.hosts)))
    wait_for("both are up to date", is_caught_up)
    [voter] = voters(lab)
    return voter, 3 - voter


def voters(lab):
    hosts = wait_for("a leader", lambda: lab.api("GET", "/hosts")["items"])
    return [number for number, each in enumerate(hosts, 1) if each["vote"] == "voter"]


def write(lab):
    name = next(NAMES)
    lab.ctl("volume", "create", name)
    return name


def assert_both_have(lab, names):
    wait_for("both hosts are back", lambda: all(map(lab.is_whole, lab.hosts)))
    for host in lab.hosts:
        assert set(names) <= set(host.hostctl("volume", "list").stdout.split())


def test_stop_hands_the_vote_over_and_recover_warns_of_that(lab, roles):
    voter, other = roles
    lab.host(voter).stop()
    name = write(lab)
    assert voters(lab) == [other]
    recover = [
        sys.executable,
        "-m",
        "hostd.daemon",
        "recover",
        "--data-dir",
        lab.host(voter).data_dir,
    ]
    said = subprocess.run(recover, capture_output=True, text=True, timeout=120, check=False).stdout
    assert "warning: the only vote is with member" in said
    lab.host(voter).start()
    assert_both_have(lab, [name])
    assert voters(lab) == [other]


def test_drain_hands_the_vote_over(lab, roles):
    voter, other = roles
    lab.api("PATCH", f"/hosts/{lab.id(voter)}", {"state": "draining"})
    wait_for("the vote has moved", lambda: voters(lab) == [other])
    lab.api("PATCH", f"/hosts/{lab.id(voter)}", {"state": "active"})


@pytest.mark.parametrize("how", ["restart", pytest.param("crash", marks=pytest.mark.long)])
def test_vote_stays(lab, roles, how):
    voter, _ = roles
    host = lab.host(voter)

    def started_at_us():
        return host.client().request("GET", "/api/v1/status")["started_at_us"]

    before = started_at_us()
    if how == "restart":
        host.process.send_signal(signal.SIGHUP)
    else:
        host.kill9()
        assert lab.try_ctl("volume", "create", "refused").returncode != 0
        host.start()
    wait_for("the new daemon", lambda: started_at_us() != before)
    assert voters(lab) == [voter]


@pytest.mark.long
@pytest.mark.parametrize("starts_first", ["last stopped", "first stopped"])
@pytest.mark.parametrize("stops_first", ["voter", "other"])
def test_every_order_of_stops_and_starts_keeps_all_writes(lab, roles, stops_first, starts_first):
    first, last = roles if stops_first == "voter" else reversed(roles)
    names = [write(lab)]
    lab.host(first).stop()
    names.append(write(lab))
    lab.host(last).stop()
    if starts_first == "last stopped":
        lab.host(last).start()
        names.append(write(lab))
        lab.host(first).start()
    else:
        lab.host(first).start()
        assert lab.try_ctl("volume", "create", "refused").returncode != 0
        lab.host(last).start()
    assert_both_have(lab, names)
    assert voters(lab) == [last]


@pytest.mark.long
def test_both_hosts_stop_at_once(lab, roles):
    name = write(lab)
    with ThreadPoolExecutor(2) as pool:
        assert list(pool.map(lambda host: host.stop(), lab.hosts)) == [0, 0]
        list(pool.map(lambda host: host.start(), lab.hosts))
    assert_both_have(lab, [name])
    wait_for("one voter", lambda: len(voters(lab)) == 1)
