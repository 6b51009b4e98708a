"""Containers on all hosts of the cluster, as if they were one launcher.

The scheduler asks ``has_room`` and then ``launch``; both decide by ``placement`` on the same views,
with no await between, so they agree. Containers on the leader's own host are started directly.
"""

from __future__ import annotations

import asyncio
import itertools
import math
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import reduce
from typing import TYPE_CHECKING

import msgspec

from hostd.errors import ConnectionError, Error
from hostd.functions.ports import ContainerHandle, HostLauncher, Survivor
from hostd.ids import ContainerId, FunctionId, HostId, ImageId
from hostd.log import get_logger
from hostd.model import GPU, FunctionDefinition, FunctionSpec
from hostd.peer.reports import EVERY_S, REPORT, Ask, HostReport
from hostd.runtime.events import ContainerEvents
from hostd.runtime.remote_launcher import RemoteContainer
from hostd.runtime.remote_wire import CLAIM, Claim, Claimed, LeftContainer
from hostd.runtime.survivors import LEASE_S, RESUME_S, is_exclusive
from hostd.scheduler import constraints
from hostd.scheduler.capacity import NOTHING, Resources, check_possible, demand_of
from hostd.scheduler.gpus import choose_first
from hostd.scheduler.placement import HostView, place

if TYPE_CHECKING:
    from hostd.peer import Cluster, Peers

log = get_logger(__name__)

IMAGES_MAX = 1_000
"""Remembered for each host."""
CLAIM_TIMEOUT_S = 1.0
"""For hosts to say what they run, before a new leader begins."""
MEMORY_SHARE = 0.9
"""Of a machine's memory that containers may be promised; the rest is the host's own."""


@dataclass(slots=True)
class _Host:
    """What the leader knows of a host."""

    capacity: Resources
    report: HostReport | None = None
    is_stopping: bool = False
    """It refused a container; the next one is tried after its next report."""
    promised: Resources = NOTHING
    containers: set[ContainerId] = field(default_factory=set)
    left: dict[ContainerId, Survivor] = field(default_factory=dict)
    """Containers of earlier leaders that nobody has resumed."""
    waiting: set[ContainerId] = field(default_factory=set)
    """Those that only wait for calls of their own, which may have their share (``nesting``)."""
    images: dict[ImageId, None] = field(default_factory=dict)
    reserved: dict[GPU, float] = field(default_factory=dict)
    """For sandboxes that start, and from when on (the loop's time) a report knows better."""

    @property
    def of_sandboxes(self) -> Resources:
        """The GPUs that they have, or are about to."""
        held = self.report.sandbox_gpus if self.report is not None else {}
        return Resources(
            gpus=tuple(gpu for gpu in self.capacity.gpus if gpu.id in held or gpu in self.reserved)
        )

    def note_images(self, images: Iterable[str]) -> None:
        """Their content is there, or is about to be."""
        self.images.update(dict.fromkeys(map(ImageId, images)))
        while len(self.images) > IMAGES_MAX:
            del self.images[next(iter(self.images))]


