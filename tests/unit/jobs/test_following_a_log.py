"""Whoever follows the log of a silent job hears of its end without waiting for the next look."""

import asyncio
import contextlib
from types import SimpleNamespace
from unittest.mock import AsyncMock

from hostd.control.work import attempt_logs
from hostd.control.work.attempt_logs import AttemptLogs, WorkLog
from hostd.runtime.logs.logread import Lines


async def test_the_log_of_a_silent_job_ends_with_the_news_of_its_end(monkeypatch):
    monkeypatch.setattr(attempt_logs, "LOOK_S_MIN", 3_600)
    monkeypatch.setattr(attempt_logs, "LOOK_S_MAX", 3_600)
    status, news = SimpleNamespace(ended_at_us=0), asyncio.Event()

    def end():
        status.ended_at_us = 1
        news.set()

    async def job_that_ends_after_this_look(_):
        asyncio.get_running_loop().call_soon(end)
        return SimpleNamespace(status=status)

    store = AsyncMock()
    store.jobs.get = job_that_ends_after_this_look
    store.job_logs.places.return_value = []
    controller = SimpleNamespace(watch=lambda _: contextlib.nullcontext(news))
    reader = AttemptLogs(None, store, None, None, None, None, controller)
    pages = reader.read(WorkLog("fc-1", "job"), Lines(count=10), follow=True)
    async with asyncio.timeout(60):
        assert [line async for page in pages for line in page] == []
    assert status.ended_at_us
