"""Containers on all hosts of the cluster, as if they were one launcher.

The allocator chooses host and GPUs. Containers on the leader's own host are started directly.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING

from hostd.agent.functions.events import ContainerEvents
from hostd.agent.functions.launcher import Indifference
from hostd.agent.functions.remote_launcher import RemoteContainer
from hostd.errors import ConnectionError
from hostd.functions.ports import ContainerHandle, HostLauncher, Survivor
from hostd.ids import ContainerId, FunctionId, HostId, is_guest
from hostd.log import get_logger
from hostd.model import FunctionDefinition
from hostd.peer.joining import parse_address
from hostd.scheduler.plan import Placement

if TYPE_CHECKING:
    from hostd.peer import Cluster
    from hostd.runtime.logs.logstore import LogStore

log = get_logger(__name__)


class ClusterLauncher:
    """Starts and follows containers on all hosts. Runs on every host, is used on the leader."""

    def __init__(
        self,
        local: HostLauncher,
        cluster: Cluster,
        *,
        refused: Callable[[HostId], None],
        logs: LogStore | None = None,
    ) -> None:
        """Args:
        refused: is told of a host that would not start a container, since it stops.
        logs: this host's log store, which the lines of all containers reach while it leads.
        """
        self._logs = logs
        self._local = local
        self._cluster = cluster
        self._refused = refused
        self._here = cluster.host_id
        self._places: dict[ContainerId, HostId] = {}
        self._remote: dict[ContainerId, RemoteContainer] = {}
        """Those on other hosts."""
        self._left_there: dict[HostId, dict[ContainerId, Survivor]] = {}
        """Containers of earlier leaders on other hosts that nobody has resumed."""
        self.lost: Callable[[HostId], None] = lambda _: None
        """Told of a host with which a container was lost: it may live on."""
        self.on_guest: Callable[[HostId, ContainerId, FunctionDefinition], None] | None = None
        """Told of a container before the guest is that shall run it."""
        self._tasks: asyncio.TaskGroup | None = None

    async def run(self) -> None:
        """Follow containers on other hosts until cancelled."""
        async with asyncio.TaskGroup() as self._tasks:
            await asyncio.Event().wait()

    # --- for ``claims`` -------------------------------------------------------------------------

    def note_survivors(self, host_id: HostId, survivors: Iterable[Survivor]) -> None:
        """A host has told which of its containers nobody follows."""
        if host_id != self._here:
            left = {each.id: each for each in survivors if each.id not in self._places}
            self._left_there[host_id] = left

    def forget_survivors(self, host_id: HostId) -> None:
        """What a host has told does not count any more."""
        self._left_there.pop(host_id, None)

    def survivors_on(self, host_id: HostId) -> Mapping[ContainerId, Survivor]:
        """The containers of a host that nobody has resumed."""
        return self._local.survivors if host_id == self._here else self._left_there.get(host_id, {})

    @property
    def survivors(self) -> list[ContainerId]:
        """The same of all hosts."""
        return [each for host_id in self._hosts for each in self.survivors_on(host_id)]

    def follows(self, container_id: ContainerId) -> bool:
        """Whether a container was launched or resumed here, and has not ended."""
        return container_id in self._places

    def discard(self, container_id: ContainerId) -> None:
        """Kill one of the survivors."""
        self.resume(container_id, _Discarded(self)).kill()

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

    def address_of(self, host_id: HostId) -> str:
        """Where the ranks of a gang reach a host."""
        row = self._cluster.hosts.get(host_id)
        return "" if row is None else parse_address(row.address)[0]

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
        if self.on_guest is not None and is_guest(host_id):
            self.on_guest(host_id, container_id, function)
        container = self._there(container_id, host_id, function)
        return self._follow(container, lambda: container.launch(gpus), events)

    def _there(
        self, container_id: ContainerId, host_id: HostId, function: FunctionDefinition
    ) -> RemoteContainer:
        assert self._cluster.peers is not None
        return RemoteContainer(container_id, host_id, self._cluster.peers, function, self._logs)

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
            self.lost(container.host_id)

    def leave(self, container_id: ContainerId, follower: ContainerEvents) -> None:
        """Let the next leader have it."""
        if (container := self._remote.get(container_id)) is not None:
            container.leave()
        else:
            self._local.leave(container_id, follower)

    def survivors_of(self, function_id: FunctionId) -> list[Survivor]:
        """Containers of this function that go on without a scheduler, on all hosts."""
        everywhere = (self.survivors_on(host_id).values() for host_id in self._hosts)
        found = itertools.chain.from_iterable(everywhere)
        return [each for each in found if each.function.id == function_id]

    def surviving_functions(self) -> list[FunctionDefinition]:
        """Return what each container runs that goes on without a scheduler, on all hosts."""
        return [e.function for host_id in self._hosts for e in self.survivors_on(host_id).values()]

    def may_appear(self, container_id: ContainerId) -> bool:
        """Whether it may be a container of an earlier leader that is still to be resumed."""
        if container_id in self._places:
            return False
        return self.has_unheard_hosts() or container_id in self.survivors

    def has_unheard_hosts(self) -> bool:
        """Return whether a connected host has not said yet which containers it has."""
        peers = self._cluster.peers
        return peers is not None and not self._left_there.keys() >= set(peers.connected)

    @property
    def _hosts(self) -> tuple[HostId, ...]:
        """Those that may have containers which nobody has resumed."""
        return self._here, *self._left_there

    def resume(self, container_id: ContainerId, events: ContainerEvents) -> ContainerHandle:
        """Go on with one of them."""
        host_id = next(each for each in self._hosts if container_id in self.survivors_on(each))
        survivor = self.survivors_on(host_id)[container_id]
        self._places[container_id] = host_id
        if host_id == self._here:
            return self._local.resume(container_id, events)
        del self._left_there[host_id][container_id]
        container = self._there(container_id, host_id, survivor.function)
        container.inherit(survivor.inputs, self._logs.last_at_us(container_id) if self._logs else 0)
        return self._follow(container, container.resume, events)


class _Discarded(Indifference):
    """Hears only the end of a container that is being killed."""

    def __init__(self, launcher: ClusterLauncher) -> None:
        self._launcher = launcher

    def container_exited(self, container_id: ContainerId, *_: object) -> None:  # type: ignore[override]
        """Let the launcher forget it."""
        self._launcher.gone(container_id)
