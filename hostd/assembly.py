"""The parts of a host: made, started and wired in the order in which they need each other.

Nothing else knows all parts. What a lower part needs from a higher one is a ``Protocol`` that it
declares itself; here it gets the object.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import secrets
import shutil
import socket
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from hostd.agent.functions.credentials import ContainerCredentials
from hostd.agent.functions.custody import Custody
from hostd.agent.functions.launcher import Launcher
from hostd.agent.functions.remote_service import ContainerService
from hostd.agent.functions.remote_web import RemoteWeb
from hostd.agent.functions.survivors import read_survivors
from hostd.agent.shells import Shells
from hostd.api.routes.sandbox_network import open_gate
from hostd.backup.restoring import apply_restore, finish_restore
from hostd.build import Builder
from hostd.clock import Clock
from hostd.cloud.bootstrap.instance import MachineEnd, offer_instance
from hostd.cloud.buckets.bucket_mounts import BucketMounts
from hostd.config import Config
from hostd.control.access.guest_grants import GuestGrants
from hostd.control.access.guest_requests import offer_requests
from hostd.control.hosts.host_directories import offer_directories
from hostd.control.hosts.policy import begin_policy
from hostd.control.objects.volume_users import offer_volume_users
from hostd.control.services import Services
from hostd.control.storage.holdings import AppRoots, StateRoots, StoredTraces
from hostd.control.usage.metrics import Metrics
from hostd.control.work.placer import Placer
from hostd.control.work.slurm_hosts import offer_slurm
from hostd.errors import ConflictError
from hostd.fs import CAS, BlobSource, DirectorySource, Fetcher, FileSystem, ImageStore, StoreKeeper
from hostd.functions import Scheduler
from hostd.functions.attempt_log import AttemptLog
from hostd.functions.claims import Claims
from hostd.functions.cluster_launcher import ClusterLauncher
from hostd.functions.durable import DurableCalls
from hostd.functions.schedules import Schedules
from hostd.ids import Digest, HostId, ImageId, is_guest, new_id
from hostd.jobs.agent import JobAgent
from hostd.jobs.attempt import HostParts
from hostd.jobs.controller import JobController
from hostd.jobs.kept import find_attempts
from hostd.jobs.log_copies import LogCopies
from hostd.jobs.reports import Reports
from hostd.jobs.saved_logs import LogSaver
from hostd.jobs.wakeups import Wakeups
from hostd.log import get_logger
from hostd.model import EventInfo
from hostd.model.allocations import HeldAllocation
from hostd.peer import Cluster, Peers, Upgrades, apply_leaving, apply_pending
from hostd.peer.certificates import DomainCertificates
from hostd.peer.copies import Copies
from hostd.peer.exchange import BlobServer, sources_of
from hostd.peer.first_reads import LabTraces, offer_traces
from hostd.peer.guest_store import GuestStore, Lab, LabIssuer
from hostd.peer.joining import PKI
from hostd.peer.people import PeopleTLS
from hostd.peer.reports import Reporter
from hostd.peer.site import Sites, join_site
from hostd.peer.trust import Trust, write_secret
from hostd.runtime import Runtime
from hostd.runtime.allocation import Allocations
from hostd.runtime.attachments import Attachments, read_mounts
from hostd.runtime.disk_guard import DiskGuard, reserve_of
from hostd.runtime.gpu.gpu_guard import GPUGuard
from hostd.runtime.gpu.gpus import HostGPUs
from hostd.runtime.gpu.nvml import FIRST_ANSWER_S, GPUMeter
from hostd.runtime.host_access import offered
from hostd.runtime.logs.logstore import TOTAL_BYTES_MAX, LogStore
from hostd.runtime.meter import Meter
from hostd.runtime.network.site_network import proxy_environment
from hostd.runtime.network.tunnels import Tunnels
from hostd.runtime.patience import Patience
from hostd.runtime.volumes.attached_volume import VolumeParts
from hostd.runtime.volumes.deferred_commits import DeferredCommits
from hostd.runtime.volumes.token_files import TokenFiles
from hostd.runtime.volumes.volumes import VolumeWriter
from hostd.sandbox import Sandboxes
from hostd.sandbox.snapshots import Snapshots
from hostd.sandbox.survivors import find_sandboxes
from hostd.scheduler.loop import Allocator
from hostd.scheduler.monitor import HostMonitor
from hostd.store import History, Sealer, Store, recovery
from hostd.store.etcd import EtcdStore
from hostd.store.identity import Issuer

if TYPE_CHECKING:
    from hostd.cloud.buckets.blob_bucket import BlobBucket

log = get_logger(__name__)


# --- directories and identity ---------------------------------------------------------------------


def lock_directory(path: Path) -> int:
    """Take the directory for this process; the lock ends with the process.

    Raises:
        ConflictError: another daemon has it.
    """
    path.mkdir(parents=True, exist_ok=True, mode=0o700)
    descriptor = os.open(path / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(descriptor)
        raise ConflictError(
            f"{path} is in use by another hostd", hint="hostd status shows the running daemon"
        ) from None
    return descriptor


def kept_secret(path: Path, make: Callable[[], str]) -> str:
    """The text in a file that only root reads; made on first use, and never half."""
    text = path.read_text().strip() if path.exists() else ""
    if not text:
        text = make()
        write_secret(path, text + "\n")
    return text


def blob_sources(config: Config) -> list[BlobSource]:
    """Where missing blobs are asked for."""
    if not config.fs.source_dir:
        return []
    return [DirectorySource(Path(config.fs.source_dir))]


def join_blobs(
    config: Config, fetcher: Fetcher, server: BlobServer, bucket: Sequence[BlobSource], peers: Peers
) -> None:
    """Let hosts have each other's blobs; the bucket is asked last."""
    server.offer(peers)
    fetcher.sources = [*blob_sources(config), *sources_of(peers), *bucket]


