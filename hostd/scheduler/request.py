"""Allocation requests: what a piece of work needs before it can start."""

from __future__ import annotations

import math
import posixpath
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum
from typing import Final, NamedTuple

from hostd.ids import HostId
from hostd.model import HostMount, Mount, VolumeMount
from hostd.model.allocations import AllocationKind, HeldAllocation, WorkClass, gpu_memory_of
from hostd.scheduler.private_data import PrivateData, Withheld
from hostd.scheduler.resources import Resources, Slot, one_container

SLOTS: Final[Mapping[AllocationKind, Slot]] = {
    "function": "containers",
    "job": "containers",
    "sandbox": "sandboxes",
    "build": "build_steps",
    "shell": "shells",
    "workspace": "shells",
}
"""What an allocation of each kind counts as on its host."""
LAB: Final = ""
ALL_POOLS: Final = "*"
"""Sites, besides the names of cloud pools."""
ALL_DIRECTORIES: Final = ("*",)
"""A job of sbatch mounts every directory that its host allows."""
_RANDOM_END: Final = re.compile(r"-[0-9a-z]{4}$")
"""Of a job's default name."""


class Tier(IntEnum):
    """An owner's requests are served tier by tier, and within a tier by priority, then age."""

    NESTED = 0
    """Running work waits for it, and keeps its own allocation until then."""
    HEIR = 1
    """Jobs were preempted for it: nobody else may have their room. Only the allocator says so."""
    FIRST = 2
    """Its work has nothing that runs."""
    FURTHER = 3
    """One more container for a function whose inputs are being served."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Demand:
    """What one container needs. Zero is not counted, and fits a full host."""

    cpu: float = 0.0
    memory_mib: int = 0
    gpu: tuple[str, ...] = ()
    """Wishes (``A100:2``); a later one counts when no host can fulfil those before it."""
    gpu_as_asked: tuple[str, ...] = ()
    """The owner's own wishes, where their names mean others here (``gpu_names.py``)."""


class LiveTie(NamedTuple):
    """A live volume, as far as it decides where work can run."""

    title: str
    host_id: HostId
    host_name: str
    is_shared: bool
    """Every host of the lab that has NFS can mount it. Otherwise only its own host can."""
    is_away: bool
    why: str
    """Why some hosts cannot mount it."""


class Constraints(NamedTuple):
    """Which hosts may take a request."""

    hosts: tuple[str, ...] = ()
    """Names or ids that the user gave; empty: any."""
    labels: tuple[tuple[str, str], ...] = ()
    disk_mib: int = 0
    """That must be free where the data directory is."""
    only_host: HostId | None = None
    """hostd's own choice, for work that needs something of that host. A cordon does not stop it."""
    avoided: tuple[str, ...] = ()
    """Sites. The allocator works them out from the request's ``cloud`` and the pools."""
    needs: tuple[str, ...] = ()
    """Settings by which the host gives leave: ``Host.offers``."""
    is_spread: bool = False
    """No two of its ``count`` containers share a host."""
    waits_for_disk: bool = False
    """It takes no host whose disk is full. Work that may free space takes one last."""
    live: tuple[LiveTie, ...] = ()
    """The allocator works them out from the request's ``volume_ids``."""
    unfit: tuple[HostId, ...] = ()
    """Hosts on which the CUDA of its image cannot run. The allocator works them out."""
    directories: tuple[str, ...] = ()
    """The host directories that it mounts. It takes no host on which one of them hangs."""
    data_away: str = ""
    """Why its data is not whole or cannot be read at present. The allocator works it out."""
    exhausted: tuple[HostId, ...] = ()
    """These hosts lack the cores or the memory for one more container of this function, or keep
    their last places for the sandboxes of other people."""
    passed_over: tuple[HostId, ...] = ()
    """These instances are not worth its while (``instance_fit.py``)."""
    architecture: str = ""
    """Its image runs only on such processors. The allocator works it out."""


