"""Sends the logs of this host's attempts to another host as they grow (``holder.py``).

All logs go to one host of the lab, in one request a second. That host is the next one by id, so
each holds about one other host's logs; the leader comes last. When the holder fails, the next host
gets the logs from their beginning. A flood waits for the holder, but never for one that has failed.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from dataclasses import dataclass, field
from typing import Final

import zstandard

from hostd.agent.logs.holder import PIECE_BYTES_MAX, SERVICE, Pieces, Sizes
from hostd.errors import Error
from hostd.ids import HostId
from hostd.log import get_logger
from hostd.peer import Cluster, Peers
from hostd.runtime.logs.logstore import LogStore, WrittenLog

log = get_logger(__name__)

SEND_EVERY_S: Final = 1.0
TIMEOUT_S: Final = 4.0
REQUEST_BYTES_MIN: Final = 64 * 1024
"""A request is sized to take about ``SEND_EVERY_S``, between this and ``PIECE_BYTES_MAX``."""
CREDIT_REQUESTS: Final = 3
"""A container waits while its copy lacks more than so many requests would bring."""
FINISH_WAIT_S: Final = 10.0
"""The report of an attempt's end waits so long for the last pieces. They still go afterwards."""
GIVE_UP_S: Final = 600.0
"""An ended log is given up when no host has taken a piece of it for so long."""


@dataclass(slots=True)
class _Copy:
    """What the sender knows about the copy of one log."""

    size: int = 0
    head_start_bytes: int = 0
    """A copy that began late may lack so much more without stopping the container."""
    has_ended: bool = False
    progressed_s: float = 0.0
    settled: asyncio.Event = field(default_factory=asyncio.Event)


