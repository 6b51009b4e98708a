"""The hosts as Slurm's commands see them, and what the leader asks them for these commands."""

from __future__ import annotations

import asyncio
import math
import re
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

import msgspec

from hostd.agent.agent import Agent
from hostd.config import Config
from hostd.control.work.slurm_site import site_of
from hostd.errors import ConflictError, Error
from hostd.ids import HostId, ImageId, is_guest
from hostd.jobs.host_system import View, view_of
from hostd.jobs.slurm_spec import Node, nodes_of, order
from hostd.jobs.step_images import show_image
from hostd.model import GPU
from hostd.model.slurm import PARTITION_LABEL, SlurmNode, SlurmPartition, SlurmSignal, UnixUser
from hostd.peer import Cluster, Peers
from hostd.runtime.allocation import Allocations
from hostd.scheduler.ledger import Account, Host
from hostd.scheduler.loop import Allocator
from hostd.store import Store
from hostd.store.work.job_records import JobAttemptRow

VIEW, SIGNAL, IMAGE = "slurm.view", "slurm.signal", "slurm.image"
IMAGE_TIMEOUT_S = 55.0
"""Less than the commands wait for an answer."""
VIEW_TIMEOUT_S = 2.0
SIGNAL_TRIES, SIGNAL_PAUSE_S = 100, 0.1
"""A job that counts as running may still be starting."""
_MAKERS = ("nvidia", "geforce", "tesla", "quadro")


class _Owner(msgspec.Struct, frozen=True):
    name: str


class _Signal(msgspec.Struct, frozen=True):
    container_id: str
    wanted: SlurmSignal


class _Image(msgspec.Struct, frozen=True):
    container_id: str
    image: ImageId
    user: UnixUser
    name: str


class _Sent(msgspec.Struct, frozen=True):
    pass


def offer_slurm(config: Config, allocations: Allocations, peers: Peers) -> None:
    """Answer the leader."""
    peers.answer(VIEW, _Owner, lambda _, owner: asyncio.to_thread(view_of, config, owner.name))
    peers.answer(SIGNAL, _Signal, lambda _, request: _signal(allocations, request))
    peers.answer(IMAGE, _Image, lambda _, request: _image(allocations, request))


@dataclass(frozen=True)
class SlurmHosts:
    """Shows the hosts as Slurm's nodes, and asks them about Unix users and jobs."""

    config: Config
    store: Store
    host_id: HostId
    cluster: Cluster
    allocator: Allocator
    agent: Agent

    def __post_init__(self) -> None:
        """Refuse malformed settings when the daemon starts, and not at the first job."""
        site_of(self.config.slurm)

    def list_partitions(self) -> list[SlurmPartition]:
        """Return those of the settings and those of the hosts' labels; the default comes first."""
        labels = {node.name: node.partition for node in self.list_nodes()}
        return site_of(self.config.slurm).partitions_of(labels)

    async def views(self, hosts: Sequence[Host], owner: str) -> list[View | None]:
        """What a user's jobs have on each host; None: it does not answer."""
        owner, peers = owner if self.store.policy.ownership else "", self.cluster.peers

        async def ask(host: Host) -> View | None:
            if host.id == self.host_id or peers is None:
                return await asyncio.to_thread(view_of, self.config, owner)
            if host.id not in peers.connected:
                return None
            try:
                return await peers.request(
                    host.id, VIEW, _Owner(owner), View, timeout_s=VIEW_TIMEOUT_S
                )
            except Error:
                return None

        return await asyncio.gather(*map(ask, hosts))

    async def send_signal(self, attempt: JobAttemptRow, wanted: SlurmSignal) -> None:
        """To an attempt that runs; ConflictError if its supervisor does not listen."""
        request, peers = _Signal(attempt.container_id, wanted), self.cluster.peers
        if attempt.host_id == self.host_id or peers is None:
            await _signal(self.agent.allocations, request)
        else:
            timeout_s = 2 * SIGNAL_TRIES * SIGNAL_PAUSE_S
            await peers.request(attempt.host_id, SIGNAL, request, _Sent, timeout_s=timeout_s)

    async def show_image(
        self, attempt: JobAttemptRow, image: ImageId, user: UnixUser, name: str
    ) -> None:
        """Have an attempt's host mount an image in it."""
        request, peers = _Image(attempt.container_id, image, user, name), self.cluster.peers
        if attempt.host_id == self.host_id or peers is None:
            await _image(self.agent.allocations, request)
        else:
            await peers.request(attempt.host_id, IMAGE, request, _Sent, timeout_s=IMAGE_TIMEOUT_S)

    def lab_accounts(self) -> list[Account]:
        """Of the hosts that are no cloud instances."""
        accounts = self.allocator.ledger.accounts.items()
        return [each for key, each in accounts if key in self.cluster.hosts and not is_guest(key)]

    def list_nodes(self) -> list[SlurmNode]:
        """By name."""
        known = known_nodes(self.cluster)
        nodes = [_node(each, *known[each.host.id]) for each in self.lab_accounts()]
        return sorted(
            nodes, key=lambda node: (node.name.rstrip("0123456789"), len(node.name), node.name)
        )


