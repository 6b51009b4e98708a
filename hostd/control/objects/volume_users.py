"""Who has a volume mounted, on any host: such a volume cannot be deleted."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass

import msgspec

from hostd.clock import scaled
from hostd.control.work.index import WorkIndex
from hostd.control.work.kinds.kind import Resource
from hostd.errors import ConflictError, Error
from hostd.functions import Scheduler
from hostd.ids import HostId
from hostd.peer import Cluster, Peers
from hostd.runtime.attachments import Attachments
from hostd.scheduler.loop import Allocator
from hostd.store import ObjectRow

SERVICE = "volume.users"
TIMEOUT_S = 5.0
WAIT_S, ENDING_WAIT_S, LOOK_S = scaled(2.0), 20.0, 0.1
"""For containers that were just told to end, and for those that are known to be ending."""
NAMED_MAX = 5


class _Ids(msgspec.Struct, frozen=True):
    ids: list[str]


def offer_volume_users(attachments: Attachments, peers: Peers) -> None:
    """Tell the leader which containers of this host have a volume."""

    async def tell(_host_id: HostId, volumes: _Ids) -> _Ids:
        return _Ids([user for each in volumes.ids for user in attachments.users_of(each)])

    peers.answer(SERVICE, _Ids, tell)


@dataclass(frozen=True)
class VolumeUsers:
    """Finds out whether any work still uses a volume."""

    index: WorkIndex
    cluster: Cluster
    attachments: Attachments
    allocator: Allocator
    dispatcher: Scheduler

    async def check_unused(self, volume: ObjectRow) -> None:
        """Refuse a volume that a container has mounted; containers that are ending are waited for.

        Raises:
            ConflictError: names them.
        """
        loop = asyncio.get_running_loop()
        begun_s = loop.time()
        while users := await self._users(volume.id):
            live = users & self.allocator.ledger.allocations.keys()
            if live:
                live -= {
                    each.id for each in self.dispatcher.containers() if each.state == "stopping"
                }
            if loop.time() - begun_s > (WAIT_S if live else ENDING_WAIT_S):
                named = [self._described(each) for each in sorted(live or users)]
                more = f" and {len(named) - NAMED_MAX} more" if len(named) > NAMED_MAX else ""
                raise ConflictError(
                    f"volume {volume.name} is mounted by {', '.join(named[:NAMED_MAX])}{more}",
                    hint="wait for their end, or stop them: hostctl ps shows them",
                    containers=sorted(users)[:100],
                )
            await asyncio.sleep(LOOK_S)

    async def _users(self, volume_id: str) -> set[str]:
        """What the hosts say, and what the leader knows of those that are silent."""
        users = set(self.attachments.users_of(volume_id))

        async def ask(peers: Peers, host_id: HostId) -> None:
            with suppress(Error):
                asked = _Ids([volume_id])
                told = await peers.request(host_id, SERVICE, asked, _Ids, timeout_s=TIMEOUT_S)
                users.update(told.ids)

        if (peers := self.cluster.peers) is not None:
            await asyncio.gather(*(ask(peers, each) for each in peers.connected))
        uses = await self.index.uses(Resource("volume", volume_id, ""))
        return users | {container.id for use in uses for container in use.containers}

    def _described(self, container_id: str) -> str:
        allocation = self.allocator.ledger.allocations.get(container_id)
        if allocation is None:
            return f"container {container_id:.80}"
        held = allocation.held
        owner = f"{held.owner}'s " if held.owner else ""
        return " ".join(f"{owner}{held.kind} {held.name} ({container_id})".split())
