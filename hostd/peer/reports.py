"""What hosts tell the leader about themselves every two seconds: their size and what is in use."""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
import psutil

from hostd.config import LimitsConfig
from hostd.model import GPU, GPUUse, architectures
from hostd.model.allocations import ExitedAttempt, HeldAllocation
from hostd.model.health import Condition
from hostd.model.hosts import GPUHandUse, GPUHold, GPUOutage
from hostd.model.job_progress import JobProgress
from hostd.peer.host_memory import host_memory

if TYPE_CHECKING:
    from hostd.ids import HostId
    from hostd.peer.peers import Peers

REPORT = "host.report"
EVERY_S = 2.0


class Ask(msgspec.Struct, frozen=True, array_like=True):
    """How are you?"""

    with_allocations: bool = False
    """Only the leader needs them."""
    wanted_disk_bytes: int = 0
    """The most disk that a waiting request asks for."""
    hosts_with_conditions: Sequence[str] | None = None
    """Only the leader names these, so that its followers need not ask all hosts."""


class HostReport(msgspec.Struct, frozen=True, array_like=True):
    """The state of a machine."""

    cpu_count: int
    cpu_used: float
    """Cores that were busy in the last seconds."""
    memory_bytes: int
    memory_free_bytes: int
    """What could be given to programs now."""
    disk_bytes: int
    disk_free_bytes: int
    """Where the data directory is."""
    gpus: list[GPU] = []
    gpu_use: Mapping[str, GPUUse] = {}
    images: list[str] = []
    """Mounted now: what their containers read at the start is on this host."""
    limits: Mapping[str, int] = {}
    """How many containers, sandboxes, build_steps and shells it takes."""
    allocations: list[HeldAllocation] | None = None
    """All that it runs, or None if they were not asked for."""
    is_stopping: bool = False
    """Its daemon ends its containers, and starts no more."""
    sent_to_lab_bytes: int = 0
    """Of a guest, since its daemon started."""
    saving: int = 0
    """Containers that have ended, and whose last files and commits are not acknowledged yet."""
    offers: tuple[str, ...] = ()
    """Its settings that let containers have its network or devices."""
    gpu_outages: Mapping[str, GPUOutage] = {}
    gpu_holds: Sequence[GPUHold] = ()
    idle_jobs: Mapping[str, float] = {}
    """For how many seconds these containers of jobs have used neither processor nor GPU."""
    disk_reserve_bytes: int = 0
    """The part of the free disk that is kept for the state."""
    homes: Mapping[str, int] = {}
    """The sizes of the workspaces' homes, as in ``HomeSizes``."""
    disk_spare_bytes: int = 0
    """Garbage and caches that would give way. It is 0 unless more is wanted than is free."""
    conditions: tuple[Condition, ...] = ()
    gpu_hand_uses: Sequence[GPUHandUse] = ()
    desktop_cpu: int = 0
    desktop_memory_mib: int = 0
    """No work gets the desktop's cores and memory."""
    outside_memory_bytes: int = 0
    """What the system and other programs hold, without the caches that give way."""
    loop_paused_s: float | None = None
    """The daemon's event loop has paused this long in total."""
    longest_loop_pause_s: float | None = None
    history_version: int | None = None
    """The leader asks for the host's events only when this has changed."""
    exited: Sequence[ExitedAttempt] = ()
    """The attempts that need no resources any more, although their ends are not stored yet."""
    unsent_bytes: int = 0
    """The disk space of the ended jobs whose last files are on their way to other hosts."""
    job_progress: Mapping[str, JobProgress] = {}
    job_oom_kills: Mapping[str, int] = {}
    """How many processes these containers have lost for lack of memory, while they ran on."""
    volume_waits: Mapping[str, str] = {}
    """The containers that wait for other writers' commits, each with a sentence about its wait."""
    architecture: str = ""
    emulates: tuple[str, ...] = ()
    """The other architectures whose programs run there."""
    bucket_problem: str = ""
    """Why a guest's last read of the lab's bucket has failed."""


