"""A pause of the event loop is measured, and its place is logged while it lasts."""

import asyncio
import threading
from types import SimpleNamespace

from hostd.agent.health import loop_pauses


async def test_a_long_pause_is_logged_with_its_place_and_counted(monkeypatch):
    is_logged = threading.Event()

    def note(_, *, seconds, place):
        if "block_the_loop" in place:
            is_logged.set()

    def block_the_loop():
        assert is_logged.wait(60)

    monkeypatch.setattr(loop_pauses, "log", SimpleNamespace(info=note))
    monkeypatch.setattr(loop_pauses, "LONG_PAUSE_S", 0.1)
    pauses = loop_pauses.LoopPauses()
    watching = asyncio.create_task(pauses.run())
    await asyncio.sleep(0)
    block_the_loop()
    await asyncio.sleep(0.01)
    watching.cancel()
    await asyncio.wait([watching])
    assert pauses.total_s >= pauses.longest_recent_s() >= 0.1
    monkeypatch.setattr(loop_pauses, "RECENT_S", 0)
    assert pauses.longest_recent_s() == 0