class Software(NamedTuple):
    """Where a container finds its programs and their libraries."""

    layers: tuple[str, ...]
    """The ids of images, top first."""
    path: str
    """Its PATH, if that is not the image's."""


class CloudWish(NamedTuple):
    """Which cloud pools work may use."""

    cloud: str = "auto"
    """A ``CloudMode``, a provider or the name of a pool."""
    regions: tuple[str, ...] = ()
    allows_spot: bool = True

    @property
    def is_choice(self) -> bool:
        """Whether it asks for the cloud, and not merely allows it."""
        return self.cloud != "never" and (self.cloud != "auto" or bool(self.regions))


NO_CLOUD: Final = CloudWish("never")


class VolumeUse(NamedTuple):
    """A volume that work mounts."""

    volume_id: str
    directory: str = ""
    """Of the volume; empty: all of it."""


class Shape(NamedTuple):
    """Requests of one shape fit in the same places, and have the same rights."""

    tier: Tier
    need: Resources
    """Of one container, without GPUs."""
    gpu: tuple[str, ...]
    constraints: Constraints
    members: int
    """``AllocationRequest.count``."""
    parent: str
    work_class: WorkClass


@dataclass(frozen=True, slots=True, kw_only=True)
class AllocationRequest:
    """One entry of the queue. All kinds of work wait in the same queue."""

    id: str
    """Also of the allocation, when the request is for one container."""
    kind: AllocationKind
    owner: str
    """A user's name; empty: everybody's."""
    name: str
    """Of the work, as its owner knows it."""
    submitted_at_us: int
    """Wall clock."""
    app_id: str = ""
    """Of a function or job."""
    demand: Demand = Demand()
    constraints: Constraints = Constraints()  # noqa: RUF009 - a tuple
    cloud: CloudWish = CloudWish()  # noqa: RUF009 - a tuple
    tier: Tier = Tier.FIRST
    priority: int = 0
    """Among its owner's requests of a tier: higher goes first."""
    work_class: WorkClass = "normal"
    parent: str = ""
    """Of a nested request: an allocation whose cores and memory it may use as well."""
    count: int = 1
    """Containers that start together or not at all."""
    copies: int = 1
    """How often it is wanted. A function's copies after the first are FURTHER, unless NESTED."""
    image: str = ""
    """Hosts that have it are preferred."""
    overlay: Software | None = None
    """What a job lays over its image, such as the packages of a workspace."""
    saved_files: tuple[str, ...] = ()
    """A workspace is restored from these images, so it waits while a part of them is away."""
    volumes: tuple[VolumeUse, ...] = ()
    """Hosts that have them are preferred, and with GPUs it waits for them (``locality.py``)."""
    volume_ids: tuple[str, ...] = ()
    """All volumes that it mounts. The live ones among them limit where it runs."""
    written_ids: tuple[str, ...] = ()
    """Those that it mounts for writing (``missing_commits.py``)."""
    time_limit_s: float | None = None
    yields_within_s: float | None = None
    """Without a limit: the longest that its container stays when others need the room."""
    is_paced: bool = False
    """Its containers count against their host's bound on simultaneous starts until ready."""
    is_preemptible: bool = False
    """Its requester ends a container when the allocator asks; its class and the rules say when."""
    is_resumable: bool = False
    """After a preemption, it continues from its last checkpoint."""
    heirs: int = 0
    """Of a HEIR: for how many of its copies jobs were preempted."""
    leaves_places: bool = False
    """A sandbox whose owner has colleagues leaves them a host's last places."""
    callers: frozenset[str] = frozenset()
    """These containers wait for the answers of a served model (``model_callers.py``)."""
    model: str = ""
    """The name of that model."""
    private: PrivateData | None = None
    """The secrets and homes that it would bring to its host."""
    withheld: Withheld | None = None
    """Why rented machines do not get it. The allocator works it out from ``private``."""

    @property
    def shape(self) -> Shape:
        """What decides whether it fits."""
        demand = self.demand
        need = one_container(
            SLOTS[self.kind],
            cpu=demand.cpu,
            memory_mib=demand.memory_mib,
            is_starting=self.is_paced,
        )
        return Shape(
            self.tier, need, demand.gpu, self.constraints, self.count, self.parent, self.work_class
        )

    @property
    def software(self) -> Software:
        """Its image together with its overlay."""
        layers, path = self.overlay or ((), "")
        return Software((*layers, self.image), path)

    @property
    def stay_us(self) -> float:
        """The longest that it keeps others waiting once it has started."""
        return (self.time_limit_s or self.yields_within_s or math.inf) * 1e6

    @property
    def likeness(self) -> tuple[str, ...]:
        """Work whose durations tell its own, the closest first: its array, its name, its size."""
        if self.time_limit_s is None:
            return ()
        demand = self.demand
        size = f"{self.kind} {self.count} {demand.cpu} {demand.memory_mib} {demand.gpu}"
        named = f"{size} {self.owner}/{_RANDOM_END.sub('', self.name)}"
        is_array = self.is_preemptible and self.kind != "function"
        return (self.id, named, size) if is_array else (named, size)

    @property
    def title(self) -> str:
        """For people: ``alice's job "resnet"``."""
        return f'model "{self.model}"' if self.model else title(self.owner, self.kind, self.name)

    def held(
        self, allocation_id: str, gpus: Sequence[str], ends_by_us: int | None
    ) -> HeldAllocation:
        """What one of its containers holds."""
        return HeldAllocation(
            id=allocation_id,
            kind=self.kind,
            owner=self.owner,
            name=self.name,
            cpu=self.demand.cpu,
            memory_mib=self.demand.memory_mib,
            gpus=tuple(gpus),
            gpu_memory_mib=gpu_memory_of(self.demand.gpu),
            is_rank=self.count > 1,
            ends_by_us=ends_by_us,
        )

    def after_start(self) -> AllocationRequest | None:
        """What is still wanted when one copy has started; None: nothing."""
        if self.copies == 1:
            return None
        further = Tier.FIRST if self.kind == "job" else Tier.FURTHER
        keeps_tier = self.tier is Tier.NESTED or self.heirs > 1
        tier, heirs = self.tier if keeps_tier else further, max(self.heirs - 1, 0)
        return replace(self, copies=self.copies - 1, tier=tier, heirs=heirs)

    def with_data_away(self, why: str) -> AllocationRequest:
        """Return the request with this reason why its data cannot be read, which may be empty."""
        if why == self.constraints.data_away:
            return self
        return replace(self, constraints=self.constraints._replace(data_away=why))

    def as_heir(self, copies: int) -> AllocationRequest:
        """The same request, after jobs were preempted for so many more of its copies."""
        if not copies or self.tier is Tier.NESTED:
            return self
        return replace(self, tier=Tier.HEIR, heirs=self.heirs + copies)


def directories_of(mounts: Iterable[Mount]) -> tuple[str, ...]:
    """Return the paths of the host directories among some mounts."""
    return tuple(posixpath.normpath(e.host_path) for e in mounts if isinstance(e, HostMount))


def volume_ids_of(mounts: Iterable[Mount]) -> tuple[str, ...]:
    """Return the ids of the volumes among some mounts."""
    return tuple(each.volume_id for each in mounts if isinstance(each, VolumeMount))


def written_ids_of(mounts: Iterable[Mount]) -> tuple[str, ...]:
    """Return the ids of the writable volumes among some mounts."""
    return tuple(e.volume_id for e in mounts if isinstance(e, VolumeMount) and not e.read_only)


def title(owner: str, kind: AllocationKind, name: str) -> str:
    """How sentences name a piece of work."""
    whose = f"{owner}'s" if owner else "the"
    return f'{whose} {kind} "{name}"' if name else f"{whose} {kind}"