class ClusterLauncher:
    """Starts containers where they fit best. Runs on every host, is used on the leader."""

    def __init__(
        self,
        local: HostLauncher,
        cluster: Cluster,
        *,
        capacity: Resources,
        containers_max: int,
        report_here: Callable[[], HostReport] | None = None,
    ) -> None:
        """``capacity`` and ``containers_max`` are this host's; the others are taken to be alike."""
        self._local = local
        self._report_here = report_here
        self._cluster = cluster
        self._containers_max = containers_max
        self._here = cluster.host_id
        self._hosts: dict[HostId, _Host] = {self._here: _Host(capacity)}
        self._places: dict[ContainerId, tuple[HostId, Resources]] = {}
        self._remote: dict[ContainerId, RemoteContainer] = {}
        """Those on other hosts."""
        # Views are asked for several times per decision, and hosts change seldom.
        self._known: dict[HostId, HostView] = {}
        self._known_open = 0
        self._known_capacities: tuple[Resources, ...] = ()
        self._seen: tuple[object, object, int] | None = None
        """Rows, connections and survivors when they were made; None: a host has changed."""
        self._claimed: set[HostId] = set()
        """Hosts that were asked what they run for earlier leaders, and are still connected."""
        self._known_hosts: set[HostId] = set()
        """Those that have said it since this host leads."""
        self._led_since = 0.0
        self.found: Callable[[], None] = lambda: None
        """Called when ``survivors_of`` has more, because a host came late."""
        self._tasks: asyncio.TaskGroup | None = None

    async def run(self) -> None:
        """Follow containers on other hosts, and how these are, until cancelled."""
        async with asyncio.TaskGroup() as self._tasks:
            while True:
                await self._ask_all()
                if self._cluster.leads and await self._claim_new():
                    self.found()
                await asyncio.sleep(EVERY_S)

    async def _ask_all(self) -> None:
        peers = self._cluster.peers
        hosts = peers.connected if peers is not None else ()
        for host_id in self._hosts.keys() - {self._here, *hosts}:
            if not self._hosts[host_id].containers:
                del self._hosts[host_id]
                self._seen = None
        if self._report_here is not None:
            now_s = asyncio.get_running_loop().time()
            here, report = self._hosts[self._here], self._report_here()
            here.capacity = replace(here.capacity, gpus=tuple(report.gpus))
            self._note(here, report, asked_s=now_s)
        async with asyncio.TaskGroup() as asking:
            for host_id in hosts:
                asking.create_task(self._ask(host_id))

    async def _ask(self, host_id: HostId) -> None:
        assert self._cluster.peers is not None
        asked_s = asyncio.get_running_loop().time()
        try:
            report = await self._cluster.peers.request(
                host_id, REPORT, Ask(), HostReport, timeout_s=EVERY_S
            )
        except Error as error:
            log.debug("host did not report", host=host_id, why=str(error))
            return
        capacity = Resources(
            cpu=float(report.cpu_count),
            memory_mib=int(report.memory_bytes * MEMORY_SHARE / 2**20),
            gpus=tuple(report.gpus),
        )
        host = self._hosts.setdefault(host_id, _Host(capacity))
        host.capacity = capacity
        self._note(host, report, asked_s=asked_s)

    def _note(self, host: _Host, report: HostReport, *, asked_s: float) -> None:
        for gpu in [gpu for gpu, until_s in host.reserved.items() if until_s < asked_s]:
            del host.reserved[gpu]
        host.report, host.is_stopping = report, False
        host.note_images(report.images)
        self._seen = None

    @property
    def reports(self) -> dict[HostId, HostReport]:
        """What each host told last."""
        return {
            host_id: host.report for host_id, host in self._hosts.items() if host.report is not None
        }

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
        return any(self._hosts[host_id].left for host_id in new & self._hosts.keys())

    async def _claim(self, peers: Peers, host_id: HostId) -> None:
        claim = Claim(self._cluster.term)
        if host_id not in self._hosts:
            await self._ask(host_id)  # It connected after the last round of reports.
        try:
            found = await peers.request(host_id, CLAIM, claim, Claimed, timeout_s=CLAIM_TIMEOUT_S)
        except Error as error:
            log.info("a host did not say what it runs", host=host_id, why=str(error))
            self._claimed.discard(host_id)
            return
        self._known_hosts.add(host_id)
        loop = asyncio.get_running_loop()
        ahead_us = found.now_us - round(loop.time() * 1e6)
        host = self._hosts.get(host_id)
        if not found.containers:
            return
        if host is None:
            self._claimed.discard(host_id)  # Again, when it has reported what it has.
            return
        host.left = {
            each.id: _here(each, ahead_us)
            for each in found.containers
            if each.id not in self._places
        }
        self._changed(host_id)
        log.info("containers go on", host=host_id, count=len(host.left))
        loop.call_later(RESUME_S, self._forget_left, host_id, host.left)

    def _forget_left(self, host_id: HostId, left: dict[ContainerId, Survivor]) -> None:
        """Their host has ended them."""
        left.clear()
        if host_id in self._hosts:
            self._changed(host_id)

    # --- ports.Places ---------------------------------------------------------------------------

    @property
    def hosts(self) -> int:
        """How many take containers."""
        self._views()
        return self._known_open

    @property
    def capacities(self) -> tuple[Resources, ...]:
        """Of each host that takes containers, this one first."""
        self._views()
        return self._known_capacities

    @property
    def gpu_holders(self) -> dict[str, str]:
        """GPUs that are in use, and by which container or sandbox."""
        reported = (report.sandbox_gpus.items() for report in self.reports.values())
        return dict(itertools.chain.from_iterable(reported)) | {
            gpu.id: container_id
            for container_id, (_, demand) in self._places.items()
            for gpu in demand.gpus
        }

    @property
    def free_gpus(self) -> tuple[GPU, ...]:
        """Of hosts that take containers."""
        return tuple(gpu for view in self._views() if view.is_open for gpu in view.room.gpus)

    def check_possible(self, spec: FunctionSpec) -> None:
        """Refuse what no host could run; one that is cordoned, or named and away, is waited for."""
        found = [host_id for host_id in self._hosts if self._fits(spec, host_id, is_now=False)]
        if found:
            check_possible(spec, [self._hosts[host_id].capacity for host_id in found])
            return
        rows = self._cluster.hosts.values()
        if not any(row.id not in self._hosts and constraints.matches(spec, row) for row in rows):
            raise constraints.unsatisfiable(spec, rows)

    def _fits(self, spec: FunctionSpec, host_id: HostId, *, is_now: bool = True) -> bool:
        """Whether a host meets the constraints: now, or if its disk were empty."""
        row, report = self._cluster.hosts.get(host_id), self._hosts[host_id].report
        if (spec.hosts or spec.labels) and (row is None or not constraints.matches(spec, row)):
            return False
        if report is None or spec.disk_mib is None:
            return True
        return spec.disk_mib * 2**20 <= (report.disk_free_bytes if is_now else report.disk_bytes)

    def _eligible(self, spec: FunctionSpec) -> Collection[HostView]:
        if not constraints.is_constrained(spec):
            return self._views()
        return [view for view in self._views() if self._fits(spec, view.id)]

    def hosts_for(self, spec: FunctionSpec) -> set[HostId]:
        """Those that take containers and meet its constraints, however busy they are."""
        return {view.id for view in self._eligible(spec) if view.is_open}

    def has_gpus(self, function: FunctionDefinition) -> bool:
        """Whether a host has the GPUs free that a container of this function needs."""
        wishes = function.spec.gpu
        return not wishes or any(
            view.is_open and choose_first(wishes, view.room.gpus)
            for view in self._eligible(function.spec)
        )

    def has_room(self, function: FunctionDefinition, *, is_nested: bool = False) -> bool:
        """Whether a container of this function may start somewhere now."""
        return self._choose(function, is_nested=is_nested) is not None

    def set_waiting(self, container_id: ContainerId, *, waits: bool) -> None:
        """A container lends its cores and memory to nested calls, or takes them back."""
        waiting = self._hosts[self.host_of(container_id)].waiting
        (waiting.add if waits else waiting.discard)(container_id)

    def gone(self, container_id: ContainerId) -> None:
        """A container has ended: its share of its host is free."""
        host_id, demand = self._places.pop(container_id)
        remote, host = self._remote.pop(container_id, None), self._hosts[host_id]
        if remote is not None and remote.was_refused:
            host.is_stopping, self._seen = True, None
        host.containers.discard(container_id)
        host.waiting.discard(container_id)
        host.promised = host.promised.minus(demand)
        self._changed(host_id)

    def host_of(self, container_id: ContainerId) -> HostId:
        """Where a container runs that has not ended."""
        return self._places[container_id][0]

    # --- for sandboxes, which are their hosts' business -------------------------------------------

    @property
    def views(self) -> Collection[HostView]:
        """All hosts as they are now."""
        return self._views()

    @contextmanager
    def reserved(self, host_id: HostId, gpus: Collection[GPU]) -> Iterator[None]:
        """Give these to nobody else while a sandbox starts, nor until its host has told of it."""
        reserved = self._hosts[host_id].reserved
        reserved.update(dict.fromkeys(gpus, math.inf))
        self._changed(host_id)
        try:
            yield
        finally:
            reserved.update(dict.fromkeys(gpus, asyncio.get_running_loop().time()))

    # --- ports.ContainerLauncher ----------------------------------------------------------------

    def launch(
        self, container_id: ContainerId, function: FunctionDefinition, events: ContainerEvents
    ) -> ContainerHandle:
        """Begin to start one on the best host; here when there is no other."""
        chosen = self._choose(function) or self._choose(function, is_nested=True)
        host_id = chosen.id if chosen is not None else self._here
        host = self._hosts[host_id]
        gpus = choose_first(function.spec.gpu, chosen.room.gpus) if chosen is not None else ()
        demand = demand_of(function.spec).plus(Resources(gpus=gpus))
        gpu_ids = [gpu.id for gpu in gpus]
        host.containers.add(container_id)
        host.promised = host.promised.plus(demand)
        host.note_images(function.layers[-1:])
        self._places[container_id] = (host_id, demand)
        self._changed(host_id)
        if host_id == self._here:
            return self._local.launch(container_id, function, events, gpus=gpu_ids)
        container = self._there(container_id, host_id, function)
        return self._follow(container, lambda: container.launch(gpu_ids), events)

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

    def _left(self, host_id: HostId) -> Mapping[ContainerId, Survivor]:
        return self._local.survivors if host_id == self._here else self._hosts[host_id].left

    def resume(self, container_id: ContainerId, events: ContainerEvents) -> ContainerHandle:
        """Go on with one of them."""
        host_id = next(each for each in self._hosts if container_id in self._left(each))
        survivor = self._left(host_id)[container_id]
        host, demand = self._hosts[host_id], self._demand(host_id, survivor)
        host.containers.add(container_id)
        host.promised = host.promised.plus(demand)
        host.note_images(survivor.function.layers[-1:])
        self._places[container_id] = (host_id, demand)
        if host_id == self._here:
            return self._local.resume(container_id, events)
        del host.left[container_id]
        self._changed(host_id)
        container = self._there(container_id, host_id, survivor.function)
        container.inherit(survivor.inputs)
        return self._follow(container, container.resume, events)

    def _demand(self, host_id: HostId, survivor: Survivor) -> Resources:
        """What it holds of its host, GPUs included."""
        gpus = self._hosts[host_id].capacity.gpus
        held = tuple(gpu for gpu in gpus if gpu.id in survivor.gpus)
        return demand_of(survivor.function.spec).plus(Resources(gpus=held))

    def _choose(self, function: FunctionDefinition, *, is_nested: bool = False) -> HostView | None:
        if is_exclusive(function.spec) and not self._knows_all():
            return None
        views = self._eligible(function.spec)
        return place(
            demand_of(function.spec),
            function.layers[-1],
            map(self._without_waiting, views) if is_nested else views,
            containers_max=self._containers_max,
            gpu=function.spec.gpu,
        )

    def _without_waiting(self, view: HostView) -> HostView:
        """A host as nested calls see it. Parents keep their GPUs: their data is in them."""
        lent = [replace(self._places[each][1], gpus=()) for each in self._hosts[view.id].waiting]
        promised = reduce(Resources.minus, lent, view.promised)
        return replace(view, promised=promised, containers=view.containers - len(lent))

    def _knows_all(self) -> bool:
        """Whether no host can run a container of an earlier leader that was not claimed."""
        if self._cluster.hosts.keys() <= self._known_hosts:
            return True
        return asyncio.get_running_loop().time() > self._led_since + LEASE_S

    def _views(self) -> Collection[HostView]:
        """All hosts as they are now."""
        rows, peers = self._cluster.hosts, self._cluster.peers
        connected = peers.connected if peers is not None else ()
        survivors = len(self._local.survivors)
        # The rows are replaced, not changed; survivors only become fewer.
        if (
            self._seen is None
            or self._seen[0] is not rows
            or self._seen[1:] != (connected, survivors)
        ):
            self._seen = rows, connected, survivors
            self._known = {host_id: self._view(host_id) for host_id in self._hosts}
            self._known_open = sum(view.is_open for view in self._known.values())
            self._known_capacities = tuple(
                view.capacity for view in self._known.values() if view.is_open or view.is_here
            )
        return self._known.values()

    def _changed(self, host_id: HostId) -> None:
        """A container came or went there."""
        if self._seen is not None:
            self._known[host_id] = self._view(host_id)

    def _view(self, host_id: HostId) -> HostView:
        host, row = self._hosts[host_id], self._cluster.hosts.get(host_id)
        is_here = host_id == self._here
        is_active = (row.state == "active" if row is not None else is_here) and not host.is_stopping
        peers = self._cluster.peers
        # Those that nobody has resumed hold their share all the same.
        waiting = self._left(host_id).values()
        return HostView(
            id=host_id,
            capacity=host.capacity,
            promised=reduce(
                Resources.plus,
                (self._demand(host_id, each) for each in waiting),
                host.promised.plus(host.of_sandboxes),
            ),
            containers=len(host.containers) + len(waiting),
            cpu_used=host.report.cpu_used if host.report is not None else 0.0,
            images=host.images,
            is_open=is_active and (is_here or (peers is not None and host_id in peers.connected)),
            is_here=is_here,
        )


def _here(left: LeftContainer, ahead_us: int) -> LeftContainer:
    """With times as this host's clock has them."""
    moved = msgspec.structs.replace
    inputs = [moved(each, sent_us=each.sent_us - ahead_us) for each in left.inputs]
    return moved(left, inputs=inputs)
