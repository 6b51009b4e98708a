"""The sandboxes of a silent host end when its patience for them has run out."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

from hostd.clock import SystemClock
from hostd.control.work import sandbox_places
from hostd.ids import HostId, ImageId
from hostd.runtime.patience import Patience
from hostd.store import RecordSandbox, Store


async def test_an_old_sandbox_is_waited_for_longer_than_a_young_one(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(sandbox_places, "LOST_S", 0.0)
    monkeypatch.setattr(sandbox_places, "LOOK_EVERY_S", 0.01)
    clock, silent = SystemClock(), HostId("ho-2")
    store = await Store.open(tmp_path / "state.db", clock=clock)
    for name, age_us in (("sb-old", 3_600 * 10**6), ("sb-young", 0)):
        record = RecordSandbox(
            at_us=clock.wall_us() - age_us, id=name, app="lab", name=None, tags={},
            image_id=ImageId("im-1"), isolation="runc", host_id=silent,
        )  # fmt: skip
        await store.propose(record)
    rows = {silent: SimpleNamespace(state="active")}
    cluster: Any = SimpleNamespace(host_id="ho-1", peers=None, hosts=rows)
    keeping = asyncio.create_task(
        sandbox_places.keep_sandboxes(store, cluster, clock, lambda _: Patience(0.05, 1_800))
    )
    try:
        async with asyncio.timeout(60):
            while len(running := await store.sandboxes.all(ended=False)) == 2:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
    finally:
        keeping.cancel()
        await asyncio.wait([keeping])
        await store.close()
    assert [each.id for each in running] == ["sb-old"]
