"""The wiring of what runs containers on this host: runtime, mounts, GPUs and their guards."""

from __future__ import annotations

import asyncio
import os
import shutil
import socket
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from pathlib import Path

from hostd.agent.health.host_health import HostHealth
from hostd.agent.health.loop_pauses import LoopPauses
from hostd.assembly.content import Content
from hostd.assembly.state import State
from hostd.build.site import trusted_certificates
from hostd.build.site_for_work import read_package_settings
from hostd.caches.service import MIRROR_PORT, Caches
from hostd.cloud.bootstrap.instance import MachineEnd
from hostd.cloud.buckets.bucket_mounts import BucketMounts
from hostd.control.hosts.host_directories import offer_directories
from hostd.control.jobs.job_files import JobFiles
from hostd.control.objects.volume_users import offer_volume_users
from hostd.control.results.jobs_directory import JobsDirectory
from hostd.control.work.slurm_hosts import offer_slurm
from hostd.ids import is_guest, new_id
from hostd.jobs.checkpoints import has_checkpoint
from hostd.migrations.online.deferred_commits import deferred_commits
from hostd.model import EventInfo
from hostd.model.disk import headroom_of
from hostd.model.live_volumes import NFS
from hostd.peer.joining import parse_address
from hostd.peer.reports import Reporter
from hostd.runtime import Runtime
from hostd.runtime.allocation import Allocations
from hostd.runtime.attachments import Attachments, KeptMounts
from hostd.runtime.disk_guard import DiskGuard
from hostd.runtime.gpu.by_hand import HandUses
from hostd.runtime.gpu.gpu_guard import GPUGuard
from hostd.runtime.gpu.gpus import HostGPUs
from hostd.runtime.gpu.nvml import FIRST_ANSWER_S, GPUMeter
from hostd.runtime.host_access import offered
from hostd.runtime.host_share import outside_bytes
from hostd.runtime.load import Loads
from hostd.runtime.meter import Meter
from hostd.runtime.network import open_addresses
from hostd.runtime.network.site_network import proxy_environment
from hostd.runtime.saving.pending import PendingSaves
from hostd.runtime.volumes.committing_volume import VolumeParts
from hostd.runtime.volumes.live.keeper import LiveKeeper
from hostd.runtime.volumes.live.mounts import LiveMounts
from hostd.runtime.volumes.live.nfs_support import why_no_nfs
from hostd.runtime.volumes.live.parts import LiveParts
from hostd.runtime.volumes.live.requests import LiveRequests
from hostd.runtime.volumes.locks import lab_locks
from hostd.runtime.volumes.locks.host_locks import HostLocks
from hostd.runtime.volumes.token_files import TokenFiles
from hostd.runtime.volumes.volumes import VolumeWriter
from hostd.runtime.volumes.writers.commit_waits import CommitWaits
from hostd.runtime.volumes.writers.host_commits import HostCommits
from hostd.runtime.volumes.writers.lab_commits import LabCommits, ask_leader
from hostd.sandbox.proxy_relay import ProxyRelay


def make_runtime(state: State) -> Runtime:
    """Create the container runtime of this host. The caller starts it."""
    runtime = Runtime(
        config=state.config.runtime,
        run_dir=state.run,
        clock=state.clock,
        proxies=proxy_environment(state.config, os.environ),
    )
    runtime.site.read_packages = partial(read_package_settings, state.config)
    runtime.site.is_guest = state.lab is not None
    if state.settings.follows(open_addresses.SETTING):
        runtime.site.read_setting = partial(state.settings.present_value, open_addresses.SETTING)
    runtime.network.restored = partial(_note_restored, state)
    runtime.network.gateway_port = MIRROR_PORT if state.config.cache.models else None
    return runtime


def _make_proxy_relay(state: State, runtime: Runtime) -> ProxyRelay:
    """Create the relay of sandboxes, and tell the runtime which hosts they must not reach."""
    runtime.site.read_hosts = partial(_addresses_of_lab, state)
    relay = ProxyRelay(runtime, partial(trusted_certificates, state.config.build, os.environ))
    state.stack.callback(relay.close)
    relay.listen()
    return relay


def _addresses_of_lab(state: State) -> frozenset[str]:
    """Return the names or addresses of the lab's own hosts, apart from this one."""
    others = (row for row in state.cluster.hosts.values() if row.id != state.host_id)
    return frozenset(
        parse_address(row.address)[0] for row in others if row.address and not is_guest(row.id)
    )


