"""What a pass decides over unlike hosts: order, placement, the reservation, reclaiming, reasons."""

import pytest

from hostd.errors import NoCapacityError
from hostd.scheduler.reclaim import Stage
from hostd.scheduler.request import Constraints, Tier
from tests.fakes.unlike_hosts import A100, H100, UnlikeHosts, host

HOUR = 3_600


@pytest.mark.parametrize(
    ("wishes", "expected"),
    [
        (["H100:1"], ["h"]),
        (["H100:2", "A100:1"], ["a1"]),
        (["A100:2"], ["a4"]),
        (["T4:1"], []),
        ([], ["plain"]),
    ],
)
def test_containers_go_where_they_leave_most_gpus_together(wishes, expected):
    lab = UnlikeHosts(host("a4", *[A100] * 4), host("a1", A100), host("h", H100), host("plain"))
    lab.submit("work", gpu=wishes)
    assert lab.hosts_of("work") == expected


def test_each_host_has_its_own_bounds():
    lab = UnlikeHosts(host("large", slots=5), host("small", slots=1))
    lab.submit("many", copies=10)
    assert sorted(lab.hosts_of("many")) == ["large"] * 5 + ["small"]
    assert "limits.containers_max" in lab.reason("many")


def test_all_kinds_wait_in_one_queue_by_age_and_know_their_place():
    lab = UnlikeHosts(host("one", A100))
    kinds = ["job", "sandbox", "build", "function", "shell"]
    for kind in kinds:
        lab.submit(kind, kind=kind, gpu=["ANY:1"])
    assert [lab.allocator.waiting(each).place for each in kinds[1:]] == [1, 2, 3, 4]
    for kind in kinds:
        assert [each.held.kind for each in lab.ledger.allocations.values()] == [kind]
        lab.end(kind)


def test_a_request_that_comes_back_keeps_the_place_of_its_age():
    lab = UnlikeHosts(host("one"))
    lab.submit("running", cpu=8)
    lab.submit("young", cpu=8)
    lab.submit("old", cpu=8, submitted_at_us=1)
    assert lab.waiting == ["old", "young"]


def test_builds_and_shells_that_ask_for_nothing_start_on_a_full_cluster_up_to_a_bound():
    lab = UnlikeHosts(host("one", slots=1))
    lab.submit("running", cpu=8, memory_mib=8_000)
    lab.submit("next", cpu=8)
    for number in range(3):
        lab.submit(f"build{number}", kind="build")
        lab.submit(f"shell{number}", kind="shell")
    assert lab.waiting == ["next", "build2", "shell2"]
    assert (
        lab.reason("build2") == "one runs as many build steps as it may, limits.build_steps_max = 2"
    )


def test_small_work_does_not_overtake_a_large_request_for_ever():
    lab = UnlikeHosts(host("one"))
    lab.submit("first", cpu=1, time_limit_s=3 * HOUR)
    lab.submit("large", cpu=8, owner="bo")
    lab.submit("small", cpu=1)
    assert lab.reason("large") == (
        "it needs 8 cores; one has 7 of 8 cores free."
        ' It is next in line on that host, after ada\'s job "first", whose time limit ends in 3h'
    )
    assert lab.reason("small") == (
        'it needs 1 core; what is free on one is reserved for bo\'s job "large",'
        " which is ahead in the queue"
    )
    large, small = (lab.allocator.waiting(each) for each in ("large", "small"))
    assert (large.cause, small.cause) == ("room", "reserved")
    assert small.reason == f"it needs 1 core; {small.obstacle}"
    lab.end("first")
    assert (lab.hosts_of("large"), lab.waiting) == (["one"], ["small"])


def test_what_the_reservation_does_not_need_is_used():
    lab = UnlikeHosts(host("gpu", A100, A100, H100), host("other", A100))
    lab.submit("first", gpu=["A100:1"], constraints=Constraints(hosts=("gpu",)))
    lab.submit("large", gpu=["A100:2"], cpu=4)
    lab.submit("cores", cpu=4, constraints=Constraints(hosts=("gpu",)))
    lab.submit("other-kind", gpu=["H100:1"])
    lab.submit("elsewhere", gpu=["A100:1"])
    lab.submit("too-late", gpu=["A100:1"])
    assert lab.waiting == ["large", "too-late"]
    assert lab.hosts_of("elsewhere") == ["other"]


