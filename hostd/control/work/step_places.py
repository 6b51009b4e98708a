"""Gets allocations for the steps of this host's builds, from whichever host leads.

A build stays on the host that led when it began. If that host loses the lead, the step that runs
goes on, and the new leader finds it in its host's report. Each later step holds its allocation
through a channel to the leader.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import dataclass

import msgspec

from hostd.control.lifecycle import Lifecycle
from hostd.control.work.placer import WAIT_S, Placer
from hostd.errors import ConnectionError
from hostd.ids import HostId, ImageId
from hostd.model.allocations import HeldAllocation
from hostd.peer import Channel, Cluster, Peers
from hostd.runtime.placed import Placed, Requester

SERVICE = "build.place"
PAUSE_S = 0.2


class StepRequest(msgspec.Struct, frozen=True, kw_only=True):
    """The first message. The allocation lasts until the channel ends."""

    owner: str
    parent: str
    name: str
    image: ImageId
    gpu: tuple[str, ...]
    needs_builder: bool
    avoid: list[HostId]
    architecture: str = ""


class StepGrant(msgspec.Struct, frozen=True):
    """The leader's last message. Those before it are texts that say why the step waits."""

    held: HeldAllocation
    host_id: HostId
    host_name: str


@dataclass(frozen=True)
class StepPlaces:
    """The builder's ``StepPlacer``, and the leader's service for former leaders."""

    cluster: Cluster
    lifecycle: Lifecycle
    placer: Placer

    def offer(self, peers: Peers) -> None:
        """Let other hosts ask for allocations."""
        peers.serve(SERVICE, self._serve)

    @asynccontextmanager
    async def step(
        self,
        requester: Requester,
        *,
        name: str,
        image: ImageId,
        gpu: tuple[str, ...],
        needs_leader: bool,
        avoid: Collection[HostId],
        on_wait: Callable[[str], None],
        architecture: str = "",
    ) -> AsyncIterator[Placed]:
        """Yield an allocation. A step that waits enters the queue of each new leader."""
        wanted = StepRequest(
            owner=requester.owner,
            parent=requester.parent,
            name=name,
            image=image,
            gpu=gpu,
            needs_builder=needs_leader,
            avoid=list(avoid),
            architecture=architecture,
        )
        loop = asyncio.get_running_loop()
        until_s = loop.time() + WAIT_S
        async with AsyncExitStack() as stack:
            placed = None
            while placed is None:
                try:
                    placing = await self._ask_leader(wanted, requester, on_wait)
                    placed = await stack.enter_async_context(placing)
                except ConnectionError:
                    if loop.time() > until_s:
                        raise
                    await asyncio.sleep(PAUSE_S)
            yield placed

    async def _ask_leader(
        self, wanted: StepRequest, requester: Requester, on_wait: Callable[[str], None]
    ) -> AbstractAsyncContextManager[Placed]:
        leader = await self.cluster.wait_leader()
        if leader == self.cluster.host_id:
            return self._place_here(wanted, requester, leader, on_wait)
        return self._place_through(leader, wanted, on_wait)

    def _place_here(
        self,
        wanted: StepRequest,
        requester: Requester,
        builder: HostId,
        on_wait: Callable[[str], None],
    ) -> AbstractAsyncContextManager[Placed]:
        if not self.lifecycle.restored.is_set():  # Its ledger would lack the work that runs.
            raise ConnectionError(f"host {self.cluster.host_id} is not ready to lead")
        return self.placer.step(
            requester,
            name=wanted.name,
            image=wanted.image,
            gpu=wanted.gpu,
            needs_leader=wanted.needs_builder,
            avoid=wanted.avoid,
            on_wait=on_wait,
            builder=builder,
            architecture=wanted.architecture,
        )

    @asynccontextmanager
    async def _place_through(
        self, leader: HostId, wanted: StepRequest, on_wait: Callable[[str], None]
    ) -> AsyncIterator[Placed]:
        peers = self.cluster.peers
        assert peers is not None, "a host that is alone leads"
        channel = peers.open(leader, SERVICE)
        try:
            channel.send_nowait(msgspec.msgpack.encode(wanted))
            grant = await _receive_grant(channel, on_wait)
            yield Placed(
                held=grant.held,
                host_id=grant.host_id,
                host_name=grant.host_name,
                peers=None if grant.host_id == self.cluster.host_id else peers,
            )
        finally:
            channel.reset()

    async def _serve(self, channel: Channel) -> None:
        def send(message: str | StepGrant) -> None:
            channel.send_nowait(msgspec.msgpack.encode(message))

        wanted = msgspec.msgpack.decode(await channel.receive() or b"", type=StepRequest)
        requester = Requester(wanted.owner, wanted.parent)
        async with self._place_here(wanted, requester, channel.host_id, send) as placed:
            send(StepGrant(placed.held, placed.host_id, placed.host_name))
            await channel.receive()


async def _receive_grant(channel: Channel, on_wait: Callable[[str], None]) -> StepGrant:
    async for message in channel:
        answer = msgspec.msgpack.decode(message, type=str | StepGrant)
        if isinstance(answer, StepGrant):
            return answer
        on_wait(answer)
    raise ConnectionError(f"host {channel.host_id} gave the step no place")
