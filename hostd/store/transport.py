"""What the store needs from the connections between hosts; ``peer`` provides it.

The store names a host by its member id: ``Store.identity``, random, made with the state file. A
wiped host comes back under another id. Addresses, trust and reconnecting are the transport's.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Protocol

FRAME_BYTES_MAX = 16 * 2**20
"""No frame is larger. Most are below 1 KB; those with log entries reach some MB."""


class Receiver(Protocol):
    """What the transport calls on the store. All calls come from the store's event loop."""

    @property
    def identity(self) -> str:
        """Our member id."""
        ...

    def receive(self, sender: str, frame: bytes) -> None:
        """Take a frame from a member whose identity the transport has verified. Never waits."""
        ...

    def note_connected(self, members: frozenset[str]) -> None:
        """Note whose frames can arrive. The store waits longer for these before an election."""
        ...

    async def receive_snapshot(self, sender: str, chunks: AsyncIterator[bytes]) -> None:
        """Take a copy of the leader's state; returns when it is in place (or was not wanted).

        Raises:
            Error: it is damaged or there is no space. The sender's ``send_snapshot`` must raise.
        """
        ...


class Transport(Protocol):
    """Frames and snapshots between members. Called from the store's event loop only."""

    def attach(self, receiver: Receiver) -> None:
        """Deliver to this receiver from now on. Called once, before the first ``send``."""
        ...

    def send(self, member: str, frame: bytes) -> None:
        """Queue a frame and return at once.

        Frames of one sender arrive in order and at most once. Any may be lost: with a broken
        connection, an unknown member or a full queue (drop the oldest). The store sends again
        what matters, so a transport must neither retry nor raise.
        """
        ...

    def reaches(self, member: str) -> bool:
        """Return False if a snapshot for this member is sure not to arrive at present."""
        ...

    async def send_snapshot(self, member: str, path: Path) -> None:
        """Stream a file to the member's ``receive_snapshot``, beside the frames, not before them.

        Raises:
            Error: it did not arrive whole, or the receiver refused it.
        """
        ...
