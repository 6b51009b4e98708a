"""Several owners in one queue: their order, backfill by learned durations, and preemption."""

from collections import Counter

import pytest

from hostd.scheduler.fair_share import HALF_LIFE_US, Usage
from hostd.scheduler.reclaim import Stage
from tests.fakes.unlike_hosts import A100, UnlikeHosts, host

HOUR = 3_600
GPU = {"gpu": ["ANY:1"]}


def lab_of(gpus):
    return UnlikeHosts(host("one", *[A100] * gpus))


def wait(lab, seconds):
    lab.timers.advance(seconds)
    lab.allocator.tick()
    lab.settle()


def holders(lab):
    return Counter(each.held.owner for each in lab.ledger.allocations.values())


def test_usage_is_a_mean_in_which_a_week_ago_counts_half():
    usage = Usage(at_us=1)
    usage.advance(1 + HALF_LIFE_US, {"ada": 0.5})
    usage.advance(1 + 2 * HALF_LIFE_US, {"bo": 1.0})
    assert usage.by_owner == pytest.approx({"ada": 0.125, "bo": 0.5})


def test_one_job_does_not_wait_behind_all_of_somebody_else_s():
    lab = lab_of(2)
    for number in range(200):
        lab.allocator.submit(lab.request(f"sweep{number}", **GPU), lab.take)
    lab.settle()
    lab.submit("one", owner="bo", **GPU)
    assert lab.allocator.waiting("one").place == 1
    lab.end("sweep0")
    assert holders(lab) == {"ada": 1, "bo": 1}


def test_owners_who_want_more_take_turns_and_their_places_say_so():
    lab = lab_of(4)
    lab.submit("hold", owner="cy", gpu=["ANY:4"])
    for owner in ("ada", "bo"):
        for number in range(4):
            lab.submit(f"{owner}{number}", owner=owner, **GPU)
    assert lab.waiting[:4] == ["ada0", "bo0", "ada1", "bo1"]
    lab.end("hold")
    assert holders(lab) == {"ada": 2, "bo": 2}


def test_who_had_the_lab_last_week_comes_after_who_had_not():
    lab = lab_of(1)
    lab.submit("week", **GPU)
    wait(lab, 7 * 24 * HOUR)
    lab.submit("again", **GPU)
    lab.submit("new", owner="bo", **GPU)
    lab.end("week")
    assert lab.waiting == ["again"]


def test_two_maps_even_out_and_then_leave_each_other_alone():
    lab = lab_of(4)
    for name, owner in (("first", "ada"), ("second", "bo")):
        lab.submit(name, owner=owner, kind="function", copies=100, **GPU)
        for _ in range(6):
            for key in lab.ledger.allocations:
                lab.stages.setdefault(key, Stage.BUSY)
            wait(lab, 1)
            lab.end(*[key for key, stage in lab.stages.items() if stage is Stage.DRAINING])
    assert (holders(lab), len(lab.reclaimed)) == ({"ada": 2, "bo": 2}, 2)


def test_a_gang_that_has_waited_half_a_day_comes_before_better_standings():
    lab = lab_of(3)
    lab.submit("hold", **GPU)
    lab.submit("other", owner="cy", gpu=["ANY:2"])
    lab.submit("gang", count=2, **GPU)
    lab.submit("small", owner="bo", **GPU)
    assert lab.waiting == ["small", "gang"]
    wait(lab, 11 * HOUR)
    assert lab.waiting == ["small", "gang"]
    wait(lab, HOUR)
    assert lab.waiting == ["gang", "small"]


@pytest.mark.parametrize(
    "burden", [{"count": 4, "time_limit_s": HOUR}, {"count": 2, "time_limit_s": 100 * HOUR}]
)
def test_a_small_or_short_gang_passes_an_older_one_but_not_for_ever(burden):
    lab = lab_of(4)
    lab.submit("hold", gpu=["ANY:4"])
    lab.submit("heavy", owner="bo", **burden, **GPU)
    wait(lab, 2 * HOUR)
    lab.submit("light", owner="cy", count=2, time_limit_s=HOUR, **GPU)
    wait(lab, 11 * HOUR)
    assert lab.waiting == ["heavy", "light"]
    wait(lab, 2 * HOUR)
    assert lab.waiting == ["light", "heavy"]
    wait(lab, 14 * 24 * HOUR)
    assert lab.waiting == ["heavy", "light"]


def test_short_work_uses_a_reservation_and_does_not_delay_it():
    lab = lab_of(2)
    lab.submit("running", time_limit_s=3 * HOUR, **GPU)
    lab.submit("large", gpu=["ANY:2"])
    lab.submit("long", time_limit_s=4 * HOUR, **GPU)
    lab.submit("short", time_limit_s=2 * HOUR, **GPU)
    assert lab.waiting == ["large", "long"]
    wait(lab, 2 * HOUR)
    lab.end("short")
    lab.submit("too-late", time_limit_s=2 * HOUR, **GPU)
    assert lab.waiting == ["large", "long", "too-late"]


def test_learned_durations_let_work_in_until_one_proves_wrong():
    lab = lab_of(3)
    lab.submit("seen", time_limit_s=24 * HOUR, **GPU)
    wait(lab, 60)
    lab.allocator.finished(lab.containers("seen")[0])
    lab.end("seen")
    lab.submit("running", time_limit_s=3 * HOUR, cpu=1, **GPU)
    lab.submit("large", gpu=["ANY:3"])
    lab.submit("like-seen", time_limit_s=24 * HOUR, **GPU)
    assert lab.waiting == ["large"]
    wait(lab, 700)
    lab.submit("another", time_limit_s=24 * HOUR, **GPU)
    assert lab.waiting == ["large", "another"]


def test_each_kind_of_resource_has_a_reservation_of_its_own():
    lab = UnlikeHosts(host("gpu", A100, cpu=1), host("cores"))
    lab.submit("has-gpu", **GPU)
    lab.submit("has-cores", cpu=2)
    lab.submit("wants-gpu", **GPU)
    lab.submit("wants-cores", cpu=8)
    lab.submit("small", cpu=2)
    assert 'reserved for ada\'s job "wants-cores"' in lab.reason("small")


@pytest.fixture
def borrowed():
    """All four GPUs are ada's, in jobs that may be preempted."""
    lab = lab_of(4)
    for number in range(4):
        lab.submit(f"ada{number}", is_preemptible=True, **GPU)
    wait(lab, 600)
    return lab


def test_preemption_takes_what_is_borrowed_and_no_more(borrowed):
    for number in range(4):
        borrowed.submit(f"bo{number}", owner="bo", **GPU)
    assert len(borrowed.reclaimed) == 2
    borrowed.end(*borrowed.reclaimed)
    assert (holders(borrowed), len(borrowed.reclaimed)) == ({"ada": 2, "bo": 2}, 2)


def test_nobody_is_preempted_for_more_than_a_share_or_for_the_same_owner(borrowed):
    borrowed.submit("own", **GPU)
    borrowed.submit("large", owner="bo", gpu=["ANY:3"])
    assert borrowed.reclaimed == []


def test_the_room_goes_to_the_request_for_which_it_was_made(borrowed):
    borrowed.allocator.history.usage.by_owner["bo"] = 0.9
    borrowed.submit("heir", owner="bo", **GPU)
    borrowed.allocator.submit(borrowed.request("newcomer", owner="cy", **GPU), borrowed.take)
    borrowed.end(borrowed.reclaimed[0])
    assert borrowed.waiting == ["newcomer"]
