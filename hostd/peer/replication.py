"""The replicated log's way between hosts: ``store.transport.Transport`` over their connections.

Frames go over one urgent channel per member, which is opened when the first is sent. What cannot be
sent is dropped: the store sends again what matters. Snapshots have channels of their own.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import TYPE_CHECKING

from hostd.errors import ConnectionError, Error
from hostd.peer.channel import Channel, Priority

if TYPE_CHECKING:
    from hostd.peer.peers import Peers
    from hostd.store.transport import Receiver

FRAMES, SNAPSHOT = "store.frames", "store.snapshot"
PENDING_BYTES_MAX = 64 * 2**20
"""Waiting for one member; more is dropped: it will need a snapshot anyway."""
PIECE_BYTES = 1 << 20


class LogTransport:
    """Carries frames and snapshots between members. Use it from the event loop."""

    def __init__(self, peers: Peers) -> None:
        self._peers = peers
        self._receiver: Receiver | None = None
        self._channels: dict[str, Channel] = {}
        self._senders: list[str] = []
        peers.serve(FRAMES, self._take_frames, at_once=True)
        peers.serve(SNAPSHOT, self._take_snapshot, at_once=True)

    def attach(self, receiver: Receiver) -> None:
        """Deliver to this receiver from now on."""
        self._receiver = receiver

    def send(self, member: str, frame: bytes) -> None:
        """Queue a frame, or drop it."""
        channel = self._channels.get(member)
        if channel is None or channel.is_broken:
            host_id = self._peers.host_of_member(member)
            if host_id is None:
                return
            try:
                channel = self._peers.open(host_id, FRAMES, priority=Priority.URGENT)
            except ConnectionError:
                return
            self._channels[member] = channel
        if channel.pending_bytes + len(frame) <= PENDING_BYTES_MAX:
            channel.send_nowait(frame)

    def reaches(self, member: str) -> bool:
        """Return whether the member's host is connected."""
        return self._peers.host_of_member(member) is not None

    async def send_snapshot(self, member: str, path: Path) -> None:
        """Stream a copy of the state.

        Raises:
            Error: it did not arrive whole, or was refused.
        """
        host_id = self._peers.host_of_member(member)
        if host_id is None:
            raise ConnectionError(f"member {member} is not connected")
        channel = self._peers.open(host_id, SNAPSHOT, priority=Priority.BULK)
        try:
            with path.open("rb") as file:
                while piece := await asyncio.to_thread(file.read, PIECE_BYTES):
                    await channel.send(piece)
            channel.send_nowait(b"")  # Marks that it is whole.
            channel.end()
            await channel.receive()
        finally:
            channel.reset()

    async def _take_frames(self, channel: Channel) -> None:
        member = self._peers.member_of(channel.host_id)
        if self._receiver is None:
            return
        self._senders.append(member)
        self._receiver.note_connected(frozenset(self._senders))
        try:
            async for frame in channel:
                self._receiver.receive(member, frame)
        finally:
            self._senders.remove(member)
            self._receiver.note_connected(frozenset(self._senders))

    async def _take_snapshot(self, channel: Channel) -> None:
        async def pieces() -> AsyncIterator[bytes]:
            async for piece in channel:
                if not piece:
                    return
                yield piece
            raise ConnectionError("the copy of the state ended too early")

        if self._receiver is None:
            raise Error("this host does not take part in the replicated log")
        await self._receiver.receive_snapshot(self._peers.member_of(channel.host_id), pieces())
