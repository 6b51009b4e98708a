"""A leader learns what the other hosts remember: the latest calls, apps, builds and charts.

History is telemetry that each host writes for itself while it leads (``store/history.py``):
without this, lists would begin anew with each leader. What a lost host alone knows comes when it is
back.
"""

from __future__ import annotations

import asyncio
import itertools
from dataclasses import dataclass
from typing import TYPE_CHECKING

import aiohttp
import msgspec

from hostd.control.hosts.host_client import host_session
from hostd.control.images.build_history import BuildHistory
from hostd.control.usage.metrics import SPANS_US, Metrics
from hostd.errors import Error
from hostd.log import get_logger
from hostd.model import AppInfo, CallInfo, EventInfo, MetricsHistory
from hostd.model.builds import BuildInfo
from hostd.peer import Cluster
from hostd.scheduler.monitor import HostMonitor
from hostd.store import History, Store

if TYPE_CHECKING:
    from hostd.ids import HostId

log = get_logger(__name__)

LOOK_S = 2.0
LATEST = 1_000
"""Of each kind and host: a screen of the web UI shows fewer."""
TIMEOUT_S = 30.0
EVENTS_EVERY_LOOKS, EVENTS_LATEST = 5, 100
"""Followers record events of their own sandboxes. ``audit_copies.py`` copies all other events."""


@dataclass(frozen=True)
class Past:
    """Copies the other hosts' histories into this leader's.

    Around an election, the host that is asked may take itself for the leader too. It then also
    lists jobs and open calls, which must not be stored: nothing would ever update them.
    """

    store: Store
    cluster: Cluster
    history: History
    metrics: Metrics
    builds: BuildHistory
    monitor: HostMonitor

    async def gather(self) -> None:
        """Copy the latest records of each host, when it connects, and its events ever after."""
        asked: dict[HostId, int | None] = {}  # The values are the versions of their histories.
        try:
            for look in itertools.count(1):
                peers = self.cluster.peers
                connected = set(peers.lab) if peers is not None else set()
                asked = {key: each for key, each in asked.items() if key in connected}
                for host_id in self.builds.elsewhere.keys() - connected:
                    del self.builds.elsewhere[host_id]
                due = (connected - asked.keys()).union(self.builds.elsewhere)
                versions = {key: each.history_version for key, each in self.monitor.reports.items()}
                if look % EVENTS_EVERY_LOOKS == 0:
                    due.update(e for e in asked if asked[e] != versions.get(e))
                for host_id in due:
                    if await self._ask(host_id, is_first=host_id not in asked):
                        asked[host_id] = versions.get(host_id)
                await asyncio.sleep(LOOK_S)
        finally:
            self.builds.elsewhere.clear()

    async def _ask(self, host_id: HostId, *, is_first: bool) -> bool:
        """Copy what a host has, and return whether it has answered."""
        limit = LATEST if is_first else EVENTS_LATEST
        try:
            async with host_session(self.cluster, host_id, timeout_s=TIMEOUT_S) as session:
                if is_first or host_id in self.builds.elsewhere:
                    await self._copy_builds(session, host_id, limit)
                for part in ("&sandboxes=0", "&sandboxes=1") if is_first else ("&sandboxes=1",):
                    events = await _listed(session, "events", EventInfo, limit, part)
                    await self.history.adopt(events)
                if is_first:
                    await self._copy_calls(session)
                    await self._copy_charts(session)
                    await self.history.adopt(await _listed(session, "apps", AppInfo, limit))
        except (Error, aiohttp.ClientError, OSError, msgspec.MsgspecError) as error:
            log.info("the past of a host is not known yet", host=host_id, error=str(error))
            return False
        return True

    async def _copy_calls(self, session: aiohttp.ClientSession) -> None:
        calls = await _listed(session, "calls", CallInfo, LATEST)
        ended = [each for each in calls if each.state not in ("queued", "running")]
        rows = await self.store.jobs.by_ids([each.id for each in ended])
        # A job that has run as a call of a function stays in the history of calls.
        jobs = {row.id for row in rows if not row.terms.function_id}
        await self.history.adopt([each for each in ended if each.id not in jobs])

    async def _copy_builds(
        self, session: aiohttp.ClientSession, host_id: HostId, limit: int
    ) -> None:
        builds = await _listed(session, "builds", BuildInfo, limit)
        await self.history.adopt([each for each in builds if each.state != "running"])
        self.builds.elsewhere.pop(host_id, None)
        known = {each.id for each in self.builds.running()}
        if running := [e for e in reversed(builds) if e.state == "running" and e.id not in known]:
            self.builds.elsewhere[host_id] = running

    async def _copy_charts(self, session: aiohttp.ClientSession) -> None:
        for span in SPANS_US:
            async with session.get(f"http://localhost/api/v1/metrics?span={span}") as reply:
                charts = msgspec.json.decode(await reply.read(), type=MetricsHistory)
            self.metrics.merge(span, charts)


async def _listed[R](
    session: aiohttp.ClientSession, name: str, kind: type[R], limit: int, query: str = ""
) -> list[R]:
    async with session.get(f"http://localhost/api/v1/{name}?limit={limit}{query}") as reply:
        items = msgspec.json.decode(await reply.read())["items"]
    return [msgspec.convert(each, kind) for each in items]
