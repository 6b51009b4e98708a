"""Containers on all hosts of the cluster, as if they were one launcher.

The allocator chooses host and GPUs. Containers on the leader's own host are started directly.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

import msgspec

from hostd.errors import ConnectionError, Error
from hostd.functions.ports import ContainerHandle, HostLauncher, Survivor
from hostd.ids import ContainerId, FunctionId, HostId
from hostd.log import get_logger
from hostd.model import FunctionDefinition
from hostd.peer.reports import EVERY_S
from hostd.runtime.events import ContainerEvents
from hostd.runtime.remote_launcher import RemoteContainer
from hostd.runtime.remote_wire import CLAIM, Claim, Claimed, LeftContainer
from hostd.runtime.survivors import LEASE_S, RESUME_S, is_exclusive
from hostd.scheduler.plan import Placement

if TYPE_CHECKING:
    from hostd.peer import Cluster, Peers

log = get_logger(__name__)

CLAIM_TIMEOUT_S = 1.0
"""For hosts to say what they run, before a new leader begins."""


class ClusterLauncher:
    """Starts and follows containers on all hosts. Runs on every host, is used on the leader."""

    def __init__(
        self, local: HostLauncher, cluster: Cluster, *, refused: Callable[[HostId], None]
    ) -> None:
        """``refused`` is told of a host that would not start a container, since it stops."""
        self._local = local
        self._cluster = cluster
        self._refused = refused
        self._here = cluster.host_id
        self._places: dict[ContainerId, HostId] = {}
        self._remote: dict[ContainerId, RemoteContainer] = {}
        """Those on other hosts."""
        self._left_there: dict[HostId, dict[ContainerId, Survivor]] = {}
        """Containers of earlier leaders on other hosts that nobody has resumed."""
        self._claimed: set[HostId] = set()
        """Hosts that were asked what they run for earlier leaders, and are still connected."""
        self._known_hosts: set[HostId] = set()
        """Those that have said it since this host leads."""
        self._led_since = 0.0
        self.found: Callable[[], None] = lambda: None
        """Called when ``survivors_of`` has more, because a host came late."""
        self._tasks: asyncio.TaskGroup | None = None

    async def run(self) -> None:
        """Follow containers on other hosts until cancelled."""
        async with asyncio.TaskGroup() as self._tasks:
            while True:
                if self._cluster.leads and await self._claim_new():
                    self.found()
                await asyncio.sleep(EVERY_S)

    async def claim(self) -> None:
        """Take over what the other hosts run for earlier leaders; ``survivors_of`` has it then."""
        self._claimed.clear()
        self._known_hosts = {self._here}
        self._led_since = asyncio.get_running_loop().time()
        await self._claim_new()

    async def _claim_new(self) -> bool:
        """Ask those who connected since the last time; whether there is anything new."""
        peers = self._cluster.peers
        connected = set(peers.connected) if peers is not None else set()
        new = connected - self._claimed
        self._claimed = connected
        if peers is not None and new:
            async with asyncio.TaskGroup() as asking:
                for host_id in new:
                    asking.create_task(self._claim(peers, host_id))
        return any(self._left_there.get(host_id) for host_id in new)

    async def _claim(self, peers: Peers, host_id: HostId) -> None:
        claim = Claim(self._cluster.term)
        try:
            found = await peers.request(host_id, CLAIM, claim, Claimed, timeout_s=CLAIM_TIMEOUT_S)
        except Error as error:
            log.info("a host did not say what it runs", host=host_id, why=str(error))
            self._claimed.discard(host_id)
            return
        self._known_hosts.add(host_id)
        loop = asyncio.get_running_loop()
        ahead_us = found.now_us - round(loop.time() * 1e6)
        if not found.containers:
            return
        left = self._left_there[host_id] = {
            each.id: _here(each, ahead_us)
            for each in found.containers
            if each.id not in self._places
        }
        log.info("containers go on", host=host_id, count=len(left))
        loop.call_later(RESUME_S, left.clear)  # Their host has ended them by then.

    # --- ports.ContainerLauncher ----------------------------------------------------------------

    def gone(self, container_id: ContainerId) -> None:
        """A container has ended, or was left."""
        host_id = self._places.pop(container_id)
        remote = self._remote.pop(container_id, None)
        if remote is not None and remote.was_refused:
            self._refused(host_id)

    def host_of(self, container_id: ContainerId) -> HostId:
        """Where a container runs that has not ended."""
        return self._places[container_id]

    def may_start(self, function: FunctionDefinition) -> bool:
        """False while a host that has not been heard may run what must not run twice."""
        return not is_exclusive(function.spec) or self._knows_all()

    def launch(
        self,
        container_id: ContainerId,
        function: FunctionDefinition,
        events: ContainerEvents,
        placement: Placement,
    ) -> ContainerHandle:
        """Begin to start one where the allocator has placed it."""
        host_id, gpus = placement.host_id, list(placement.gpus)
        self._places[container_id] = host_id
        if host_id == self._here:
            return self._local.launch(container_id, function, events, gpus=gpus)
        container = self._there(container_id, host_id, function)
        return self._follow(container, lambda: container.launch(gpus), events)

    def _there(
        self, container_id: ContainerId, host_id: HostId, function: FunctionDefinition
    ) -> RemoteContainer:
        assert self._cluster.peers is not None
        return RemoteContainer(container_id, host_id, self._cluster.peers, function)

    def _follow(
        self, container: RemoteContainer, begin: Callable[[], None], events: ContainerEvents
    ) -> RemoteContainer:
        assert self._tasks is not None, "not running"
        try:
            begin()
        except ConnectionError as error:
            log.info(
                "host was lost before a container began", host=container.host_id, why=str(error)
            )
        self._remote[container.id] = container
        self._tasks.create_task(self._until_gone(container, events))
        return container

    async def _until_gone(self, container: RemoteContainer, events: ContainerEvents) -> None:
        if await container.follow(events):
            # It may live on, and its host may be back before anybody sees that it was away.
            self._claimed.discard(container.host_id)

    def leave(self, container_id: ContainerId, follower: ContainerEvents) -> None:
        """Let the next leader have it."""
        if (container := self._remote.get(container_id)) is not None:
            container.leave()
        else:
            self._local.leave(container_id, follower)

    def survivors_of(self, function_id: FunctionId) -> list[Survivor]:
        """Containers of this function that go on without a scheduler, on all hosts."""
        everywhere = (self._left(host_id).values() for host_id in self._hosts)
        found = itertools.chain.from_iterable(everywhere)
        return [each for each in found if each.function.id == function_id]

    def may_appear(self, container_id: ContainerId) -> bool:
        """Whether it may be a container of an earlier leader that is still to be resumed."""
        if container_id in self._places:
            return False
        peers = self._cluster.peers
        is_unheard = peers is not None and not self._known_hosts.issuperset(peers.connected)
        return is_unheard or any(container_id in self._left(each) for each in self._hosts)

    @property
    def _hosts(self) -> tuple[HostId, ...]:
        """Those that may have containers which nobody has resumed."""
        return self._here, *self._left_there

    def _left(self, host_id: HostId) -> Mapping[ContainerId, Survivor]:
        return self._local.survivors if host_id == self._here else self._left_there[host_id]

    def resume(self, container_id: ContainerId, events: ContainerEvents) -> ContainerHandle:
        """Go on with one of them."""
        host_id = next(each for each in self._hosts if container_id in self._left(each))
        survivor = self._left(host_id)[container_id]
        self._places[container_id] = host_id
        if host_id == self._here:
            return self._local.resume(container_id, events)
        del self._left_there[host_id][container_id]
        container = self._there(container_id, host_id, survivor.function)
        container.inherit(survivor.inputs)
        return self._follow(container, container.resume, events)

    def _knows_all(self) -> bool:
        """Whether no host can run a container of an earlier leader that was not claimed."""
        if self._cluster.hosts.keys() <= self._known_hosts:
            return True
        return asyncio.get_running_loop().time() > self._led_since + LEASE_S


def _here(left: LeftContainer, ahead_us: int) -> LeftContainer:
    """With times as this host's clock has them."""
    moved = msgspec.structs.replace
    inputs = [moved(each, sent_us=each.sent_us - ahead_us) for each in left.inputs]
    return moved(left, inputs=inputs)