async def _signal(allocations: Allocations, request: _Signal) -> _Sent:
    for _ in range(SIGNAL_TRIES):
        root = found.root if (found := allocations.live.get(request.container_id)) else None
        if root is not None and order(root.path, request.wanted.signal, request.wanted.to):
            return _Sent()
        await asyncio.sleep(SIGNAL_PAUSE_S)
    raise ConflictError("Job is not running")


async def _image(allocations: Allocations, request: _Image) -> _Sent:
    for _ in range(SIGNAL_TRIES):
        found = allocations.live.get(request.container_id)
        if found is not None and found.container is not None and found.container.is_running:
            await show_image(allocations, found, request.image, request.user, request.name)
            return _Sent()
        await asyncio.sleep(SIGNAL_PAUSE_S)
    raise ConflictError("Job is not running")


def known_nodes(cluster: Cluster) -> dict[HostId, Node]:
    """Names and addresses of the hosts."""
    return nodes_of(list(cluster.hosts.values()))


def features_of(host: Host) -> list[str]:
    """For ``--constraint``: its labels, and the models of its GPUs."""
    labels = [f"{key}={value}" for key, value in host.labels.items() if key != PARTITION_LABEL]
    return [*labels, *_by_model(host.capacity.gpus)]


def _by_model(gpus: Iterable[GPU]) -> dict[str, int]:
    words = (re.findall(r"[a-z0-9]+", gpu.model.lower()) for gpu in gpus)
    return dict(Counter("_".join(w for w in each if w not in _MAKERS) or "gpu" for each in words))


def _node(account: Account, name: str, address: str) -> SlurmNode:
    host, free = account.host, account.free
    cpus = math.floor(host.capacity.cpu)
    held = min(math.ceil(host.capacity.cpu - free.cpu), cpus)
    taken = {gpu for each in account.allocations.values() for gpu in each.held.gpus}
    taken.update(each.gpu_id for each in host.by_hand)
    gpus_held = [gpu for gpu in host.capacity.gpus if gpu.id in taken]
    is_busy = bool(held or gpus_held)
    return SlurmNode(
        name=name,
        address=address,
        partition=host.labels.get(PARTITION_LABEL, ""),
        state=("down" if not host.is_reachable else "draining" if is_busy else "drained")
        if host.closed
        else ("idle" if not is_busy else "allocated" if held == cpus else "mixed"),
        reason=host.closed,
        features=features_of(host),
        cpus=cpus,
        cpus_held=held,
        cpus_used=host.cpu_used,
        memory_mib=host.capacity.memory_mib,
        memory_mib_held=host.usable.memory_mib - free.memory_mib,
        gpus=_by_model(host.capacity.gpus),
        gpus_held={**dict.fromkeys(_by_model(host.capacity.gpus), 0), **_by_model(gpus_held)},
    )