def test_the_reserved_host_is_the_one_that_is_free_soonest():
    lab = UnlikeHosts(host("a"), host("b"))
    lab.submit("days", cpu=1, time_limit_s=72 * HOUR, constraints=Constraints(hosts=("a",)))
    lab.submit("hour", cpu=3, time_limit_s=HOUR, constraints=Constraints(hosts=("b",)))
    lab.submit("large", cpu=8)
    lab.submit("small", cpu=1)
    assert lab.hosts_of("small") == ["a"]


def test_nothing_is_reserved_behind_a_container_that_never_ends():
    lab = UnlikeHosts(host("one"))
    lab.submit("service", cpu=1)
    lab.kept["service"] = 1
    lab.mark("service", Stage.IDLE)
    lab.submit("large", cpu=8)
    lab.submit("small", cpu=1)
    assert (lab.waiting, lab.reclaimed) == (["large"], [])


def test_a_request_for_a_closed_host_leaves_the_reservation_to_the_next():
    lab = UnlikeHosts(host("one"), host("gpu", A100, closed="cordoned (fan swap)"))
    lab.submit("first", cpu=1)
    lab.submit("needs-gpu", gpu=["ANY:1"])
    lab.submit("large", cpu=8)
    lab.submit("small", cpu=1)
    assert lab.waiting == ["needs-gpu", "large", "small"]
    assert lab.reason("needs-gpu") == "waiting for a host; gpu is cordoned (fan swap)"
    assert lab.reason("large").endswith("; gpu is cordoned (fan swap)")
    lab.change("gpu", closed="")
    assert lab.waiting == []


def test_a_nested_request_passes_the_reservation_and_uses_what_its_parent_lends():
    lab = UnlikeHosts(host("one"))
    lab.submit("parent", cpu=6)
    lab.submit("large", cpu=8)
    lab.allocator.set_lending(lab.containers("parent")[0], lends=True)
    lab.submit("child", cpu=7, tier=Tier.NESTED)
    assert lab.waiting == ["large"]


def test_a_sandbox_may_share_the_cores_of_the_container_that_creates_it():
    lab = UnlikeHosts(host("one"))
    lab.submit("parent", cpu=8)
    fields = {"kind": "sandbox", "cpu": 4, "tier": Tier.NESTED}
    lab.submit("of-another", **fields, parent="ct-elsewhere")
    for name in ("first", "second", "third"):
        lab.submit(name, **fields, parent=lab.containers("parent")[0])
    assert lab.waiting == ["of-another", "third"]


def test_an_older_function_goes_on_growing_beside_a_reservation_and_a_younger_does_not():
    lab = UnlikeHosts(host("one"))
    lab.submit("first", cpu=1)
    lab.submit("large", cpu=8)
    lab.submit("younger", cpu=1, tier=Tier.FURTHER)
    lab.submit("older", cpu=1, tier=Tier.FURTHER, submitted_at_us=1)
    assert lab.waiting == ["large", "younger"]


def test_idle_containers_make_way_only_if_the_whole_request_fits_then():
    lab = UnlikeHosts(host("one"))
    lab.submit("warm", cpu=2, copies=3)
    lab.submit("job", cpu=2)
    lab.mark("warm", Stage.IDLE)
    lab.submit("large", cpu=7)
    assert lab.reclaimed == []
    lab.end("job")
    assert lab.reclaimed == lab.containers("warm")
    assert lab.reason("large") == "it needs 7 cores; containers on one are ending to make room"


def test_room_that_is_being_made_is_not_taken_by_a_younger_request():
    lab = UnlikeHosts(host("one"))
    lab.submit("warm", cpu=4, copies=2)
    lab.mark("warm", Stage.IDLE)
    lab.submit("large", cpu=8)
    lab.submit("small", cpu=1)
    for each in lab.containers("warm"):
        lab.end(each)
    assert lab.waiting == ["small"]