def open_bucket(config: Config, cas: CAS, images: ImageStore) -> BlobBucket | None:
    """The bucket that holds all content too, if there is one."""
    if not config.peer.bucket:
        return None
    # boto3 costs 40 MB and a quarter of a second: only who needs it loads it.
    from hostd.cloud.buckets.blob_bucket import BlobBucket, options_of  # noqa: PLC0415

    return BlobBucket(
        options_of(config.peer.bucket, config.peer.bucket_endpoint, os.environ), cas, images
    )


# --- the parts ------------------------------------------------------------------------------------


class Assembly:
    """Builds the services of one daemon, step by step; ``stack`` undoes it in reverse order."""

    def __init__(
        self,
        config: Config,
        clock: Clock,
        stack: AsyncExitStack,
        restart: Callable[[], None],
        begin_anew: Callable[[], None],
    ) -> None:
        """``restart`` ends everything first; ``begin_anew`` lets containers go on."""
        self.config = config
        self.clock = clock
        self.stack = stack
        self.restart = restart
        self.begin_anew = begin_anew
        self.started_at_us = clock.wall_us()
        self.data, self.run = config.data_dir, config.run_dir
        self.machine_end = MachineEnd()

    async def build(self) -> Services:
        """Make and start everything.

        Raises:
            ConflictError: another daemon has one of the directories.
        """
        for path in (self.data, self.run):
            self.stack.callback(os.close, lock_directory(path))
        await self._open_state()
        await self._start_files()
        self._join_hosts()
        await self._prepare_containers()
        self._report()
        self._schedule()
        self._prepare_job_agent()
        self._prepare_images()
        self._offer()
        services = self.services = self._services()
        self.gpu_guard.look()  # Only now has the table all that an earlier daemon left.
        self.monitor.refresh_here()
        self.keeper.clock_ahead_us = self.cluster.agreed_clock.machine_ahead_us
        if self.lab is None:
            self.cluster.offer(partial(offer_requests, services))
        return services

    async def _open_state(self) -> None:
        data, clock = self.data, self.clock
        apply_restore(data)
        if apply_leaving(data):
            log.info("this host left its cluster")
        if (joined := apply_pending(data)) is not None:
            log.info("joined", cluster=joined.reply.cluster_id, host=joined.reply.host_id)
        self.host_id = HostId(kept_secret(data / "host-id", lambda: new_id("ho")))
        if (restored := recovery.restore_staged(data / "state.db")) is not None:
            log.info("state comes from a backup", log_index=restored.applied)
        # A host that has joined a cluster waits with an empty state until the leader sends it.
        joins = (data / "hosts.json").exists()
        self.lab = Lab() if is_guest(self.host_id) else None
        self.store = await self._open_store(joins=joins)
        self.stack.push_async_callback(self.store.close)
        if not joins:
            await begin_policy(self.store, clock)
            await finish_restore(self.store, data, self.host_id, clock)
        self.cluster = Cluster(
            config=self.config, store=self.store, host_id=self.host_id, clock=clock
        )
        self.stack.push_async_callback(self.cluster.close)
        # What follows takes seconds on a busy machine, and the others may need this host's vote.
        self.cluster.begin()
        self.job_wakeups = Wakeups(self.cluster, self.store)
        self.history = History(data / "history.db", clock=clock)
        self.stack.callback(self.history.close)
        self.logs = LogStore(
            data / "logs",
            bytes_max=self.config.runtime.log_bytes_max,
            total_bytes_max=min(TOTAL_BYTES_MAX, shutil.disk_usage(data).total // 10),
            clock=self.clock,
            spares_found=self.lab is None,
        )
        self.stack.callback(self.logs.close)
        self.sealer = Sealer(self._shared_key("secret-key", lambda: secrets.token_hex(32)))
        self.issuer = Issuer(self.config.api.oidc_issuer, sealer=self.sealer, clock=clock)
        if self.lab is not None:
            assert isinstance(self.store, GuestStore)
            self.lab.cluster = self.cluster
            self.store.follow(self.lab)
            self.issuer = LabIssuer(self.lab, sealer=self.sealer, clock=clock)

    async def _open_store(self, *, joins: bool) -> Store:
        path, clock = self.data / "state.db", self.clock
        if self.lab is not None:
            return await GuestStore.open(path, clock=clock, joins=joins)
        if self.config.store.engine == "etcd":
            return await EtcdStore.open_on(self.config.store, path, clock=clock, joins=joins)
        return await Store.open(path, clock=clock, joins=joins)

    def _shared_key(self, name: str, make: Callable[[], str]) -> str:
        """One that all hosts of the lab have. A guest's opens nothing, and is not kept."""
        return kept_secret(self.data / name, make) if self.lab is None else make()

    async def _start_files(self) -> None:
        """Containers of an earlier daemon go on if they can; the others go first: they hold its
        mounts."""
        config, data = self.config, self.data
        self.cas = CAS(data / "cas")
        self.cas.reserve_bytes = reserve_of(data, config.runtime.disk_reserve_mib)
        self.images = ImageStore(self.cas, data / "images")
        self.runtime = Runtime(
            config=config.runtime,
            run_dir=self.run,
            clock=self.clock,
            proxies=proxy_environment(config, os.environ),
        )
        self.runtime.network.restored = self._note_restored
        found = await asyncio.to_thread(read_survivors, self.run, self.host_id)
        self.mounts = await asyncio.to_thread(read_mounts, self.run)
        sandboxes = await asyncio.to_thread(find_sandboxes, self.runtime, self.host_id)
        self.kept_attempts = await asyncio.to_thread(find_attempts, self.run, self.runtime.shim)
        containers = [each.container for each in found] + [each.container for each in sandboxes]
        containers += {each.template.id: each.template for each in found if each.template}.values()
        of_jobs = [each.container for each in self.kept_attempts]
        live = await self.runtime.start(containers + of_jobs)
        # What a job has written is saved also when its container is gone.
        self.live = live = live.union(each.id for each in of_jobs)
        self.sandboxes = [each for each in sandboxes if each.container.id in live]
        self.survivors = [each for each in found if each.id in live]
        self.stack.push_async_callback(self.runtime.close)
        self.bucket = None if is_guest(self.host_id) else open_bucket(config, self.cas, self.images)
        if self.bucket is not None:
            self.stack.callback(self.bucket.close)
        sources = [*blob_sources(config), *self._buckets()]
        self.fetcher = Fetcher(self.cas, sources, config.fs.fetch_timeout_s)
        # Containers that outlived the last daemon ask before ``join_blobs`` has run.
        self.fetcher.expects_sources = Trust.exists(data / PKI)
        self.traces = (
            LabTraces() if is_guest(self.host_id) else StoredTraces(self.store, self.clock)
        )
        self.fs = FileSystem(
            cas=self.cas,
            images=self.images,
            data_dir=data,
            run_dir=self.run,
            mode=config.fs.mode,
            fetcher=self.fetcher,
            traces=self.traces,
            may_hide=config.fs.fuse_bypass,
        )
        await self.fs.start(
            keep=live.union(
                *(each.roots for each in self.mounts.values()),
                *(each.places.images.values() for each in self.sandboxes),
            ),
            spare=[Path(path) for each in self.mounts.values() for path in each.directories],
        )
        self.stack.push_async_callback(self.fs.close)

    def _note_restored(self, what: str) -> None:
        """Show among the events that a part of the firewall was put back."""
        self.history.record_event(
            EventInfo(
                id=new_id("ev"),
                at_us=self.clock.wall_us(),
                actor=f"hostd ({socket.gethostname()})",
                action=f"Restore the containers' firewall: {what}",
                target=self.host_id,
                outcome="done",
                request="",
            )
        )

    def _buckets(self) -> list[BlobSource]:
        return [] if self.bucket is None else [self.bucket]

    def _join_hosts(self) -> None:
        peer = self.config.peer
        self.copies = Copies(
            self.cluster,
            self.fs,
            self.cas,
            replicas=peer.replicas,
            vault=self.bucket,
            vault_counts=peer.bucket_counts,
        )
        self.sites = Sites(partial(self.store.hosts.all, removed=True))

    def _join_site(self, peers: Peers) -> None:
        """What a guest hears from the lab, or what the lab has for guests."""
        if isinstance(self.traces, LabTraces):
            self.traces.offer(peers)
            join_site(peers)
            offer_instance(self.clock, peers, self.machine_end)
        else:
            offer_traces(self.traces, self.fs, self.images, peers)
            self.sites.offer(peers)

    async def _secure(self, image: ImageId) -> None:
        """Return when enough hosts have an image."""
        if self.lab is not None:
            await self.lab.deliver(image)
        else:
            await self.copies.secure(images=[image])

    async def _prepare_containers(self) -> None:
        clock = self.clock
        key = "container-key" if self.lab is None else "own-container-key"
        self.credentials = ContainerCredentials(
            kept_secret(self.data / key, lambda: secrets.token_hex(32))
        )
        self.volumes = VolumeWriter(
            store=self.store, images=self.images, fs=self.fs, clock=clock, secure=self._secure
        )
        self.deferred = DeferredCommits(self.data / "deferred-commits", self.volumes)
        buckets = BucketMounts(self.run)
        kept = [Path(path) for each in self.mounts.values() for path in each.buckets]
        await asyncio.to_thread(buckets.start, kept)
        self.stack.push_async_callback(buckets.close)
        self.attachments = Attachments(
            store=self.store,
            sealer=self.sealer,
            volumes=VolumeParts(
                fs=self.fs,
                cas=self.cas,
                writer=self.volumes,
                clock=clock,
                deferred=self.deferred,
                data_dir=self.data,
            ),
            runtime=self.runtime,
            host_directories=self.config.runtime.host_directories,
            run_dir=self.run,
            buckets=buckets,
            tokens=TokenFiles(self.issuer, self.run),
            ask_leader=self.lab.variables if self.lab is not None else None,
        )
        await self.attachments.adopt(self.mounts, self.live)
        held = [gpu for each in self.survivors for gpu in each.gpus]
        held += [gpu for each in self.sandboxes for gpu in each.gpus]
        held += [gpu for each in self.kept_attempts for gpu in each.held.gpus]
        self.gpus = await asyncio.to_thread(
            HostGPUs, Path("/"), ids_file=self.data / "gpu-ids.json", held=held
        )
        self.stack.callback(self.gpus.watch())
        self.gpu_meter = GPUMeter(self.gpus.devices, address_of=self.gpus.address_of)
        self.stack.callback(self.gpu_meter.close)
        await asyncio.to_thread(self.gpu_meter.has_tried.wait, FIRST_ANSWER_S)
        self.meter = Meter(self.store, clock, lambda: self.gpu_meter.latest)
        self.allocations = Allocations(
            fs=self.fs,
            runtime=self.runtime,
            gpus=self.gpus,
            attachments=self.attachments,
            meter=self.meter,
        )
        ignored = self.config.runtime.gpu_ignored_programs.replace(",", " ").split()
        self.gpu_guard = GPUGuard(
            self.allocations, self.gpu_meter, self.data / "gpu-failures.json", ignored
        )
        self.disk_guard = DiskGuard(
            self.allocations, self.data, self.cas.reserve_bytes, self.logs.size_of
        )
        self.launcher = Launcher(
            allocations=self.allocations,
            images=self.images,
            cas=self.cas,
            run_dir=self.run,
            clock=clock,
            config=self.config,
            credentials=self.credentials,
            survivors=self.survivors,
        )
        self.launcher.libs_in_use = [each.lib for each in self.kept_attempts]

    def _report(self) -> None:
        """What this host tells the leader of itself."""
        config = self.config
        self.reporter = Reporter(
            self.data,
            self.gpus.offered,
            lambda: self.gpu_meter.latest,
            self.fs.mounted_images,
            self.allocations.held,
            config.limits,
        )
        self.reporter.offers = lambda: offered(config.runtime)
        self.reporter.gpu_outages = lambda: self.gpus.outages
        self.reporter.gpu_holds = self.gpu_guard.holds
        self.reporter.saving = self.allocations.saving

    def _schedule(self) -> None:
        """What decides: on the leader for all hosts, elsewhere it waits."""
        config, clock = self.config, self.clock
        self.allocator = Allocator(clock, preempt_after_s=config.limits.preempt_after_s)
        self.allocator.is_upgraded = lambda: self.store.all_hosts_know(3)
        self.allocations.on_released = self._free_at_once
        self.placer = Placer(
            allocator=self.allocator,
            cluster=self.cluster,
            clock=clock,
            web_listen=config.web.listen,
        )
        self.shells = Shells(
            allocations=self.allocations, store=self.store, wait_lib=self.launcher.wait_lib
        )
        self.monitor = HostMonitor(
            self.allocator,
            self.cluster,
            clock,
            report_here=self.reporter.report,
            limits=config.limits,
        )
        self.cluster.hosts_changed = self.monitor.update
        self.custody = Custody(self.launcher, config.runtime, self.run, self.logs.last_at_us)
        self.container_service = ContainerService(self.custody, self.cluster)
        self.everywhere = ClusterLauncher(
            self.custody,
            self.cluster,
            refused=self.monitor.refused,
            logged_until=self.logs.last_at_us,
        )
        self.scheduler = Scheduler(
            launcher=self.everywhere,
            allocator=self.allocator,
            clock=clock,
            history=self.history,
            logs=self.logs,
        )
        self.durable = DurableCalls(
            scheduler=self.scheduler,
            store=self.store,
            blobs=self.copies,
            clock=clock,
            results_days=config.limits.results_days,
        )
        self.claims = Claims(
            self.everywhere, self.cluster, clock, claim_here=self.container_service.claim_here
        )
        self.guests = GuestGrants(self.store, self.allocator, clock)
        self.everywhere.on_guest = self.guests.give_function
        self.monitor.check_guest = self.guests.checked_report
        self.claims.check_guest = self.guests.checked_claim
        self.attempts = AttemptLog(
            scheduler=self.scheduler,
            launcher=self.everywhere,
            claims=self.claims,
            journal=self.durable.journal,
            store=self.store,
            cluster=self.cluster,
            clock=clock,
            patience=Patience.of(config.runtime),
        )
        self.jobs = JobController(
            store=self.store,
            allocator=self.allocator,
            cluster=self.cluster,
            wakeups=self.job_wakeups,
            clock=clock,
            patience_of=self.attempts.patience_of,
            refused=self.monitor.refused,
            kept_days=config.limits.job_days,
        )

    def _prepare_job_agent(self) -> None:
        wakeups = self.job_wakeups
        parts = HostParts(
            config=self.config,
            clock=self.clock,
            store=self.store,
            allocations=self.allocations,
            images=self.images,
            logs=self.logs,
            credentials=self.credentials,
            reports=Reports(
                self.store,
                self.clock,
                self.data / "job-ends",
                wakeups.wake_leader,
                self.deferred.awaits_leader,
            ),
            host_name=self._host_name,
            wait_lib=self.launcher.wait_lib,
            secure=self._secure,
            on_ended=self.allocator.release,
            log_saver=None if self.lab is not None else self._log_saver(),
        )
        self.job_agent = JobAgent(
            parts, self.host_id, wakeups, self.kept_attempts, self.machine_end.left_s
        )
        self.job_log_copies = LogCopies(self.cluster, self.store, self.logs)

    def _log_saver(self) -> LogSaver:
        def secure(blob: Digest) -> Awaitable[object]:
            return self.copies.secure(blobs=[blob])

        return LogSaver(self.logs, self.store, self.cas, self.clock, secure)

    def _host_name(self) -> str:
        row = self.cluster.hosts.get(self.host_id)
        return row.name if row is not None else socket.gethostname()

    def _free_at_once(self, ended: HeldAllocation) -> None:
        """Tell this host's ledger before the next report does; calls and jobs do it alone."""
        if ended.kind not in ("function", "job"):
            self.allocator.release(ended.id)

    def _prepare_images(self) -> None:
        """What makes them, and what removes those that nobody needs."""
        config, clock = self.config, self.clock
        self.builder = Builder(
            allocations=self.allocations,
            placer=self.placer,
            finished=self._secure,
            cas=self.cas,
            images=self.images,
            store=self.store,
            config=config.build,
            clock=clock,
            data_dir=self.data,
            run_dir=self.run,
        )
        self.keeper = StoreKeeper(
            self.images,
            self.fetcher,
            roots=[
                StateRoots(self.store, clock),
                AppRoots(self.scheduler),
                self.fs,
                self.job_agent,
                self.deferred,
            ],
            budget_bytes=config.fs.cas_bytes_max,
            deleted=self.fs.expect_deletions,
        )

    def _offer(self) -> None:
        """What other hosts may ask of this one."""
        self.stack.callback(self.container_service.close)
        self.upgrades = Upgrades(
            data_dir=self.data, fs=self.fs, cas=self.cas, begin_anew=self.begin_anew
        )
        blobs = BlobServer(self.cas, self.images, self.fetcher, self.keeper)
        for register in (
            partial(join_blobs, self.config, self.fetcher, blobs, self._buckets()),
            self.copies.offer,
            self._join_site,
            self.container_service.offer,
            self.claims.offer,
            RemoteWeb(self.launcher.web, self.cluster).offer,
            self.builder.dispatcher.offer,
            self.shells.offer,
            self.job_wakeups.offer,
            self.job_log_copies.offer,
            self.reporter.offer,
            self.meter.offer,
            self.gpu_guard.offer,
            self.monitor.offer,
            self.upgrades.offer,
            partial(offer_directories, self.config),
            partial(offer_slurm, self.config, self.allocations),
            partial(offer_volume_users, self.attachments),
        ):
            self.cluster.offer(register)

    def _make_sandboxes(self, tls: PeopleTLS) -> tuple[Sandboxes, Tunnels]:
        listen = self.config.web.listen.rpartition(":")[0] or "127.0.0.1"
        tunnels = Tunnels(listen, tls, shim=self.runtime.shim)
        snapshots = Snapshots(
            attachments=self.attachments,
            builder=self.builder,
            images=self.images,
            cas=self.cas,
            fs=self.fs,
            store=self.store,
            clock=self.clock,
            host_id=self.host_id,
            secure=self._secure,
        )
        sandboxes = Sandboxes(
            allocations=self.allocations,
            manifests=self.images,
            snapshots=snapshots,
            issuer=self.issuer,
            store=self.store,
            host_id=self.host_id,
            clock=self.clock,
            tunnels=tunnels,
            survivors=self.sandboxes,
            open_gate=partial(open_gate, lambda: self.services),
        )
        return sandboxes, tunnels

    def _services(self) -> Services:
        tls = PeopleTLS(self.config, self.cluster, self.clock)
        sandboxes, tunnels = self._make_sandboxes(tls)
        metrics = Metrics(
            clock=self.clock,
            ledger=self.allocator.ledger,
            scheduler=self.scheduler,
            monitor=self.monitor,
            reporter=self.reporter,
            host_id=self.host_id,
            path=self.data / "charts",
        )
        self.builder.on_ended = self.history.record_build
        return Services(
            config=self.config,
            clock=self.clock,
            host_id=self.host_id,
            started_at_us=self.started_at_us,
            token=self._shared_key("api-token", lambda: f"hd_{secrets.token_hex(20)}"),
            credentials=self.credentials,
            store=self.store,
            sealer=self.sealer,
            issuer=self.issuer,
            volumes=self.volumes,
            attachments=self.attachments,
            history=self.history,
            cas=self.cas,
            images=self.images,
            fs=self.fs,
            fetcher=self.fetcher,
            keeper=self.keeper,
            runtime=self.runtime,
            launcher=self.launcher,
            builder=self.builder,
            scheduler=self.scheduler,
            durable=self.durable,
            attempts=self.attempts,
            custody=self.custody,
            container_service=self.container_service,
            jobs=self.jobs,
            job_wakeups=self.job_wakeups,
            job_agent=self.job_agent,
            job_log_copies=self.job_log_copies,
            placer=self.placer,
            shells=self.shells,
            sandboxes=sandboxes,
            schedules=Schedules(store=self.store, durable=self.durable, clock=self.clock),
            tunnels=tunnels,
            logs=self.logs,
            cluster=self.cluster,
            guests=self.guests,
            lab=self.lab,
            everywhere=self.everywhere,
            allocator=self.allocator,
            monitor=self.monitor,
            reporter=self.reporter,
            copies=self.copies,
            sites=self.sites,
            tls=tls,
            certificates=DomainCertificates(
                self.config.web, store=self.store, sealer=self.sealer, clock=self.clock
            ),
            metrics=metrics,
            meter=self.meter,
            gpu_guard=self.gpu_guard,
            upgrades=self.upgrades,
            restart=self.restart,
        )
