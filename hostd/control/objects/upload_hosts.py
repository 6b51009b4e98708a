"""Chooses the host on whose disk an upload arrives.

A blob's owners follow from its BLAKE3, which is known only after its last byte. So each upload
lies whole on one host, which passes it on while it arrives. That is the host that the client has
reached if the upload is small for its disk, and otherwise the host with the most room.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager, suppress
from typing import Final

import msgspec

from hostd.config import Config
from hostd.control.objects.unfinished_uploads import UnfinishedUploads
from hostd.errors import ConnectionError, Error, ResourceExhaustedError, StorageFullError
from hostd.fs import CAS
from hostd.fs.cas import SMALL_BYTES
from hostd.ids import HostId
from hostd.model.files import UploadLimits
from hostd.peer import Cluster, Peers
from hostd.shared.limits import FILE_BYTES_MAX, VOLUME_BYTES_MAX, VOLUME_NAMES_MAX
from hostd.shared.units import spell_memory
from hostd.store import EMPTIED

SERVICE: Final = "upload.room"
ASK_S, MAKE_ROOM_S = 10.0, 150.0
OWN_SHARE: Final = 4
"""A host asks nobody while its uploads take at most one part in so many of its room."""
FULL_HINT: Final = (
    "delete what you do not need, and send it again; an admin sees what fills the disks with"
    " hostctl disk --lab, and frees them with hostctl cas gc"
)


class Question(msgspec.Struct, frozen=True):
    """Asks a host for its room, and for its part of one person's unfinished upload."""

    owner: str = ""
    name: str = ""
    needed_bytes: int = 0
    """The host first deletes garbage and spare copies until so much is free."""


class Room(msgspec.Struct, frozen=True):
    """A host's answer. The disk's reserve is not counted."""

    free_bytes: int
    total_bytes: int
    """Both are those of the host's best directory, because a file must fit into one."""
    all_free_bytes: int
    kept_bytes: int


class UploadHosts:
    """Asks the hosts for room, and counts the uploads that this one has directed to each."""

    def __init__(
        self,
        config: Config,
        host_id: HostId,
        cluster: Cluster,
        cas: CAS,
        unfinished: UnfinishedUploads,
    ) -> None:
        self.own = host_id
        self._config = config
        self._cluster = cluster
        self._cas = cas
        self._unfinished = unfinished
        self._arriving = Counter[HostId]()

    def offer(self, peers: Peers) -> None:
        """Answer the questions of other hosts."""
        peers.answer(SERVICE, Question, self._answer)

    async def kept_bytes(self, owner: str, name: str) -> int:
        """Return how much of an unfinished upload has arrived, on whichever host."""
        return max(each.kept_bytes for each in (await self._ask(Question(owner, name))).values())

    async def limits(self) -> UploadLimits:
        """Return what a client checks before it reads its files."""
        rooms, peer = (await self._ask(Question())).values(), self._config.peer
        free_bytes = sum(each.all_free_bytes for each in rooms) // min(peer.replicas, len(rooms))
        return UploadLimits(
            file_bytes=FILE_BYTES_MAX,
            disk_bytes=max(each.total_bytes for each in rooms),
            volume_bytes=VOLUME_BYTES_MAX,
            volume_entries=VOLUME_NAMES_MAX,
            free_bytes=None if peer.bucket_owns or peer.bucket_counts else free_bytes,
        )

    @asynccontextmanager
    async def receiver(
        self, size: int | None, *, owner: str = "", name: str = "", offset: int = 0
    ) -> AsyncIterator[HostId]:
        """Yield the host for so many bytes, which may continue an upload; None if nobody knows.

        Raises:
            ResourceExhaustedError: the file is over the limit, or no host has room for it.
        """
        if offset + (size or 0) > FILE_BYTES_MAX:
            raise ResourceExhaustedError(
                f"a file of {_spelled(offset + (size or 0))} is over the limit of"
                f" {_spelled(FILE_BYTES_MAX)}",
                hint="split it into several files",
            )
        host = await self._choose(size, Question(owner, name), offset)
        self._arriving[host] += size or 0
        try:
            yield host
        finally:
            self._arriving[host] -= size or 0

    async def after_filling(self, error: StorageFullError, size: int | None) -> Error:
        """Return the error for an upload of this size that has filled this host's disk."""
        rooms = await self._ask(Question())
        others = [each.free_bytes for host, each in rooms.items() if host != self.own]
        if size is not None and max(others, default=-1) >= size:
            # The client sends it again after this error.
            return ConnectionError(f"the host that took the upload is full: {error.text}")
        return StorageFullError(f"the lab is full: {error.text}", hint=FULL_HINT)

    async def _choose(self, size: int | None, question: Question, offset: int) -> HostId:
        here = self._room(question).free_bytes
        is_small = size is not None and (self._arriving[self.own] + size) * OWN_SHARE <= here
        if is_small and not offset:
            return self.own
        rooms = await self._ask(question)
        if offset:
            return max(rooms, key=lambda host: rooms[host].kept_bytes)
        ranked = sorted(rooms, key=lambda host: self._arriving[host] - rooms[host].free_bytes)
        if size is None:
            return self.own if 2 * here >= rooms[ranked[0]].free_bytes else ranked[0]
        for host in ranked:
            if rooms[host].free_bytes >= size:
                return host
        if size <= SMALL_BYTES:
            return self.own  # It may use a part of the reserve.
        large = [host for host in ranked if rooms[host].total_bytes >= size]
        rooms |= await self._ask(Question(needed_bytes=size), large)
        best = max(rooms, key=lambda host: rooms[host].free_bytes)
        if rooms[best].free_bytes >= size:
            return best
        raise StorageFullError(
            f"the lab is full: no space is left for {_spelled(size)}, since the host with the most"
            f" room has {_spelled(rooms[best].free_bytes)} free",
            hint=FULL_HINT if large else "a file must fit on one disk: split it, or add a disk",
        )

    async def _ask(
        self, question: Question, hosts: Iterable[HostId] | None = None
    ) -> dict[HostId, Room]:
        """Return the answers of the hosts that stay."""
        peers, rooms = self._cluster.peers, dict[HostId, Room]()
        limit_s = MAKE_ROOM_S if question.needed_bytes else ASK_S

        async def ask(host: HostId) -> None:
            if peers is None or host == self.own:
                rooms[host] = await self._answer(host, question)
            elif (row := self._cluster.hosts.get(host)) and row.state not in EMPTIED:
                with suppress(Error):
                    rooms[host] = await peers.request(
                        host, SERVICE, question, Room, timeout_s=limit_s
                    )

        everybody = [self.own, *(peers.lab if peers is not None else ())]
        unwell = self._cluster.unwell_hosts()
        if self.own not in unwell:  # In a lab that is slow everywhere, any host will do.
            everybody = [host for host in everybody if host not in unwell]
        await asyncio.gather(*map(ask, everybody if hosts is None else hosts))
        return rooms

    async def _answer(self, _asker: HostId, question: Question) -> Room:
        if question.needed_bytes:
            with suppress(StorageFullError):
                await self._cas.wait_for_room(question.needed_bytes)
        return self._room(question)

    def _room(self, question: Question) -> Room:
        cas = self._cas
        return Room(
            free_bytes=max(0, *map(cas.room, cas.disks.writable())),
            total_bytes=cas.largest_blob_bytes(),
            all_free_bytes=max(cas.space().free_bytes - cas.reserve_bytes, 0),
            kept_bytes=self._unfinished.size_of(question.owner, question.name),
        )


def _spelled(size: int) -> str:
    return spell_memory(size >> 20) if size >> 20 else f"{size:,} bytes"
