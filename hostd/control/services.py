"""What the handlers work with: the daemon's parts, handed in by the composition root."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from hostd.agent.agent import Agent
from hostd.agent.functions.credentials import ContainerCredentials
from hostd.agent.functions.custody import Custody
from hostd.agent.functions.launcher import Launcher
from hostd.agent.functions.remote_service import ContainerService
from hostd.agent.wakeups import Wakeups
from hostd.allocations.log_copies import LogCopies
from hostd.allocations.single_attempts import SingleAttempts
from hostd.build import Builder
from hostd.clock import Clock
from hostd.compat.v0_2.rowless_work import AllSandboxes
from hostd.config import Config
from hostd.control.lifecycle import Lifecycle
from hostd.fs import CAS, Fetcher, FileSystem, ImageStore, StoreKeeper
from hostd.functions import Scheduler
from hostd.functions.attempt_log import AttemptLog
from hostd.functions.cluster_launcher import ClusterLauncher
from hostd.functions.durable import DurableCalls
from hostd.functions.schedules import Schedules
from hostd.ids import HostId
from hostd.jobs.controller import JobController
from hostd.peer import Cluster
from hostd.peer.copies import Copies
from hostd.peer.guest_store import Lab
from hostd.peer.people import PeopleTLS
from hostd.peer.reports import Reporter
from hostd.peer.site import Sites
from hostd.runtime import Runtime
from hostd.runtime.attachments import Attachments
from hostd.runtime.gpu.gpu_guard import GPUGuard
from hostd.runtime.logs.logstore import LogStore
from hostd.runtime.meter import Meter
from hostd.runtime.network.tunnels import Tunnels
from hostd.runtime.volumes.volumes import VolumeWriter
from hostd.scheduler.loop import Allocator
from hostd.scheduler.monitor import HostMonitor
from hostd.store import History, Sealer, Store
from hostd.store.identity import Issuer

if TYPE_CHECKING:
    from hostd.control.access.guest_grants import GuestGrants
    from hostd.control.apps.registration import Registration
    from hostd.control.work.jobs_as_calls import JobsAsCalls
    from hostd.control.work.placer import Placer
    from hostd.control.work.shells import ShellControl


@dataclass(frozen=True, slots=True, kw_only=True)
class Services:
    """The parts of one daemon that the API exposes."""

    config: Config
    clock: Clock
    host_id: HostId
    credentials: ContainerCredentials
    """What containers present."""
    store: Store
    sealer: Sealer
    """Encrypts secrets."""
    issuer: Issuer
    volumes: VolumeWriter
    attachments: Attachments
    """Of the containers on this host."""
    history: History
    cas: CAS
    images: ImageStore
    fs: FileSystem
    fetcher: Fetcher
    keeper: StoreKeeper
    runtime: Runtime
    launcher: Launcher
    builder: Builder
    scheduler: Scheduler
    durable: DurableCalls
    attempts: AttemptLog
    custody: Custody
    container_service: ContainerService
    """Calls that outlive their client: ``spawn`` makes one."""
    jobs: JobController
    job_wakeups: Wakeups
    agent: Agent
    """Runs the attempts on this host."""
    single_attempts: SingleAttempts
    job_log_copies: LogCopies
    placer: Placer
    shells: ShellControl
    sandboxes: AllSandboxes
    schedules: Schedules
    tunnels: Tunnels
    logs: LogStore
    cluster: Cluster
    guests: GuestGrants
    """What is placed on guests."""
    lab: Lab | None
    """A guest's way to the leader; None on all other hosts."""
    everywhere: ClusterLauncher
    allocator: Allocator
    """The one queue and ledger of all work."""
    monitor: HostMonitor
    reporter: Reporter
    copies: Copies
    sites: Sites
    """Sees that accepted content is on enough hosts."""
    tls: PeopleTLS
    """Of the ports for people."""
    meter: Meter
    """Of what the containers on this host hold and use."""
    gpu_guard: GPUGuard
    lifecycle: Lifecycle
    registration: Registration
    jobs_as_calls: JobsAsCalls
