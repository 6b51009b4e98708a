"""A leader copies only ended calls from a host that also takes itself for the leader."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from hostd.control.hosts import past


async def test_jobs_and_open_calls_stay_out_of_the_history(monkeypatch):
    states = {"open": "running", "waiting": "queued", "job": "succeeded", "ended": "failed"}
    listed = [SimpleNamespace(id=name, state=state) for name, state in states.items()]
    monkeypatch.setattr(past, "_listed", AsyncMock(return_value=listed))
    store, history = AsyncMock(), AsyncMock()
    store.jobs.by_ids.return_value = [
        SimpleNamespace(id="job", terms=SimpleNamespace(function_id=""))
    ]
    await past.Past(store, None, history, None, None, None)._copy_calls(None)
    history.adopt.assert_awaited_once_with(listed[-1:])


async def test_only_hosts_with_news_are_asked_again(monkeypatch):
    versions = {"quiet": 1, "busy": 1}
    reports = {key: SimpleNamespace(history_version=each) for key, each in versions.items()}
    asked = []

    async def ask(_self, host_id, **_):
        asked.append(host_id)
        reports["busy"].history_version += 1
        if asked.count("busy") == 4:
            raise InterruptedError
        return True

    monkeypatch.setattr(past, "LOOK_S", 0)
    monkeypatch.setattr(past.Past, "_ask", ask)
    lab = SimpleNamespace(peers=SimpleNamespace(lab=versions), elsewhere={}, reports=reports)
    with pytest.raises(InterruptedError):
        await past.Past(None, lab, None, None, lab, lab).gather()
    assert asked.count("quiet") == 1
