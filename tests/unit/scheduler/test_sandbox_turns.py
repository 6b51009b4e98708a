"""How the sandboxes of one owner leave room and turns to other people."""

from collections import Counter

import pytest

from hostd.scheduler.request import Tier
from tests.fakes.unlike_hosts import UnlikeHosts, host


def ask(lab, owner, count, **fields):
    """Request sandboxes at once, and return their names."""
    first = len(lab.starts) + len(lab.allocator.queue)
    names = [f"{owner}{first + number}" for number in range(count)]
    fields = {"kind": "sandbox", "owner": owner, "leaves_places": True, **fields}
    for name in names:
        lab.allocator.submit(lab.request(name, **fields), lab.take)
    lab.settle()
    return names


def running(lab):
    held = (each.held for each in lab.ledger.allocations.values())
    return Counter(each.owner for each in held if each.kind == "sandbox")


def evaluation(lab, count, **fields):
    """Start a job of ada's whose code requests sandboxes, which are too long for backfill."""
    lab.submit("driver", cpu=1, time_limit_s=60)
    [parent] = lab.containers("driver")
    return ask(lab, "ada", count, tier=Tier.NESTED, parent=parent, time_limit_s=600, **fields)


@pytest.mark.parametrize(("places", "taken"), [(1, 1), (2, 1), (3, 2), (10, 9), (100, 90)])
def test_one_owner_leaves_a_tenth_of_a_hosts_places(places, taken):
    lab = UnlikeHosts(host("one", slots=places))
    ask(lab, "ada", places + 5)
    assert running(lab) == {"ada": taken}


def test_each_further_owner_finds_a_place_and_the_first_is_told_why_it_waits():
    lab = UnlikeHosts(host("one"))
    names = ask(lab, "ada", 100)
    assert lab.reason(names[-1]) == (
        "ada has 90 sandboxes on one, whose last places are kept for other people"
        " (limits.sandboxes_max = 100)"
    )
    ask(lab, "bo", 100)
    ask(lab, "cy", 100)
    assert running(lab) == {"ada": 90, "bo": 9, "cy": 1}


def test_somebody_without_colleagues_gets_all_places():
    lab = UnlikeHosts(host("one", slots=10))
    ask(lab, "ada", 12, leaves_places=False)
    assert running(lab) == {"ada": 10}


def test_every_host_keeps_places_and_a_sandbox_waits_for_the_cores_of_another():
    lab = UnlikeHosts(host("few", slots=3, cpu=100), host("small", slots=10, cpu=4))
    names = ask(lab, "ada", 8, cpu=1)
    hosts = Counter(each.host_id for each in lab.ledger.allocations.values())
    assert hosts == {"few": 2, "small": 4}
    assert "small has 0 of 4 cores free" in lab.reason(names[-1])


@pytest.mark.parametrize(("kind", "cpu"), [("sandbox", 1), ("job", 3)])
def test_a_colleague_starts_while_an_evaluation_in_a_job_asks_for_more(kind, cpu):
    lab = UnlikeHosts(host("one"))
    trials = evaluation(lab, 50, cpu=1)
    assert running(lab) == {"ada": 8}
    lab.submit("colleague", owner="bo", kind=kind, cpu=cpu)
    for name in trials[: cpu + 1]:  # One of them has used the job's own core.
        lab.end(name)
    assert lab.hosts_of("colleague") == ["one"]
    assert lab.reason(trials[-1]).startswith("it needs 1 core")
    lab.end("colleague")
    assert running(lab) == {"ada": 8}


def test_an_evaluation_keeps_its_share_beside_a_job_that_waits_for_the_whole_host():
    lab = UnlikeHosts(host("one"))
    trials = evaluation(lab, 30, cpu=1)
    lab.submit("whole", owner="bo", cpu=8)
    for name in trials[:20]:
        assert lab.containers(name)
        lab.end(name)
    assert running(lab) == {"ada": 3}
    lab.end(*trials[20:23])
    assert running(lab) == {"ada": 3}


def test_an_owners_only_sandbox_starts_even_beyond_the_share():
    lab = UnlikeHosts(host("one"))
    lab.submit("driver", cpu=1, time_limit_s=60)
    lab.submit("whole", owner="bo", cpu=8)
    [parent] = lab.containers("driver")
    ask(lab, "ada", 2, tier=Tier.NESTED, parent=parent, cpu=4, time_limit_s=600)
    assert running(lab) == {"ada": 1}