def test_only_holders_of_what_is_lacking_make_way_and_idle_before_busy():
    lab = UnlikeHosts(host("a", A100, A100), host("b", A100))
    lab.submit("plain", cpu=1)
    lab.submit("idle", gpu=["ANY:1"])
    lab.submit("busy", gpu=["ANY:1"], copies=2)
    lab.mark("plain", Stage.IDLE)
    lab.mark("idle", Stage.IDLE)
    lab.mark("busy", Stage.BUSY)
    lab.submit("first", gpu=["ANY:1"])
    assert lab.reclaimed == lab.containers("idle")
    lab.submit("second", gpu=["ANY:1"])
    lab.submit("third", gpu=["ANY:1"])
    assert lab.reclaimed == [*lab.containers("idle"), lab.containers("busy")[0]]


def test_a_gang_starts_whole_on_several_hosts_and_is_not_overtaken():
    lab = UnlikeHosts(host("a", A100, A100), host("b", A100, A100))
    lab.submit("first", gpu=["ANY:1"])
    lab.submit("gang", gpu=["ANY:2"], count=2)
    lab.submit("small", gpu=["ANY:1"])
    assert lab.waiting == ["gang", "small"]
    lab.end("first")
    assert sorted(lab.hosts_of("gang")) == ["a", "b"]


def test_starts_are_paced_by_host():
    lab = UnlikeHosts(host("one", starts=2))
    lab.submit("burst", copies=3, is_paced=True)
    assert (
        lab.reason("burst") == "other containers are starting; one starts no more than 2 at a time"
    )
    lab.allocator.started(lab.containers("burst")[0])
    lab.settle()
    assert len(lab.containers("burst")) == 3


def test_free_disk_wakes_who_waits_for_it_and_load_wakes_nobody():
    lab = UnlikeHosts(host("one", disk_free_mib=100))
    lab.submit("data", constraints=Constraints(disk_mib=500))
    assert "one has 100 of the 500 MiB of disk free" in lab.reason("data")
    passes = lab.allocator.passes
    lab.change("one", cpu_used=3.0, disk_free_mib=200)
    lab.timers.advance(HOUR)
    assert lab.allocator.passes == passes
    lab.change("one", disk_free_mib=600)
    assert lab.waiting == []


def test_a_nearly_full_disk_is_taken_after_one_with_room_and_before_a_full_one():
    lab = UnlikeHosts(
        host("full", cpu=8, is_disk_full=True, is_disk_short=True),
        host("nearly", cpu=1, is_disk_short=True),
        host("roomy", cpu=1),
    )
    for name in "abc":
        lab.submit(name, cpu=1)
    assert [lab.hosts_of(name) for name in "abc"] == [["roomy"], ["nearly"], ["full"]]


def test_a_full_disk_is_waited_for_by_some_work_and_taken_last_by_others():
    lab = UnlikeHosts(host("full", is_disk_full=True), host("small", cpu=2))
    for name in ("first", "second", "third"):
        lab.submit(name, cpu=1)
    assert [lab.hosts_of(name) for name in ("first", "second", "third")] == [
        ["small"],
        ["small"],
        ["full"],
    ]
    lab.submit("job", cpu=1, constraints=Constraints(waits_for_disk=True))
    assert "the disk of full is full" in lab.reason("job")
    lab.change("full", is_disk_full=False)
    assert lab.hosts_of("job") == ["full"]


@pytest.mark.parametrize(
    ("fields", "said"),
    [
        ({"cpu": 16, "memory_mib": 32_000}, "memory=32000 MiB.*the largest has 7.8 GiB"),
        ({"cpu": 17}, "cpu=17.*the largest has 16"),
        ({"gpu": ["A100:1"], "cpu": 9}, "no host with such GPUs has cpu=9"),
        ({"gpu": ["A100:1"], "count": 2}, "no room for 2 such containers"),
        ({"constraints": Constraints(disk_mib=2_000)}, "2000 MiB of free disk"),
    ],
)
def test_what_could_never_run_is_refused(fields, said):
    lab = UnlikeHosts(host("cores", cpu=16), host("gpu", A100, memory_mib=64_000))
    with pytest.raises(NoCapacityError, match=said):
        lab.allocator.check_possible(lab.request("work", **fields))
