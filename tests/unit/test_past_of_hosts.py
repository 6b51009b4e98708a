"""A leader copies only ended calls from a host that also takes itself for the leader."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

from hostd.control.hosts import past


async def test_jobs_and_open_calls_stay_out_of_the_history(monkeypatch):
    states = {"open": "running", "waiting": "queued", "job": "succeeded", "ended": "failed"}
    listed = [SimpleNamespace(id=name, state=state) for name, state in states.items()]
    monkeypatch.setattr(past, "_listed", AsyncMock(return_value=listed))
    store, history = AsyncMock(), AsyncMock()
    store.jobs.by_ids.return_value = [
        SimpleNamespace(id="job", terms=SimpleNamespace(function_id=""))
    ]
    await past.Past(store, None, history, None, None)._copy_calls(None)
    history.adopt.assert_awaited_once_with(listed[-1:])
