"""Tells the leader which hosts carry a transfer that somebody waits for.

The repair holds back the copies that only move to their owners while such a transfer uses one of
their hosts. A short transfer is never reported, and a long one about once a second.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import Counter
from collections.abc import Iterator
from contextvars import ContextVar
from typing import TYPE_CHECKING, Final

import msgspec

from hostd.errors import ConnectionError
from hostd.ids import HostId
from hostd.peer.storage import messages
from hostd.peer.storage.placement import Placements

if TYPE_CHECKING:
    from hostd.peer.channel import Channel
    from hostd.peer.peers import Peers

FIRST_REPORT_S, REPORT_EVERY_S = 0.2, 1.0
BUSY_S: Final = 2.5
"""A host counts as busy for so long after a report, which bridges the gaps between requests."""

_is_unawaited = ContextVar[bool]("is_unawaited", default=False)


@contextlib.contextmanager
def unawaited(is_so: bool = True) -> Iterator[None]:
    """Mark the fetches of this task, and of the tasks that it starts, as background work."""
    token = _is_unawaited.set(is_so)
    try:
        yield
    finally:
        _is_unawaited.reset(token)


class Transfers:
    """Reports this host's transfers, and on the leader collects all. Use it from the event loop."""

    def __init__(self, placements: Placements) -> None:
        self._placements = placements
        self._running = Counter[HostId]()
        self._timer: asyncio.TimerHandle | None = None
        self._busy_until_s: dict[HostId, float] = {}

    def offer(self, peers: Peers) -> None:
        """Register the leader's service."""
        peers.serve(messages.BUSY, self._take_report)

    @contextlib.contextmanager
    def awaited(self, *others: HostId) -> Iterator[None]:
        """Count the block as a transfer over the links of this host and of these others."""
        cluster = self._placements.cluster
        if _is_unawaited.get() or cluster.peers is None or cluster.is_guest:
            yield
            return
        hosts = Counter([cluster.host_id, *others])
        self._running += hosts
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(FIRST_REPORT_S, self._report)
        try:
            yield
        finally:
            self._running -= hosts

    def busy_hosts(self) -> set[HostId]:
        """On the leader, return the hosts whose links carry a transfer that somebody waits for."""
        now_s = time.monotonic()
        return {host for host, until_s in self._busy_until_s.items() if until_s > now_s}

    def _report(self) -> None:
        self._timer = None
        if not self._running:
            return
        self._timer = asyncio.get_running_loop().call_later(REPORT_EVERY_S, self._report)
        cluster, hosts = self._placements.cluster, list(self._running)
        if (leader := cluster.leader()) == cluster.host_id:
            self._note(hosts)
        elif leader is not None and cluster.peers is not None:
            with contextlib.suppress(ConnectionError):  # A leader out of reach moves nothing here.
                channel = cluster.peers.open(leader, messages.BUSY)
                channel.send_nowait(msgspec.msgpack.encode(hosts))
                channel.end()

    async def _take_report(self, channel: Channel) -> None:
        if report := await channel.receive():
            self._note(msgspec.msgpack.decode(report, type=list[HostId]))

    def _note(self, hosts: list[HostId]) -> None:
        self._busy_until_s.update(dict.fromkeys(hosts, time.monotonic() + BUSY_S))
