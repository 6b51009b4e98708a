"""A GPU that uses its host's memory is shared by --memory, and no MiB is promised twice."""

from __future__ import annotations

import random
from dataclasses import replace

import msgspec
import pytest

from hostd.errors import NoCapacityError
from hostd.scheduler.ledger import Allocation, Host, Ledger
from hostd.scheduler.reclaim import Stage
from hostd.scheduler.resources import MEMORY
from tests.fakes.unlike_hosts import H100, UnlikeHosts, host

GB10 = "NVIDIA GB10"
GIB = 1_024
ONE = ["ANY:1"]


def spark(name: str = "spark") -> Host:
    plain = host(name, GB10, memory_mib=100 * GIB)
    gpu = msgspec.structs.replace(plain.capacity.gpus[0], memory_mib=100 * GIB, is_unified=True)
    return replace(plain, capacity=plain.capacity._replace(gpus=(gpu,)))


def gpu_memory(gib: int) -> list[str]:
    return [f"ANY:1@{gib * GIB}"]


def free_gib(lab: UnlikeHosts) -> float:
    return lab.ledger.accounts["spark"].free.memory_mib / GIB


def test_jobs_share_it_until_the_hosts_memory_is_given_out() -> None:
    lab = UnlikeHosts(spark())
    for name in ("first", "second", "third"):
        lab.submit(name, gpu=ONE, memory_mib=40 * GIB)
    assert lab.waiting == ["third"]
    assert "spark has 20 GiB of 100 GiB free" in lab.reason("third")
    assert lab.ledger.gpus_held == {"ada": 0.8}
    lab.end("first")
    assert lab.waiting == []


def test_a_job_without_memory_has_it_alone() -> None:
    lab = UnlikeHosts(spark())
    lab.submit("part", gpu=ONE, memory_mib=GIB)
    lab.submit("whole", gpu=ONE)
    assert "with --memory, it could share the GPU" in lab.reason("whole")
    lab.end("part")
    lab.submit("later", gpu=ONE, memory_mib=GIB)
    assert lab.waiting == ["later"]
    assert "spark has 0 of 1 GPUs free" in lab.reason("later")


@pytest.mark.parametrize(
    ("gpu", "memory_gib", "taken_gib"),
    [(ONE, 0, 0), (ONE, 40, 40), (gpu_memory(30), 0, 30), (gpu_memory(30), 10, 40)],
)
def test_each_request_counts_once_in_the_hosts_memory(
    gpu: list[str], memory_gib: int, taken_gib: int
) -> None:
    lab = UnlikeHosts(spark())
    lab.submit("job", gpu=gpu, memory_mib=memory_gib * GIB)
    assert free_gib(lab) == 100 - taken_gib
    lab.end("job")
    assert free_gib(lab) == 100


def test_gpu_memory_waits_for_the_memory_of_a_job_without_a_gpu() -> None:
    lab = UnlikeHosts(spark())
    lab.submit("plain", memory_mib=80 * GIB)
    lab.submit("model", gpu=gpu_memory(30))
    assert "spark has 20 GiB of 100 GiB free" in lab.reason("model")
    lab.end("plain")
    assert lab.hosts_of("model") == ["spark"]


def test_an_idle_function_makes_way_with_its_memory() -> None:
    lab = UnlikeHosts(spark())
    lab.submit("idle", kind="function", memory_mib=80 * GIB)
    (container,) = lab.containers("idle")
    lab.mark("idle", Stage.IDLE)
    lab.submit("model", gpu=gpu_memory(30))
    assert lab.reclaimed == [container]


def test_memory_and_gpu_memory_that_exceed_the_host_together_are_refused() -> None:
    lab = UnlikeHosts(spark())
    request = lab.request("job", gpu=gpu_memory(60), memory_mib=60 * GIB)
    with pytest.raises(NoCapacityError, match="memory=122880 MiB") as caught:
        lab.allocator.check_possible(request)
    assert "--memory and --gpu-memory add up" in str(caught.value.hint)


def test_free_gpus_are_taken_before_one_is_shared() -> None:
    lab = UnlikeHosts(spark("a"), spark("b"), host("c", H100, memory_mib=100 * GIB))
    lab.submit("sweep", gpu=ONE, memory_mib=10 * GIB, copies=5)
    hosts = lab.hosts_of("sweep")
    assert sorted(hosts[:3]) == ["a", "b", "c"]
    assert (len(hosts), hosts.count("c")) == (5, 1)


def test_the_ranks_of_a_gang_get_a_whole_gpu_each() -> None:
    lab = UnlikeHosts(spark("a"), spark("b"))
    lab.submit("gang", gpu=ONE, memory_mib=10 * GIB, count=2)
    lab.submit("other", gpu=ONE, memory_mib=10 * GIB)
    assert sorted(lab.hosts_of("gang")) == ["a", "b"]
    assert lab.waiting == ["other"]


def test_fair_shares_expect_the_part_that_a_request_will_get() -> None:
    lab = UnlikeHosts(spark())
    asked = lab.ledger.asked(lab.request("job", gpu=ONE, memory_mib=25 * GIB).shape)
    assert (asked[frozenset({GB10})], asked[MEMORY]) == (0.25, 25 * GIB)


@pytest.mark.parametrize("seed", range(10))
def test_memory_is_never_promised_twice_and_a_new_leader_counts_the_same(seed: int) -> None:
    draw, lab = random.Random(seed), UnlikeHosts(spark())
    for number in range(40):
        gpu = draw.choice([[], ONE, ONE, gpu_memory(draw.randint(1, 50))])
        lab.submit(f"job{number}", gpu=gpu, memory_mib=draw.choice([0, 10, 30, 50]) * GIB)
        if draw.random() < 0.7:
            lab.end(draw.choice(list(lab.ledger.allocations)))
        held = [each.held for each in lab.ledger.allocations.values()]
        assert sum(each.memory_mib + each.gpu_memory_mib for each in held) <= 100 * GIB
        rebuilt = Ledger()
        rebuilt.set_host(spark())
        for each in held:
            rebuilt.put(Allocation(held=each, host_id=spark().id))
        assert rebuilt.accounts[spark().id].free == lab.ledger.accounts["spark"].free
