"""Drops a host's copies of large uploads once their owners have them.

A job's files stay in the cache of the host that wrote them, since the next job may read them. An
upload has only passed through its hosts. A restarted host forgets its uploads, which become caches.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import TYPE_CHECKING, Final

from hostd.fs.recent import Recent
from hostd.fs.reclaim.partitions import is_image, paced
from hostd.ids import Digest, HostId, hex_of
from hostd.peer.storage import messages
from hostd.peer.storage.messages import Names, Nothing

if TYPE_CHECKING:
    from hostd.fs import StoreKeeper
    from hostd.peer.peers import Peers
    from hostd.peer.storage.copies import Copies
    from hostd.peer.storage.holders import Holders

REMEMBERED_S: Final = 24 * 3600.0


class UploadedCopies:
    """Remembers which blobs came here as uploads. Use it from the event loop."""

    def __init__(self, holders: Holders, copies: Copies, keeper: StoreKeeper) -> None:
        self._holders = holders
        self._copies = copies
        self._keeper = keeper
        self._uploaded = Recent(REMEMBERED_S)

    def offer(self, peers: Peers) -> None:
        """Register the service."""
        peers.answer(messages.MOVED, Names, lambda _, moved: self._drop_moved(moved))

    def note(self, blobs: Iterable[Digest]) -> None:
        """Remember that these blobs are uploads. Any thread may call this."""
        for blob in paced(blobs):
            self._uploaded.add(_key(blob))

    async def release(self, blobs: Collection[Digest], *, is_streamed: bool = False) -> None:
        """Drop uploads that have their copies: at once, or after their move if this one counts."""
        await self._holders.here.local.in_thread(self.note, blobs)
        if not await self._copies.counts_own_copies():
            await self._keeper.drop_spare(blobs, of_any_host=is_streamed)

    async def notify(self, host: HostId, moved: Names) -> None:
        """Tell a host that an owner has got these blobs."""
        if host == self._holders.host_id:
            await self._drop_moved(moved)
        else:
            request = self._holders.peers.request(host, messages.MOVED, moved, Nothing)
            await self._holders.unless_unwell(host, request)

    async def _drop_moved(self, moved: Names) -> Nothing:
        blobs = (Digest(name) for name in moved.names if not is_image(name))
        if uploads := [blob for blob in blobs if self._uploaded.seen_at_s(_key(blob)) > 0]:
            await self._keeper.drop_spare(uploads)
        return Nothing()


def _key(blob: Digest) -> bytes:
    return bytes.fromhex(hex_of(blob))
