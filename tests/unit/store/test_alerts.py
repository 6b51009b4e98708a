"""An owner is told of a problem once, whichever leader finds it."""

from hostd.clock import SystemClock
from hostd.store import Store
from hostd.store.alerts import RaiseAlert
from hostd.store.notifications import Event


async def test_a_problem_is_news_once_in_its_quiet_time(tmp_path):
    store = await Store.open(tmp_path / "state.db", clock=SystemClock(), ballast_bytes=0)

    async def is_news(key, at_us):
        event = Event("failed", "ap-1", "app.f", "ada", "it crashed", None, at_us, "function")
        alert = RaiseAlert(at_us=at_us, key=key, event=event, targets=("a@b.c",), quiet_us=100)
        return await store.propose(alert)

    try:
        found = [await is_news(*each) for each in (("f", 1), ("f", 100), ("g", 100), ("f", 101))]
        due = await store.notifications.due("ada", "a@b.c", 200, limit=10)
    finally:
        await store.close()
    assert found == [True, False, True, True]
    assert [event.at_us for _, event in due] == [1, 100, 101]