class Reporter:
    """Looks at this machine. The first report has no measured use."""

    def __init__(
        self,
        data_dir: Path,
        gpus: Sequence[GPU] = (),
        gpu_use: Callable[[], Mapping[str, GPUUse]] = dict,
        images: Callable[[], Sequence[str]] = tuple,
        allocations: Callable[[], Sequence[HeldAllocation]] = tuple,
        limits: LimitsConfig | None = None,
    ) -> None:
        self.is_stopping = False
        self.disk_reserve_bytes = 0
        self.spare_bytes: Callable[[], int] = int
        self.homes: Mapping[str, int] = {}
        self.saving: Callable[[], int] = int
        self.offers: Callable[[], Sequence[str]] = tuple
        self.gpu_outages: Callable[[], Mapping[str, GPUOutage]] = dict
        self.gpu_holds: Callable[[], Sequence[GPUHold]] = tuple
        self.gpu_hand_uses: Callable[[], Sequence[GPUHandUse]] = tuple
        self.desktop_cpu = 0
        self.desktop_memory_mib = 0
        self.outside_memory_bytes: Callable[[], int] = int
        self.idle_jobs: Callable[[], Mapping[str, float]] = dict
        self.job_progress: Callable[[], Mapping[str, JobProgress]] = dict
        self.job_oom_kills: Callable[[], Mapping[str, int]] = dict
        self.volume_waits: Callable[[], Mapping[str, str]] = dict
        self.conditions: Callable[[], tuple[Condition, ...]] = tuple
        self.loop_paused_s: Callable[[], float] = float
        self.longest_loop_pause_s: Callable[[], float] = float
        self.exited: Callable[[], Sequence[ExitedAttempt]] = tuple
        self.unsent_bytes: Callable[[], int] = int
        self.history_version: Callable[[], int] = int
        self.bucket_problem: Callable[[], str] = str
        self.hear_leader: Callable[[HostId, Sequence[str]], None] = lambda *_: None
        self._allocations = allocations
        limits = limits or LimitsConfig()
        self._limits = {
            "containers": limits.containers_max,
            "sandboxes": limits.sandboxes_max,
            "build_steps": limits.build_steps_max,
            "shells": limits.shells_max,
        }
        self._emulates = architectures.emulated()
        self._images = images
        self._data_dir = data_dir
        self._gpu_use = gpu_use
        self._gpus = gpus  # Not a copy: GPUs come and go.
        psutil.cpu_percent()
        self._cpu_share, self._measured_s = 0.0, time.monotonic()

    def report(self, wanted_disk_bytes: int = 0, *, with_allocations: bool = True) -> HostReport:
        """The machine as it is now; takes about a millisecond."""
        memory = host_memory()
        disk = shutil.disk_usage(self._data_dir)
        cores = os.cpu_count() or 1
        # Several hosts ask: over the moment between two of them the figure would be noise.
        if (now_s := time.monotonic()) - self._measured_s >= EVERY_S / 2:
            self._cpu_share, self._measured_s = psutil.cpu_percent() / 100, now_s
        if unsent_bytes := self.unsent_bytes():
            wanted_disk_bytes = max(wanted_disk_bytes, self.disk_reserve_bytes + 2 * unsent_bytes)
        return HostReport(
            cpu_count=cores,
            cpu_used=self._cpu_share * cores,
            memory_bytes=memory.total,
            memory_free_bytes=memory.available,
            disk_bytes=disk.total,
            disk_free_bytes=disk.free,
            disk_reserve_bytes=self.disk_reserve_bytes,
            homes=dict(self.homes) if with_allocations else {},
            disk_spare_bytes=self.spare_bytes() if wanted_disk_bytes > disk.free else 0,
            gpus=list(self._gpus),
            gpu_use=self._gpu_use(),
            images=list(self._images()),
            limits=self._limits,
            allocations=list(self._allocations()) if with_allocations else None,
            is_stopping=self.is_stopping,
            saving=self.saving(),
            offers=tuple(self.offers()),
            gpu_outages=self.gpu_outages(),
            gpu_hand_uses=self.gpu_hand_uses(),
            desktop_cpu=self.desktop_cpu,
            desktop_memory_mib=self.desktop_memory_mib,
            outside_memory_bytes=self.outside_memory_bytes(),
            gpu_holds=self.gpu_holds() if with_allocations else (),
            conditions=self.conditions(),
            history_version=self.history_version(),
            loop_paused_s=self.loop_paused_s(),
            longest_loop_pause_s=self.longest_loop_pause_s(),
            idle_jobs=self.idle_jobs() if with_allocations else {},
            exited=self.exited() if with_allocations else (),
            unsent_bytes=unsent_bytes,
            job_progress=self.job_progress() if with_allocations else {},
            job_oom_kills=self.job_oom_kills() if with_allocations else {},
            volume_waits=self.volume_waits() if with_allocations else {},
            architecture=architectures.own(),
            emulates=self._emulates,
            bucket_problem=self.bucket_problem(),
        )

    def offer(self, peers: Peers) -> None:
        """Let other hosts ask."""

        async def answer(host: HostId, ask: Ask) -> HostReport:
            if ask.hosts_with_conditions is not None:
                self.hear_leader(host, ask.hosts_with_conditions)
            report = self.report(ask.wanted_disk_bytes, with_allocations=ask.with_allocations)
            if not peers.is_guest:
                return report
            return msgspec.structs.replace(report, sent_to_lab_bytes=peers.sent_to_lab_bytes)

        peers.answer(REPORT, Ask, answer)