def _note_restored(state: State, what: str) -> None:
    """Show among the events that a part of the firewall was put back."""
    state.history.record_event(
        EventInfo(
            id=new_id("ev"),
            at_us=state.clock.wall_us(),
            actor=f"hostd ({socket.gethostname()})",
            action=f"Restore the containers' firewall: {what}",
            target=state.host_id,
            outcome="done",
            request="",
        )
    )


class Host:
    """The parts that give a container its share of this host, whatever kind of work it runs."""

    def __init__(self, state: State, content: Content, runtime: Runtime) -> None:
        self._state = state
        self._content = content
        self.runtime = runtime
        self.machine_end = MachineEnd()
        self.loop_pauses = LoopPauses()
        self.health = HostHealth(state.config, state.store, state.clock, content.cas.disks)

    async def start(
        self, mounts: Mapping[str, KeptMounts], live: Collection[str], held_gpus: Sequence[str]
    ) -> None:
        """Create the parts, and adopt the mounts and GPUs of the containers in ``live``."""
        state, content, runtime = self._state, self._content, self.runtime
        config, clock = state.config, state.clock
        self.live_requests = LiveRequests(state.store, state.cluster)
        is_in_lab = state.lab is None
        self.volumes = VolumeWriter(
            store=state.store,
            images=content.images,
            fs=content.fs,
            clock=clock,
            secure=content.secure,
            live=self.live_requests if is_in_lab else None,
        )
        self.pending = PendingSaves(state.store, state.host_id, state.host_name, state.data)
        for commit in deferred_commits(state.data / "deferred-commits", self.volumes):
            self.pending.add(commit)
        self.live_parts = LiveParts(
            pending=self.pending,
            store=state.store,
            cluster=state.cluster,
            fs=content.fs,
            images=content.images,
            writer=self.volumes,
            requests=self.live_requests,
            secure=content.secure,
            locate=content.copies.locate,
            has_checkpoint=has_checkpoint,
            data_dir=state.data,
            run_dir=state.run,
        )
        self.live_mounts = LiveMounts(self.live_parts)
        buckets = BucketMounts(state.run)
        kept = [Path(path) for each in mounts.values() for path in each.buckets]
        await asyncio.to_thread(buckets.start, kept)
        state.stack.push_async_callback(buckets.close)
        job_files = JobFiles(state.store, content.images, content.fs, self.live_requests)
        self.attachments = Attachments(
            store=state.store,
            sealer=state.sealer,
            volumes=VolumeParts(
                fs=content.fs,
                images=content.images,
                writer=self.volumes,
                clock=clock,
                pending=self.pending,
            ),
            live=self.live_mounts if is_in_lab else None,
            runtime=runtime,
            host_directories=state.config.runtime.host_directories,
            run_dir=state.run,
            buckets=buckets,
            jobs_directory=partial(JobsDirectory, job_files),
            tokens=TokenFiles(state.issuer, state.run),
            ask_leader=state.lab.variables if state.lab is not None else None,
        )
        self._wire_locks()
        await self.attachments.adopt(mounts, live)
        self.health.has_directory_users = self.attachments.has_directory_users
        self.gpus = await asyncio.to_thread(
            HostGPUs, Path("/"), ids_file=state.data / "gpu-ids.json", held=held_gpus
        )
        state.stack.callback(self.gpus.watch())
        self.gpu_meter = GPUMeter(self.gpus.devices, address_of=self.gpus.address_of)
        state.stack.callback(self.gpu_meter.close)
        await asyncio.to_thread(self.gpu_meter.has_tried.wait, FIRST_ANSWER_S)
        self.meter = Meter(state.store, clock, lambda: self.gpu_meter.latest)
        self.loads = Loads(
            self.runtime.container, self.meter, lambda: content.fetcher.reader_count > 0
        )
        self.allocations = Allocations(
            fs=content.fs,
            runtime=runtime,
            gpus=self.gpus,
            attachments=self.attachments,
            meter=self.meter,
            unclosed=self.live_mounts.allocations,
        )
        self._wire_commit_waits()
        self.allocations.caches = self.caches = Caches(
            config.cache,
            state.data / "caches",
            host_id=state.host_id,
            allocations=self.allocations,
            store=state.store,
            images=content.images,
            fetcher=content.fetcher,
            certificates=partial(trusted_certificates, config.build, os.environ),
            web_socket=config.web_socket if config.web.listen else None,
            carrier=state.carrier,
        )
        state.stack.callback(self.caches.close)
        await self.caches.start()
        self.proxy_relay = _make_proxy_relay(state, self.allocations.runtime)
        ignored = state.config.runtime.gpu_ignored_programs.replace(",", " ").split()
        by_hand = HandUses(clock, config.runtime.gpu_pause_s, state.store.unix_accounts.owner_of)
        self.meter.hand_uses = lambda: self.gpus.by_hand if is_in_lab else ()
        self.gpu_guard = GPUGuard(
            self.allocations, self.gpu_meter, by_hand, state.data / "gpu-failures.json", ignored
        )
        self.disk_guard = DiskGuard(
            self.allocations, state.data, content.cas.reserve_bytes, state.logs.kept_bytes_of
        )
        reserve_bytes = content.cas.reserve_bytes
        headroom_bytes = headroom_of(shutil.disk_usage(state.data).total, reserve_bytes)
        state.logs.keep_free_bytes = reserve_bytes + headroom_bytes
        self.pending.check_disk = self.disk_guard.look
        self.live_keeper = LiveKeeper(self.live_parts, self.disk_guard.homes)
        state.stack.push_async_callback(self.live_keeper.close)
        state.stack.push_async_callback(self.live_mounts.close)
        await self._make_reporter()

    def _wire_locks(self) -> None:
        """Let the locks of containers on versioned volumes exclude those of all other hosts."""
        state = self._state
        self.lab_locks = lab_locks.LabLocks(
            state.store,
            state.cluster,
            ask_here=lambda question: self.locks.answer(question),
            silent_s=lambda host_id: self.commits.silent_s(host_id),
        )
        lab = state.lab
        obtain = self.lab_locks.obtain if lab is None else partial(lab_locks.ask_leader, lab)
        self.locks: HostLocks = HostLocks(state.store, self.runtime.lock_trap, self.pending, obtain)
        self.attachments.locks = self.locks

    def _wire_commit_waits(self) -> None:
        """Let containers wait for the last commits of ended work, wherever that has run."""
        state = self._state
        here = HostCommits(self.allocations, self.attachments, self.pending, state.host_name)
        self.commits = LabCommits(state.store, state.cluster, here)
        ask_lab = self.commits.outstanding
        if state.lab is not None:
            ask_lab = partial(ask_leader, state.lab, here)
        self.commit_waits = self.attachments.waits = CommitWaits(
            state.store, ask_lab, lambda: state.config.limits.read_wait_s
        )

    async def _make_reporter(self) -> None:
        state, content, config = self._state, self._content, self._state.config
        nfs = [] if await asyncio.to_thread(why_no_nfs, state.data) else [NFS]
        self.reporter = Reporter(
            state.data,
            self.gpus.offered,
            lambda: self.gpu_meter.latest,
            content.fs.mounted_images,
            self.allocations.held,
            config.limits,
        )
        self.reporter.offers = lambda: offered(config.runtime) + nfs
        self.reporter.gpu_outages = lambda: self.gpus.outages
        self.reporter.loop_paused_s = lambda: self.loop_pauses.total_s
        self.reporter.longest_loop_pause_s = self.loop_pauses.longest_recent_s
        self.reporter.history_version = state.history.version
        self.reporter.conditions = self.health.conditions
        self.reporter.bucket_problem = content.bucket_problem
        self.reporter.gpu_hand_uses = lambda: self.gpus.by_hand
        self.reporter.desktop_cpu = config.runtime.desktop_cpu
        self.reporter.desktop_memory_mib = config.runtime.desktop_memory_mib
        self.reporter.outside_memory_bytes = lambda: outside_bytes(self._containers_bytes())
        self.reporter.gpu_holds = self.gpu_guard.holds
        self.reporter.idle_jobs = self.meter.idle_jobs
        self.reporter.job_oom_kills = self.meter.oom_kills
        self.reporter.disk_reserve_bytes = content.cas.reserve_bytes
        self.reporter.volume_waits = self.commit_waits.waits.copy
        self.reporter.homes = self.disk_guard.homes.sizes
        self.reporter.saving = lambda: len(self.allocations.saving) + self.pending.count()

    def _containers_bytes(self) -> int:
        on_gpus = sum(each.unified_bytes for each in self.allocations.live.values())
        return self.runtime.held_bytes() + on_gpus

    def offer(self) -> None:
        """Let the leader ask this host about its resources."""
        config = self._state.config
        for register in (
            self.reporter.offer,
            self.meter.offer,
            self.loads.offer,
            self.commits.offer,
            self.locks.offer,
            self.live_keeper.offer,
            self.caches.offer,
            self.gpu_guard.offer,
            partial(offer_directories, config),
            partial(offer_slurm, config, self.allocations),
            partial(offer_volume_users, self.attachments),
        ):
            self._state.cluster.offer(register)
