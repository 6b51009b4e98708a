"""What becomes of an error in the leader's work, before and after the host has lost the lead."""

import asyncio
from types import SimpleNamespace

import pytest

from hostd import running


@pytest.fixture
def host(monkeypatch):
    """Its work wakes up in the very turn in which it is deposed, and finds its state forgotten."""
    elected, deposed, woken = asyncio.Queue(), asyncio.Event(), asyncio.Event()

    async def loop():
        await woken.wait()
        raise AssertionError("forgotten")

    async def work(*_):
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(loop())

    def step_down(daemon):
        daemon.state.cluster.leads = False
        woken.set()

    monkeypatch.setattr(running, "_work_as_leader", work)
    monkeypatch.setattr(running, "step_down", step_down)
    begun = asyncio.Event()
    begun.set()
    elected.put_nowait(1)
    cluster = SimpleNamespace(wait_elected=elected.get, wait_deposed=lambda _: deposed.wait())
    daemon = SimpleNamespace(
        state=SimpleNamespace(cluster=cluster),
        work=SimpleNamespace(agent=SimpleNamespace(adopted=begun)),
    )
    return SimpleNamespace(daemon=daemon, deposed=deposed, woken=woken)


async def turns():
    for _ in range(50):
        await asyncio.sleep(0)


@pytest.mark.parametrize(("event", "ends"), [("deposed", False), ("woken", True)])
async def test_only_an_error_of_a_host_that_still_leads_ends_it(host, event, ends):
    leading = asyncio.create_task(running.lead(host.daemon, asyncio.Event()))
    await turns()
    getattr(host, event).set()
    await turns()
    assert leading.done() == ends
    leading.cancel()
    await asyncio.gather(leading, return_exceptions=True)
