"""GPUs: which kinds a wish means, which ones a container gets, and that none has two owners."""

from __future__ import annotations

from typing import Any

import pytest

from hostd.errors import NoCapacityError
from hostd.model import GPU
from hostd.scheduler.gpus import choose, choose_first, described, is_kind
from hostd.scheduler.resources import Resources
from tests.fakes.cluster_of_one import ClusterOfOne

A100, H100, T4 = "NVIDIA A100-SXM4-80GB", "NVIDIA H100 80GB HBM3", "Tesla T4"


def gpus(*models: str) -> tuple[GPU, ...]:
    return tuple(GPU(id=f"GPU-{n}", model=model, minor=n) for n, model in enumerate(models))


@pytest.mark.parametrize(
    ("model", "kinds", "others"),
    [
        (A100, ["ANY", "A100", "A100-80GB"], ["A10", "A100-40GB", "H100", "80"]),
        (H100, ["H100", "H100-80GB"], ["H10", "H200", "A100"]),
        ("NVIDIA GeForce RTX 4090", ["RTX-4090", "RTX4090", "4090"], ["RTX-409", "RTX-4080"]),
        ("NVIDIA A10G", ["A10G", "A10"], ["A100"]),
        ("NVIDIA A10", ["A10G", "A10"], ["A100"]),
        ("NVIDIA L40S", ["L40S"], ["L4", "L40"]),
    ],
)
def test_kinds_are_words_of_the_models_name(model: str, kinds: Any, others: Any) -> None:
    assert [kind for kind in (*kinds, *others) if is_kind(model, kind)] == kinds


def test_the_gpus_of_a_container_are_of_one_model_and_large_groups_stay_whole() -> None:
    free = gpus(A100, A100, H100, T4)
    assert described(choose("ANY:1", free)) == f"1 x {H100}"
    assert described(choose("ANY:2", free)) == f"2 x {A100}"
    assert choose("ANY:3", free) == ()
    assert described(choose_first(["H100:2", "A100:1", "ANY:1"], free)) == f"1 x {A100}"


@pytest.fixture
def host() -> ClusterOfOne:
    capacity = Resources(cpu=8, memory_mib=8_000, gpus=gpus(A100, A100))
    return ClusterOfOne(capacity=capacity)


async def test_no_gpu_has_two_owners_and_an_end_sets_it_free(host: ClusterOfOne) -> None:
    host.call(host.function(gpu=["ANY:1"], single_use=True), *[b"x"] * 5)
    owners = []
    while host.launcher.live:
        live = host.launcher.live
        assert len({gpu for each in live for gpu in each.gpus}) == len(live) <= 2
        owners.append(live[0].gpus)
        live[0].ready()
        live[0].answer()
        live[0].exit(None, "stopped on request")
        host.advance(1.0)
    assert len(owners) == 5


async def test_who_waits_for_a_gpu_is_told_so_and_gets_an_idle_one(host: ClusterOfOne) -> None:
    plain = host.container(host.function("plain"))
    first = host.container(host.function("first", gpu=["A100:2"]))
    call = host.call(host.function("second", gpu=["H100:1", "A100:1"]), b"x", kind="unary")
    host.advance(0.5)
    sentence = (await host.scheduler.explain(call)).sentence
    assert "needs 1 H100 GPU or 1 A100 GPU; containers on this host are ending" in sentence
    assert (first.is_told_to_end, plain.is_told_to_end) == (True, False)
    first.exit(None, "stopped on request")
    host.advance(0.5)
    assert len(host.launcher.last.gpus) == 1


async def test_gpus_that_no_host_has_are_refused_with_those_there_are(host: ClusterOfOne) -> None:
    with pytest.raises(NoCapacityError, match=f"gpu=A100:4 or H100:1.* 2 x {A100}"):
        host.function(gpu=["A100:4", "H100:1"])
    with pytest.raises(NoCapacityError, match="no host with such GPUs has cpu=9"):
        host.function(gpu=["A100:1"], cpu=9.0)
