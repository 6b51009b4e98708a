"""The wiring of every kind of work: functions, jobs, sandboxes, shells and build steps."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Mapping
from functools import partial
from pathlib import Path

import msgspec

from hostd.agent.agent import Agent
from hostd.agent.attempt import HostParts
from hostd.agent.functions.credentials import ContainerCredentials
from hostd.agent.functions.custody import Custody
from hostd.agent.functions.launcher import Launcher
from hostd.agent.functions.remote_service import ContainerService
from hostd.agent.functions.remote_web import RemoteWeb
from hostd.agent.functions.survivors import Survivor, with_inputs
from hostd.agent.functions.web_shortcut import Shortcuts
from hostd.agent.held_ends import HeldEnds
from hostd.agent.logs.access import LogAccess
from hostd.agent.logs.holder import CopyHolder
from hostd.agent.logs.sender import CopySender
from hostd.agent.reports import Reports
from hostd.agent.saved_logs import LogSaver
from hostd.agent.saved_state import SavedContainer, SavedStates, take_run_dir
from hostd.agent.shells import SavedShell, Shells
from hostd.agent.wakeups import Wakeups
from hostd.allocations.lost_hosts import HostStates
from hostd.allocations.single_attempts import SingleAttempts, read_order
from hostd.api.routes.sandbox_network import open_gate
from hostd.assembly.content import Content
from hostd.assembly.host import Host
from hostd.assembly.scheduling import Scheduling
from hostd.assembly.state import State
from hostd.build import Builder
from hostd.control.access.guest_consent import GuestConsent
from hostd.control.access.guest_grants import GuestGrants
from hostd.control.images.lab_images import ImageCopies
from hostd.control.storage.holdings import AppRoots
from hostd.control.work.placer import Placer
from hostd.control.work.step_places import StepPlaces
from hostd.fs import RootFS, mounting
from hostd.fs.garbage import GarbageRoots
from hostd.fs.mounts.copy_ups import CopyUps
from hostd.fs.rootfs import scratch_directories
from hostd.functions import Scheduler
from hostd.functions.attempt_log import AttemptRecords
from hostd.functions.claims import Claims
from hostd.functions.cluster_launcher import ClusterLauncher
from hostd.functions.durable import DurableCalls
from hostd.ids import Digest
from hostd.jobs.attempt import Jobs
from hostd.jobs.controller import JobController
from hostd.jobs.durable_exit import DurableExits
from hostd.jobs.exits import Exits
from hostd.jobs.gangs.requests import RankRequests
from hostd.jobs.results.collector import HostResults
from hostd.jobs.saved_state import KeptAttempt
from hostd.jobs.saving import JobLayer, JobOrigin, SavingParts
from hostd.migrations.online import unrecorded_layers
from hostd.model.allocations import AllocationKind, HeldAllocation
from hostd.peer.directories import kept_secret
from hostd.runtime import Runtime
from hostd.runtime.attachments import read_mounts
from hostd.runtime.logs.backlog import Backlogs
from hostd.runtime.network.tunnels import Tunnels
from hostd.runtime.patience import Patience
from hostd.runtime.saving.recovery import Recovery, find_layers
from hostd.runtime.saving.sources.volume_layer import VolumeLayer, VolumeOrigin
from hostd.sandbox import Sandboxes
from hostd.sandbox.snapshots import Snapshots
from hostd.sandbox.start import SandboxParts
from hostd.sandbox.survivors import find_sandboxes
from hostd.workspace.borrower import make_shell
from hostd.workspace.homes import Homes
from hostd.workspace.last_save import WorkspaceFiles, WorkspaceOrigin
from hostd.workspace.workspace import SavedWorkspace, Workspace, Workspaces

SAVED_FORMATS: Mapping[AllocationKind, type[SavedContainer]] = {
    "function": Survivor,
    "job": KeptAttempt,
    "shell": SavedShell,
    "workspace": SavedWorkspace,
}
"""The kinds that save more than all containers do."""


class Survivors:
    """The containers that an earlier daemon left running, and the resources that they hold."""

    async def find(self, state: State, runtime: Runtime) -> None:
        """Start the runtime. It keeps the containers that can go on, and removes the others."""
        await asyncio.to_thread(take_run_dir, state.run, state.host_id)
        self.mounts = await asyncio.to_thread(read_mounts, state.run)
        self.saved = SavedStates(state.run, runtime.shim)
        saved = await asyncio.to_thread(self.saved.find, SAVED_FORMATS)
        attempts = [each for each in saved if not isinstance(each, Survivor)]
        functions = [each for each in saved if isinstance(each, Survivor)]
        found = await asyncio.to_thread(with_inputs, state.run, functions)
        self.sandboxes = find_sandboxes(self.saved, runtime, state.host_id)
        self.attempts = attempts
        self.saved.drop_unclaimed(frozenset(each.held.id for each in self.attempts))
        containers = [each.container for each in found] + [e.container for e in self.attempts]
        copies = (*found, *attempts)
        containers += {each.template.id: each.template for each in copies if each.template}.values()
        # What an attempt has written is saved also when its container is gone.
        self.live = live = (await runtime.start(containers)).union(e.held.id for e in self.attempts)
        self.functions = [each for each in found if each.id in live]
        self.ended_functions = [each for each in found if each.id not in live]
        for each in functions:
            if each.id not in live:
                self.saved.remove(each.id)
        state.stack.push_async_callback(runtime.close)
        mounted = {each.path.name for each in mounting.mounts_below(state.run.resolve() / "rootfs")}
        self.roots_in_use = self.mounted_images() & mounted
        self.layers = await find_layers(
            scratch_directories(state.data, state.run),
            state.data,
            self.roots_in_use,
            partial(unrecorded_layers.inspect_layer, state.store, state.host_id),
        )

    def mounted_images(self) -> set[str]:
        """Return the keys of the image mounts that must stay."""
        return set(self.live).union(
            *(each.roots for each in self.mounts.values()),
            *(each.roots for each in self.attempts),
        )

    def mounted_directories(self) -> list[Path]:
        """Return the directories that are attached to containers, and must stay mounted."""
        return [Path(path) for each in self.mounts.values() for path in each.directories]

    def gpus(self) -> list[str]:
        """Return the GPUs that these containers hold."""
        held = [gpu for each in self.functions for gpu in each.gpus]
        return held + [gpu for each in self.attempts for gpu in each.held.gpus]


class Work:
    """The parts that run work: those that decide on the leader, and those that act on each host."""

    def __init__(
        self,
        state: State,
        content: Content,
        host: Host,
        scheduling: Scheduling,
        survivors: Survivors,
    ) -> None:
        self._state = state
        self._content = content
        self._host = host
        self._scheduling = scheduling
        self._survivors = survivors
        host.allocations.on_released = self._free_at_once
        self._wire_functions()
        self._wire_builds()
        self._wire_controllers()
        self._wire_logs()
        self._wire_agent()

    def offer(self) -> None:
        """Let other hosts start and reach work on this one."""
        cluster = self._state.cluster
        self._state.stack.callback(self.container_service.close)
        shortcuts = Shortcuts(cluster, self._state.carrier)
        self._state.stack.push_async_callback(shortcuts.close)
        for register in (
            self.container_service.offer,
            self.claims.offer,
            self.step_places.offer,
            RemoteWeb(self.launcher.web, cluster, shortcuts).offer,
            self.job_wakeups.offer,
            self._log_holder.offer,
            self.log_access.offer,
            self.job_results.offer,
            self._rank_requests.offer,
        ):
            cluster.offer(register)

    def roots(self) -> list[GarbageRoots]:
        """Return the parts that know which content the running work needs."""
        return [AppRoots(self.dispatcher), self.agent, self.homes]

    def _wire_functions(self) -> None:
        """Create the parts that run function containers and dispatch calls to them."""
        state, content, host, scheduling = self._state, self._content, self._host, self._scheduling
        config, clock = state.config, state.clock
        key = "container-key" if state.lab is None else "own-container-key"
        self.credentials = ContainerCredentials(
            kept_secret(state.data / key, lambda: secrets.token_hex(32))
        )
        self.launcher = Launcher(
            allocations=host.allocations,
            images=content.images,
            cas=content.cas,
            run_dir=state.run,
            clock=clock,
            config=state.config,
            credentials=self.credentials,
            survivors=self._survivors.functions,
        )
        self.launcher.libs_in_use = [each.lib for each in self._survivors.attempts if each.lib]
        self.launcher.templates.expect(self._survivors.attempts)
        self.custody = Custody(
            self.launcher, config.runtime, state.run, state.logs, self._survivors.ended_functions
        )
        self.custody.resumes_generators = self._may_resume_generators
        self.container_service = ContainerService(self.custody, state.cluster)
        self.everywhere = ClusterLauncher(
            self.custody,
            state.cluster,
            refused=scheduling.monitor.refused,
            logs=state.logs,
        )
        self.dispatcher = Scheduler(
            launcher=self.everywhere,
            allocator=scheduling.allocator,
            clock=clock,
            history=state.history,
            logs=state.logs,
            newest_version=state.store.newest_version,
        )
        self.durable = DurableCalls(
            scheduler=self.dispatcher,
            store=state.store,
            blobs=content.copies,
            clock=clock,
            results_days=partial(state.settings.retention_days, "limits.results_days"),
        )
        self.claims = Claims(
            self.everywhere, state.cluster, clock, claim_here=self.container_service.claim_here
        )
        self.guests = GuestGrants(state.store, scheduling.allocator, clock)
        self.guest_consent = GuestConsent(
            state.store, scheduling.allocator, content.fs, content.images
        )
        scheduling.allocator.private_fit.on_unread = self.guest_consent.wake
        self.everywhere.on_guest = self.guests.give_function
        scheduling.monitor.check_guest = self.guests.checked_report
        self.claims.check_guest = self.guests.checked_claim
        self.attempts = AttemptRecords(
            scheduler=self.dispatcher,
            launcher=self.everywhere,
            claims=self.claims,
            journal=self.durable.journal,
            store=state.store,
            cluster=state.cluster,
            clock=clock,
            patience=Patience.of(config.runtime),
        )

    def _may_resume_generators(self) -> bool:
        cluster = self._state.cluster
        return not (cluster.is_guest or cluster.is_alone)

    def _wire_controllers(self) -> None:
        """Create the leader's side of lasting work."""
        state, scheduling = self._state, self._scheduling
        self.job_wakeups = Wakeups(state.cluster, state.store)
        hosts = HostStates(state.cluster, state.clock, self.attempts.patience_of)
        self.jobs = JobController(
            store=state.store,
            allocator=scheduling.allocator,
            wakeups=self.job_wakeups,
            clock=state.clock,
            host=hosts.of,
            refused=scheduling.monitor.refused,
            kept_days=partial(state.settings.retention_days, "limits.job_days"),
        )
        scheduling.monitor.on_exited = self.jobs.note_exited
        self.single_attempts = SingleAttempts(
            store=state.store,
            sealer=state.sealer,
            clock=state.clock,
            wakeups=self.job_wakeups,
            host=hosts.of,
        )

    def _wire_logs(self) -> None:
        """Create the parts that copy and read the logs of attempts between hosts."""
        state, reporter = self._state, self._host.reporter
        self._log_holder = CopyHolder(
            state.data,
            state.store,
            bytes_max=state.config.runtime.log_bytes_max,
            keep_free_bytes=lambda: state.logs.keep_free_bytes,
        )
        state.stack.callback(self._log_holder.close)
        self._log_sender = CopySender(state.cluster, state.logs)
        self.log_access = LogAccess(state.cluster, state.logs, self._log_holder, self._log_sender)
        if state.lab is not None:  # An instance must not be terminated before the lab has its logs.
            saving_files = reporter.saving
            reporter.saving = lambda: saving_files() + self._log_sender.count_unfinished()

    def _wire_agent(self) -> None:
        """Create this host's agent, with one ``Kind`` for each kind of lasting work."""
        state, content, host, found = self._state, self._content, self._host, self._survivors
        parts = self.host_parts = self._host_parts()
        saving = SavingParts(
            store=state.store,
            fs=content.fs,
            images=content.images,
            secure=content.secure,
            reports=parts.reports,
        )
        self.job_results = HostResults(saving, state.logs, host.attachments, state.clock)
        host.reporter.job_progress = self.job_results.progress.copy
        scheduling = self._scheduling
        exits = Exits(parts.reports, scheduling.allocator.release, scheduling.monitor.notify_leader)
        host.reporter.exited = exits.listed
        host.reporter.unsent_bytes = exits.unsent_bytes
        copy_ups = CopyUps()
        state.stack.push_async_callback(copy_ups.close)
        self._durable_exits = DurableExits()
        self._rank_requests = RankRequests(state.cluster)
        jobs = Jobs(
            parts=parts,
            store=state.store,
            images=content.images,
            credentials=self.credentials,
            templates=self.launcher.templates,
            saving=saving,
            results=self.job_results,
            ranks=self._rank_requests,
            live=host.live_parts,
            exits=exits,
            copy_ups=copy_ups,
            durable_exits=self._durable_exits,
            machine_end=host.machine_end,
        )
        self.sandboxes = Sandboxes(
            parts,
            self._sandbox_parts(),
            manifests=content.images,
            store=state.store,
            host_id=state.host_id,
            kept=found.sandboxes,
        )
        self.homes = Homes(
            host.disk_guard.homes,
            make_room_for_start=host.disk_guard.make_room_for_workspace,
            store=state.store,
            fs=content.fs,
            images=content.images,
            host_name=parts.host_name,
            locate=content.copies.locate,
            secure=content.secure,
        )

        async def find_workspace(container_id: str) -> Workspace:
            return await self.agent.wait_for(container_id, Workspace)

        self.agent: Agent = Agent(
            parts,
            {
                "sandbox": self.sandboxes,
                "workspace": Workspaces(parts, self.homes, content.images, state.store),
                "shell": Shells(parts, partial(make_shell, find_workspace)),
                "job": jobs,
            },
            store=state.store,
            host_id=state.host_id,
            wakeups=self.job_wakeups,
            found=found.attempts,
            machine_left_s=host.machine_end.left_s,
        )
        self._recover_layers(saving)

    def _recover_layers(self, saving: SavingParts) -> None:
        """Have the layers saved that no container of this daemon will look after."""
        store, fs, images = saving.store, saving.fs, saving.images
        decode = msgspec.msgpack.decode

        def of_job(root: RootFS, record: bytes) -> JobLayer:
            self._durable_exits.find(root.upper)
            return JobLayer(saving, root, decode(record, type=JobOrigin))

        def of_volume(root: RootFS, record: bytes) -> VolumeLayer:
            origin = decode(record, type=VolumeOrigin)
            return VolumeLayer(fs, images, self._host.volumes, root, origin)

        def of_workspace(root: RootFS, record: bytes) -> WorkspaceFiles:
            origin = decode(record, type=WorkspaceOrigin)
            return WorkspaceFiles(store, fs, images, self.homes, root, origin)

        recovery = Recovery(
            fs, self._host.pending, {"job": of_job, "volume": of_volume, "workspace": of_workspace}
        )
        fs.on_unsaved = recovery.recover
        adopted = self._survivors.roots_in_use - saving.reports.ended
        for upper in self._survivors.layers:
            if upper.parent.name not in adopted:
                recovery.recover(upper)

    def _host_parts(self) -> HostParts:
        """Create what all attempts on this host share."""
        state, host, found = self._state, self._host, self._survivors
        return HostParts(
            config=state.config,
            clock=state.clock,
            allocations=host.allocations,
            logs=state.logs,
            log_sender=self._log_sender,
            backlogs=Backlogs(state.run / "attempt-backlog", [e.held.id for e in found.attempts]),
            saved=found.saved,
            reports=Reports(
                state.store,
                state.clock,
                state.data / "job-ends",
                self.job_wakeups.wake_leader,
                HeldEnds(state.store, state.clock, host.pending).released,
                host.attachments.versions_of,
            ),
            pending=host.pending,
            host_name=state.host_name,
            wait_lib=self.launcher.wait_lib,
            read_order=partial(read_order, state.store, state.sealer)
            if state.lab is None
            else state.lab.order,
            log_saver=None if state.lab is not None else self._log_saver(),
        )

    def _log_saver(self) -> LogSaver:
        """Create the part that saves the logs of ended attempts in the cluster."""
        state, content = self._state, self._content

        def secure(blob: Digest) -> Awaitable[object]:
            return content.copies.secure(blobs=[blob])

        return LogSaver(state.logs, state.store, content.cas, state.clock, secure, self._log_holder)

    def _wire_builds(self) -> None:
        """Create the placer and the builder, whose steps use the channel of containers."""
        state, content, host, scheduling = self._state, self._content, self._host, self._scheduling
        config, clock = state.config, state.clock
        self.placer = Placer(
            allocator=scheduling.allocator,
            cluster=state.cluster,
            clock=clock,
            web_listen=config.web.listen,
        )
        self.step_places = StepPlaces(state.cluster, state.lifecycle, self.placer)
        self.builder = Builder(
            allocations=host.allocations,
            placer=self.step_places,
            finished=content.secure,
            lab=ImageCopies(
                content.images,
                content.fs,
                content.copies,
                content.storage.holders,
                scheduling.allocator.ledger,
            ),
            cas=content.cas,
            images=content.images,
            store=state.store,
            config=config.build,
            clock=clock,
            data_dir=state.data,
            run_dir=state.run,
        )
        self.builder.executor.attachments.wait_lib = self.launcher.wait_lib
        architectures = self.builder.image_architectures
        architectures.on_read = scheduling.allocator.set_architecture
        scheduling.allocator.architecture_fit.on_unread = architectures.ask
        self.builder.on_ended = state.history.record_build
        self.container_service.run_step = self.builder.dispatcher.run_for_leader

    def _sandbox_parts(self) -> SandboxParts:
        """Create the tunnels of this host, and what else only sandboxes need."""
        state, content, host = self._state, self._content, self._host
        listen = state.config.web.listen.rpartition(":")[0] or "127.0.0.1"
        self.tunnels = Tunnels(listen, state.tls, shim=host.runtime.shim)
        self.snapshots = Snapshots(
            attachments=host.attachments,
            builder=self.builder,
            images=content.images,
            cas=content.cas,
            fs=content.fs,
            store=state.store,
            clock=state.clock,
            host_id=state.host_id,
            secure=content.secure,
        )
        return SandboxParts(
            allocations=host.allocations,
            snapshots=self.snapshots,
            issuer=state.issuer,
            tunnels=self.tunnels,
            proxy_relay=host.proxy_relay,
            open_gate=partial(open_gate, state.identities),
        )

    def _free_at_once(self, ended: HeldAllocation) -> None:
        """Tell this host's ledger before the next report does; calls and jobs do it alone."""
        if ended.kind not in ("function", "job"):
            self._scheduling.allocator.release(ended.id)
