"""Stand-ins for open front pages, which follow the notices of ``/live`` as ui/lib/live.js does."""

from __future__ import annotations

import asyncio
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import aiohttp

from hostd.api.shared_views import NOTICED

TOPICS_BY_PATH = {
    "/hosts": {"state", "metrics"},
    "/cluster/check": {"state"},
    "/session/notices": {"state"},
    "/workspaces": {"state", "metrics"},
    "/jobs?mine=1&all=1&limit=5": {"state", "metrics"},
    "/work?mine=1&kind=model,app,sandbox,shell&limit=20": {"metrics"},
    "/problems": {"metrics"},
    "/metrics": {"metrics"},
    "/gpus": {"work", "metrics"},
    "/waiting?limit=6": {"metrics"},
    "/calls?limit=200": {"work"},
    "/jobs?state=running&limit=1": {"metrics"},
    "/jobs?state=queued&limit=1": {"metrics"},
}
"""ui/pages/overview.js requests these paths, each after a notice of one of its topics."""
BROWSER_CONNECTIONS = 7


@contextmanager
def front_pages(socket: Path, count: int) -> Iterator[Counter[str]]:
    """Keep so many pages open, and count the answers for each path. A failed request raises."""
    answers: Counter[str] = Counter()
    closing = threading.Event()

    async def show_all() -> None:
        async with asyncio.TaskGroup() as tasks:
            pages = [tasks.create_task(_show(socket, answers)) for _ in range(count)]
            await asyncio.to_thread(closing.wait)
            for page in pages:
                page.cancel()

    with ThreadPoolExecutor(1) as thread:
        shown = thread.submit(asyncio.run, show_all())
        try:
            yield answers
        finally:
            closing.set()
        shown.result()


async def _show(socket: Path, answers: Counter[str]) -> None:
    stale = {path: asyncio.Event() for path in TOPICS_BY_PATH}
    headers: dict[str, str] = {}

    async def refresh(path: str) -> None:
        while await stale[path].wait():
            stale[path].clear()
            async with session.get(
                f"/api/v1{path}", headers=headers, raise_for_status=True
            ) as answer:
                await answer.read()
            answers[path] += 1

    connector = aiohttp.UnixConnector(str(socket), limit=BROWSER_CONNECTIONS)
    session = aiohttp.ClientSession("http://localhost", connector=connector)
    async with session, session.ws_connect("/api/v1/live") as live, asyncio.TaskGroup() as tasks:
        for path in stale:
            tasks.create_task(refresh(path))
        await live.send_json({"topics": ["state", "work", "metrics"]})
        async for message in live:
            notice = message.json()
            headers[NOTICED] = str(notice.get("at_us", 0))
            for path, topics in TOPICS_BY_PATH.items():
                if not topics.isdisjoint(notice["changed"]):
                    stale[path].set()
