"""Tells a host to read the jobs' tables again.

All that counts is in the state, and each reader polls it too: a lost wake-up costs a second.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, Literal

import msgspec

from hostd.errors import Error
from hostd.ids import HostId

if TYPE_CHECKING:
    from hostd.peer import Channel, Cluster, Peers
    from hostd.store import Store

SERVICE = "jobs.wake"
POLL_INTERVAL_S = 1.0
Listener = Literal["agent", "controller"]


class _Wake(msgspec.Struct, frozen=True):
    listener: Listener


class Wakeups:
    """The two events of this host, and the way to those of the others."""

    def __init__(self, cluster: Cluster, store: Store) -> None:
        self._cluster = cluster
        self._store = store
        self._events: dict[Listener, asyncio.Event] = {
            "agent": asyncio.Event(),
            "controller": asyncio.Event(),
        }

    def offer(self, peers: Peers) -> None:
        """Let other hosts wake this one."""
        peers.serve(SERVICE, self._serve)

    async def wait(self, listener: Listener) -> None:
        """Return when woken since the last time, or after ``POLL_INTERVAL_S``."""
        event = self._events[listener]
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(POLL_INTERVAL_S):
                await event.wait()
        event.clear()

    def wake(self, listener: Listener, host_id: HostId | None = None) -> None:
        """Wake a listener of a host, after a command was applied here; None: of this host."""
        peers = self._cluster.peers
        if host_id is None or host_id == self._cluster.host_id or peers is None:
            self._events[listener].set()
            return
        with contextlib.suppress(Error):
            channel = peers.open(host_id, SERVICE)
            channel.send_nowait(msgspec.msgpack.encode(_Wake(listener)))
            channel.end()

    def wake_leader(self) -> None:
        """Wake the controller, wherever it is."""
        leader = self._store.cluster.leader
        rows = self._cluster.hosts.values()
        self.wake("controller", next((row.id for row in rows if row.member == leader), None))

    async def _serve(self, channel: Channel) -> None:
        if (message := await channel.receive()) is not None:
            await self._store.barrier()
            self._events[msgspec.msgpack.decode(message, type=_Wake).listener].set()
