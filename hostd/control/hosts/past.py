"""A leader learns what the other hosts remember: the latest calls, apps, builds and charts.

History is telemetry that each host writes for itself while it leads (``store/history.py``):
without this, lists would begin anew with each leader. What a lost host alone knows comes when it is
back.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import Sequence
from typing import TYPE_CHECKING

import aiohttp
import msgspec

from hostd.control.hosts.host_client import host_session
from hostd.control.usage.metrics import SPANS_US, Metrics
from hostd.errors import Error
from hostd.log import get_logger
from hostd.model import AppInfo, CallInfo, EventInfo, MetricsHistory
from hostd.model.builds import BuildInfo
from hostd.peer import Cluster
from hostd.store import History

if TYPE_CHECKING:
    from hostd.ids import HostId

log = get_logger(__name__)

LOOK_S = 2.0
LATEST = 1_000
"""Of each kind and host: a screen of the web UI shows fewer."""
TIMEOUT_S = 30.0
EVENTS_EVERY_LOOKS, EVENTS_LATEST = 5, 100
"""Hosts that follow have events of their own as well, such as a restored firewall."""
KINDS: Sequence[tuple[str, type]] = (("calls", CallInfo), ("events", EventInfo))


async def gather(cluster: Cluster, history: History, metrics: Metrics) -> None:
    """Copy the latest records of each host, when it connects, and its events ever after."""
    asked: set[HostId] = set()
    for look in itertools.count(1):
        peers = cluster.peers
        connected = set(peers.lab) if peers is not None else set()
        asked &= connected
        for host_id in connected - asked if look % EVENTS_EVERY_LOOKS else connected:
            kinds, limit = (KINDS[1:], EVENTS_LATEST) if host_id in asked else (KINDS, LATEST)
            try:
                await _copy(cluster, history, host_id, kinds, limit)
                if host_id not in asked:
                    await _copy_charts_and_lists(cluster, history, metrics, host_id)
            except (Error, aiohttp.ClientError, OSError, msgspec.MsgspecError) as error:
                log.info("the past of a host is not known yet", host=host_id, error=str(error))
            else:
                asked.add(host_id)
        await asyncio.sleep(LOOK_S)


async def _copy_charts_and_lists(
    cluster: Cluster, history: History, metrics: Metrics, host_id: HostId
) -> None:
    async with host_session(cluster, host_id, timeout_s=TIMEOUT_S) as session:
        for span in SPANS_US:
            async with session.get(f"http://localhost/api/v1/metrics?span={span}") as reply:
                metrics.merge(span, msgspec.json.decode(await reply.read(), type=MetricsHistory))
    with contextlib.suppress(aiohttp.ClientResponseError):  # hostd 0.1.0 lists no builds.
        await _copy(cluster, history, host_id, (("apps", AppInfo), ("builds", BuildInfo)), LATEST)


async def _copy(
    cluster: Cluster,
    history: History,
    host_id: HostId,
    kinds: Sequence[tuple[str, type]],
    limit: int,
) -> None:
    async with host_session(cluster, host_id, timeout_s=TIMEOUT_S) as session:
        for name, kind in kinds:
            async with session.get(f"http://localhost/api/v1/{name}?limit={limit}") as reply:
                items = msgspec.json.decode(await reply.read())["items"]
            await history.adopt(msgspec.convert(items, list[kind]))  # type: ignore[valid-type]
