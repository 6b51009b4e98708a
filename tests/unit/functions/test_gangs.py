"""Clustered functions: the engine, the queue and the ledger with gangs of fake containers."""

from __future__ import annotations

import os

import pytest

import hostd
from hostd.errors import ConnectionError, ContainerExitedError, InvalidError
from hostd.functions.gangs import OTHERS_WAIT_S, RAISED_WAIT_S
from hostd.runtime.network.gang_variables import gang_defaults, gang_variables


def started(one, *payloads, **fields):
    """A call of a function with three ranks, which are ready."""
    call = one.call(one.function(nodes=3, **fields), *payloads or [b"x"])
    ranks = one.launcher.containers[:3]
    for each in reversed(ranks):
        assert not each.sent
        each.ready()
    return call, ranks


def killed(one, ranks):
    for each in ranks:
        if not each.has_exited:
            assert each.stop_calls or each.kills
            each.exit()
    assert not {each.id for each in ranks} & one.allocator.ledger.allocations.keys()


async def test_all_get_the_input_and_the_answer_of_rank_0_waits_a_moment_for_them(one):
    call, ranks = started(one, b"a", b"b", max_containers=3)
    assert len(one.launcher.containers) == len(one.allocator.ledger.allocations) == 3
    ranks[0].answer("ok", b"first")
    ranks[1].answer("ok", b"second")
    assert one.sink.results(call) == []
    one.advance(OTHERS_WAIT_S)
    assert one.sink.items[call] == [(0, "ok", (b"first",))]
    assert [each.sent for each in ranks] == [[b"a", b"b"]] * 3
    for each in (ranks[2], *ranks):
        each.answer()
    assert one.sink.results(call) == [(0, "ok"), (1, "ok")]


async def test_what_another_rank_raises_is_logged_and_ends_a_gang_that_goes_on_waiting(one):
    call, ranks = started(one)
    ranks[2].raise_error()
    assert [(each.rank, each.text) for each in one.sink.lines] == [(2, "traceback")]
    one.advance(RAISED_WAIT_S)
    killed(one, ranks)
    assert b"rank 2 of big raised ValueError" in one.sink.items[call][0][2][0]


async def test_a_gang_whose_rank_0_raised_is_not_used_again_while_others_wait(one):
    call, ranks = started(one, b"a", b"b", max_containers=3)
    ranks[0].raise_error()
    one.advance(OTHERS_WAIT_S)
    killed(one, ranks)
    for each in (again := one.launcher.live):
        each.ready()
    assert one.sink.results(call) == [(0, "raised")]
    assert [each.sent for each in again] == [[b"b"]] * 3


@pytest.mark.parametrize(
    ("error", "results"),
    [(ContainerExitedError("died"), [(0, "failed")]), (ConnectionError("lost", host_id="h"), [])],
)
async def test_the_end_of_a_rank_ends_all_and_only_a_lost_host_is_nobodys_fault(
    one, error, results
):
    call, ranks = started(one)
    ranks[1].exit(error)
    killed(one, ranks)
    one.advance(1)
    assert one.sink.results(call) == results
    assert len(one.launcher.live) == (0 if results else 3)


async def test_a_cancelled_input_that_one_rank_does_not_let_go_of_ends_all(one):
    call, ranks = started(one)
    one.scheduler.cancel_call(call, "no")
    assert all(each.cancelled for each in ranks)
    ranks[0].answer("failed", b"{}")
    one.advance(6)
    killed(one, ranks)


async def test_a_rank_is_known_by_its_id(one, monkeypatch):
    _, ranks = started(one)
    assert [(each.rank, each.id) for each in one.scheduler.containers()] == [
        (rank, each.id) for rank, each in enumerate(ranks)
    ]
    assert one.scheduler.has_container(ranks[2].id)
    gang = ranks[2].function.gang
    assert gang_defaults(gang, ranks[2].id, gpus=8)["PET_NPROC_PER_NODE"] == "8"
    of_tools = {"NNODES": str(len(gang.members)), "NPROC_PER_NODE": "1", "FORCE_TORCHRUN": "1"}
    assert gang_defaults(gang, ranks[2].id, gpus=1).items() >= of_tools.items()
    with pytest.raises(InvalidError, match="does not run in a cluster"):
        hostd.Cluster.from_context()
    own = {"HOSTD_CONTAINER_ID": ranks[2].id, **gang_variables(gang, ranks[2].id)}
    monkeypatch.setattr(os, "environ", own)
    cluster = hostd.Cluster.from_context()
    assert await cluster.container_rank.aio() == 2
    assert await cluster.container_rank.aio(ranks[1].id) == 1
    assert len(set(await cluster.container_ips.aio())) == 3
    monkeypatch.undo()
    one.scheduler.stop_container(ranks[2].id)
    assert all(each.is_told_to_end for each in ranks)
    for each in ranks:
        each.exit()
    assert not one.scheduler.has_container(ranks[2].id)


@pytest.mark.parametrize("options", [{"max_containers": 4}, {"block_network": True}])
def test_what_a_gang_cannot_have_is_refused_where_it_is_written(options):
    with pytest.raises(InvalidError, match="size=3|@clustered"):
        hostd.App("a").function(serialized=True, **options)(hostd.clustered(size=3)(lambda: None))