class CopySender:
    """The sending side. Everything runs on the event loop."""

    def __init__(self, cluster: Cluster, logs: LogStore) -> None:
        self._cluster = cluster
        self._logs = logs
        self._copies: dict[str, _Copy] = {}
        self._holder: HostId | None = None
        self._is_flowing = False
        """The holder has answered the last request."""
        self._has_warned = False
        self._request_bytes = PIECE_BYTES_MAX // 2
        self._share_bytes = self._request_bytes
        self._due = asyncio.Event()

    def begin(self, container_id: str) -> None:
        """Keep a copy of an attempt's log on another host."""
        self._copies[container_id] = _Copy(head_start_bytes=self._logs.size_of(container_id))

    def forget(self, container_id: str) -> None:
        """Send no more of a log."""
        if (copy := self._copies.pop(container_id, None)) is not None:
            copy.settled.set()
        if self._cluster.is_guest:  # On other hosts, the saving of the log decides that.
            self._logs.spared.discard(container_id)

    async def finish(self, container_id: str) -> None:
        """Send the rest of an ended log that this host does not save, and wait a while for that."""
        copy = self._copies[container_id]
        copy.has_ended, copy.progressed_s = True, time.monotonic()
        self.send_now()
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(copy.settled.wait(), FINISH_WAIT_S)

    def count_unfinished(self) -> int:
        """Return how many ended logs are still on their way."""
        return sum(each.has_ended for each in self._copies.values())

    def send_now(self) -> None:
        """Do not wait for the next round."""
        self._due.set()

    def is_behind(self, container_id: str) -> bool:
        """Return whether a container should wait until the holder has more of its log."""
        if not self._is_flowing or (copy := self._copies.get(container_id)) is None:
            return False
        unsent_bytes = self._logs.size_of(container_id) - copy.size
        if unsent_bytes > self._share_bytes:
            self.send_now()
        return unsent_bytes > copy.head_start_bytes + CREDIT_REQUESTS * self._share_bytes

    async def run(self) -> None:
        """Send until cancelled."""
        if self._cluster.is_guest:  # An earlier daemon may have left ended logs unsent.
            for name in self._logs.containers():
                self._copies.setdefault(name, _Copy(has_ended=True, progressed_s=time.monotonic()))
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(SEND_EVERY_S):
                    await self._due.wait()
            self._due.clear()
            if not self._copies:
                self._holder, self._is_flowing = None, False
            elif (peers := self._peers()) is not None:
                await self._send_to_any(peers)
            else:
                self._is_flowing = False
            self._settle_ended()

    def _peers(self) -> Peers | None:
        """Return the connections to other hosts, or None for a host that is alone."""
        cluster = self._cluster
        return cluster.peers if cluster.is_guest or not cluster.is_alone else None

    def _settle_ended(self) -> None:
        for name, copy in list(self._copies.items()):
            if not copy.has_ended:
                continue
            if copy.size >= self._logs.size_of(name) or self._peers() is None:
                self.forget(name)
            elif time.monotonic() > copy.progressed_s + GIVE_UP_S:
                log.warning("no other host has taken the end of a log", container=name)
                self.forget(name)
            elif not self._is_flowing:
                copy.settled.set()

    async def _send_to_any(self, peers: Peers) -> None:
        holder, leader, unwell = self._holder, self._cluster.leader(), self._cluster.unwell_hosts()
        hosts = sorted(
            peers.lab, key=lambda e: (e in unwell, e != holder, e == leader, e < peers.host_id, e)
        )
        why = "no other host of the lab is connected"
        for host_id in hosts:
            if host_id != self._holder:
                self._holder = host_id
                for copy in self._copies.values():
                    copy.size = 0
                self._is_flowing = False
            try:
                await self._send(peers, host_id)
            except (Error, OSError) as error:
                why, self._is_flowing = f"host {host_id}: {error}", False
                self._request_bytes = REQUEST_BYTES_MIN
            else:
                return
        self._holder, self._is_flowing = None, False
        if not self._has_warned:
            self._has_warned = True
            log.info("the logs of running work are not copied to another host", why=why)

    async def _send(self, peers: Peers, holder: HostId) -> None:
        """Send the next piece of each log that has grown."""
        lacking = {name: self._logs.size_of(name) - e.size for name, e in self._copies.items()}
        if not (logs := await self._logs.written(name for name in lacking if lacking[name] > 0)):
            return
        sizes = {name: self._copies[name].size for name in logs if name in self._copies}
        floods = sum(lacking[name] > self._request_bytes // len(logs) for name in logs)
        self._share_bytes = self._request_bytes // max(floods, 1)
        request = await asyncio.to_thread(_read_pieces, logs, sizes, self._share_bytes)
        began_s = time.monotonic()
        answer = await peers.request(holder, SERVICE, request, Sizes, timeout_s=TIMEOUT_S)
        if time.monotonic() - began_s > SEND_EVERY_S:
            self._request_bytes = max(self._request_bytes // 2, REQUEST_BYTES_MIN)
        elif floods:
            self._request_bytes = min(self._request_bytes * 2, PIECE_BYTES_MAX)
        for name in sizes.keys() & self._copies.keys():
            copy = self._copies[name]
            if name in answer.sizes:
                self._note_size(name, copy, answer.sizes[name])
                if copy.size < logs[name].size:
                    self.send_now()
            else:  # The holder does not want it, or its files are gone.
                copy.size = logs[name].size
        self._is_flowing, self._has_warned = True, False

    def _note_size(self, name: str, copy: _Copy, size: int) -> None:
        unsent_bytes = self._logs.size_of(name) - size
        if self._is_flowing and size >= copy.size:
            # A flood may use half of what is sent, and the copy catches up by the other half.
            unsent_bytes = min(unsent_bytes, copy.head_start_bytes - (size - copy.size) // 2)
        copy.head_start_bytes = max(unsent_bytes, 0)
        copy.size, copy.progressed_s = size, time.monotonic()


def _read_pieces(logs: dict[str, WrittenLog], sizes: dict[str, int], bytes_max: int) -> Pieces:
    request = Pieces({})
    for name, size in sizes.items():
        if (piece := logs[name].files.piece_after(size, bytes_max)) is not None:
            request.pieces[name] = size, piece._replace(data=zstandard.compress(piece.data, 1))
    return request
