"""Lets the leader admit an upload that another host takes.

The host opens a channel and names the sender and the size. The leader checks the sender's rights,
answers with the upload's owner, and holds a part of that quota until the channel ends. It sees no
byte of the upload, which therefore goes on if the leader is lost.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import msgspec

from hostd.control.access.identities import Identities
from hostd.control.access.standing import Standing
from hostd.control.jobs.job_containers import JobContainers
from hostd.control.storage.accounts.upload_quotas import UploadQuotas
from hostd.errors import AuthError, ConnectionError, NotFoundError
from hostd.ids import ContainerId, HostId
from hostd.model import Identity
from hostd.peer import Cluster, Peers
from hostd.store.stalls import STALL_WAIT_S

if TYPE_CHECKING:
    from hostd.peer.channel import Channel

SERVICE: Final = "upload.admit"
ANSWER_S: Final = STALL_WAIT_S + 30.0
"""The leader confirms its lead first, for which it may have to wait for the voters' disks."""


class Request(msgspec.Struct, frozen=True):
    """Asks whether a person, or the code in a container, may upload so many bytes."""

    who: Identity | ContainerId
    size_bytes: int | None
    """This is None if the client has not stated it."""


@dataclass(frozen=True)
class UploadAdmission:
    """Asks the leader, and answers for it."""

    cluster: Cluster
    identities: Identities
    quotas: UploadQuotas
    jobs: JobContainers

    def offer(self, peers: Peers) -> None:
        """Register the leader's service."""
        peers.serve(SERVICE, self._admit)

    @contextlib.asynccontextmanager
    async def admitted_by(self, leader: HostId, request: Request) -> AsyncIterator[str]:
        """Have the leader admit the upload that the block receives, and yield its owner.

        Raises:
            AuthError, QuotaExceededError, InvalidError: the leader has refused it.
            NotFoundError: the leader does not know the container, or not yet.
            ConnectionError: that host does not answer as the leader.
        """
        assert self.cluster.peers is not None, "a host that is alone leads"
        channel = self.cluster.peers.open(leader, SERVICE)
        try:
            channel.send_nowait(msgspec.msgpack.encode(request))
            try:
                async with asyncio.timeout(ANSWER_S):
                    owner = await channel.receive()
            except TimeoutError:
                owner = None
            if owner is None:
                raise ConnectionError("the leader has not answered whether the upload may begin")
            yield bytes(owner).decode()
        except BaseException:
            channel.reset()
            raise
        channel.end()  # An end without a reset tells the leader that the upload is stored.

    async def _admit(self, channel: Channel) -> None:
        request = msgspec.msgpack.decode(await channel.receive() or b"", type=Request)
        if self.cluster.leads:
            await self.identities.store.barrier()
        if not self.cluster.leads:
            raise ConnectionError("the leader has changed")
        owner = await self._owner(request.who)
        async with self.quotas.admitting(owner, request.size_bytes):
            channel.send_nowait(owner.encode())
            await channel.receive()  # The other host ends the upload of a client that falls silent.

    async def _owner(self, who: Identity | ContainerId) -> str:
        if not isinstance(who, Identity):
            await self.jobs.admit(who)
            if not self.jobs.dispatcher.has_container(who):
                raise NotFoundError(f"the leader does not know container {who}")
            return self.jobs.dispatcher.author_of(who)
        if not await Standing.of(who, who.role).holds(self.identities):
            raise AuthError(f"the access of {who.name} has ended")
        return who.name
