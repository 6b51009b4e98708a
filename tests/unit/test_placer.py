"""Sandboxes, build steps and shells in the real allocator, on made-up hosts."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack, suppress
from types import SimpleNamespace

import pytest

from hostd.clock import SystemClock
from hostd.control.work.placer import Placer
from hostd.errors import NoCapacityError, ResourceExhaustedError
from hostd.model import HostMount, SandboxRequest, ShellRequest
from hostd.model.workspaces import WorkspaceRequest
from hostd.runtime.placed import Requester
from hostd.scheduler.ledger import Host
from hostd.scheduler.loop import Allocator
from hostd.scheduler.resources import Resources

ALICE = Requester("alice")
ONE_EACH = Resources(cpu=2, memory_mib=1024, sandboxes=1, build_steps=1, shells=1)


def placer_of(**closed: str) -> Placer:
    """Hosts by their ids, each with why it is closed; ``leader`` leads."""
    clock = SystemClock()
    allocator = Allocator(clock)
    for name, why in closed.items():
        allocator.set_host(
            Host(id=name, name=name, capacity=ONE_EACH, closed=why, is_leader=name == "leader")
        )
    cluster = SimpleNamespace(host_id="leader", peers=None)
    return Placer(allocator=allocator, cluster=cluster, clock=clock, web_listen="127.0.0.1:8000")


def step(placer, *, needs_leader=False, avoid=()):
    return placer.step(
        ALICE, name="RUN", image="im", gpu=(), needs_leader=needs_leader, avoid=avoid, on_wait=print
    )


def sandbox(placer, requester=ALICE, origin=None, **fields):
    return placer.sandbox(requester, SandboxRequest(image_id="im", **fields), "im", origin)


async def host_of(placing):
    async with placing as placed:
        return placed.host_id


@pytest.mark.parametrize(
    ("leader", "other", "options", "expected"),
    [
        ("", "", {}, "leader"),
        ("cordoned", "", {}, "another"),
        ("cordoned", "not connected", {}, "leader"),
        ("cordoned", "", {"needs_leader": True}, "leader"),
        ("cordoned", "", {"avoid": ["another"]}, "leader"),
    ],
)
async def test_where_a_step_runs(leader, other, options, expected):
    assert await host_of(step(placer_of(leader=leader, another=other), **options)) == expected


async def test_ports_and_directories_stay_with_the_leader_and_clones_with_their_snapshot():
    placer = placer_of(leader="cordoned", a="", b="")
    assert await host_of(sandbox(placer, ports=[80])) == "leader"
    wanted = ShellRequest(image_id="im", mounts=[HostMount(path="/data", host_path="/data")])
    assert await host_of(placer.shell(ALICE, wanted, "im", print)) == "leader"
    assert [await host_of(sandbox(placer, origin="b")) for _ in range(2)] == ["b", "a"]


@pytest.mark.parametrize(("asked", "expected"), [("closed", None), ("gone", "leader")])
async def test_a_workspace_gives_up_its_choice_of_hosts_only_if_they_have_left(
    monkeypatch, asked, expected
):
    monkeypatch.setattr("hostd.control.work.placer.WORKSPACE_WAIT_S", 0.01)
    placer, found = placer_of(leader="", closed="not connected"), None
    wanted = WorkspaceRequest(name="dev", image_id="im", hosts=[asked])
    with suppress(ResourceExhaustedError):
        found = await host_of(placer.workspace("alice", wanted, "", print))
    assert found == expected


async def test_a_wait_ends_when_the_last_host_that_could_serve_it_leaves():
    placer = placer_of(leader="", first="leaving the cluster", second="not connected")
    alone, either = (
        asyncio.create_task(
            host_of(placer.shell(ALICE, ShellRequest(image_id="im", hosts=hosts), "im", print))
        )
        for hosts in (["first"], ["first", "second"])
    )
    await asyncio.sleep(0)
    assert len(placer.allocator.awaited_requests()) == 2

    placer.allocator.remove_host("first")
    assert [e.constraints.hosts for e in placer.allocator.awaited_requests()] == [
        ("first", "second")
    ]
    with pytest.raises(NoCapacityError, match="no host has name first"):
        await alone
    placer.allocator.set_host(Host(id="second", name="second", capacity=ONE_EACH))
    assert await either == "second"


async def test_a_full_host_takes_steps_and_shells_up_to_their_bounds(monkeypatch):
    monkeypatch.setattr("hostd.control.work.placer.WAIT_S", 0.01)
    placer = placer_of(leader="")
    await host_of(sandbox(placer, cpu=2, memory_limit_mib=1024))

    def shell():
        return placer.shell(ALICE, ShellRequest(image_id="im"), "im", print)

    async with AsyncExitStack() as stack:
        for placing, bound in ((shell, "shells_max"), (lambda: step(placer), "build_steps_max")):
            assert (await stack.enter_async_context(placing())).held.owner == "alice"
            with pytest.raises(ResourceExhaustedError, match=f"1st in the queue.*{bound}"):
                await host_of(placing())


async def test_a_sandbox_of_code_in_a_container_goes_before_older_ones():
    placer = placer_of(leader="")
    await host_of(sandbox(placer))
    (first,) = placer.allocator.ledger.allocations
    older = asyncio.create_task(host_of(sandbox(placer)))
    nested = asyncio.create_task(host_of(sandbox(placer, Requester("bob", parent="ct-1"))))
    await asyncio.sleep(0)
    placer.allocator.release(first)
    await asyncio.wait_for(nested, 10)
    assert not older.done()
    older.cancel()
    await asyncio.wait({older})


async def test_a_sandbox_waits_an_hour_in_all_and_keeps_its_age_under_the_next_leader():
    placer = placer_of(leader="")
    await host_of(sandbox(placer))
    wanted = SandboxRequest(image_id="im")
    young = asyncio.create_task(host_of(sandbox(placer)))
    await asyncio.sleep(0)
    with pytest.raises(ResourceExhaustedError, match="within 3600 s; it was 1st in the queue"):
        await host_of(placer.sandbox(ALICE, wanted, "im", None, waited_s=3_599.99))
    assert not young.done()
    young.cancel()
    await asyncio.wait({young})
