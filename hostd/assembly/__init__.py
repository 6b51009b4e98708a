"""The parts of a host: made, started and wired in the order in which they need each other.

Each module wires one area, and nothing else knows all parts. What a lower part needs from a higher
one is a ``Protocol`` that it declares itself; here it gets the object.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AsyncExitStack

from hostd.api.gateway.web_exchange import WebClient
from hostd.api.gateway.web_leader import WebLeader
from hostd.assembly.content import Content
from hostd.assembly.control import Control
from hostd.assembly.host import Host, make_runtime
from hostd.assembly.scheduling import Scheduling
from hostd.assembly.state import State
from hostd.assembly.work import Survivors, Work
from hostd.clock import Clock
from hostd.config import Config
from hostd.control.storage.holdings import BuildRoots
from hostd.control.storage.spare_space import SpareSpace
from hostd.control.storage.version_release import VersionRelease
from hostd.control.usage.metrics import Metrics
from hostd.peer import Upgrades


class Assembly:
    """Builds the areas of one daemon, one after the other; ``stack`` undoes it in reverse order."""

    def __init__(
        self,
        config: Config,
        clock: Clock,
        stack: AsyncExitStack,
        restart: Callable[[], None],
        begin_anew: Callable[[], None],
    ) -> None:
        """``restart`` ends everything first; ``begin_anew`` lets containers go on."""
        self.state = State(config, clock, stack, restart)
        self.begin_anew = begin_anew
        self.has_inherited_work = False
        """An earlier daemon has left containers, or ends of jobs, to this one."""

    async def build(self) -> None:
        """Make and start everything.

        Raises:
            ConflictError: another daemon has one of the directories.
        """
        state = self.state
        await state.open()
        content = self.content = Content(state)
        runtime = make_runtime(state)
        # Containers that cannot go on are removed first, because they hold the old mounts.
        survivors = Survivors()
        await survivors.find(state, runtime)
        self.has_inherited_work = bool(survivors.live)
        keep = survivors.mounted_images().union(each.parent.name for each in survivors.layers)
        await content.start(keep=keep, spare=survivors.mounted_directories())
        host = self.host = Host(state, content, runtime)
        await host.start(survivors.mounts, survivors.live, survivors.gpus())
        scheduling = self.scheduling = Scheduling(state, host)
        work = self.work = Work(state, content, host, scheduling, survivors)
        web_leader = WebLeader(state.cluster, state.lifecycle, work.dispatcher)
        self.web_client = WebClient(work.launcher.web, web_leader, state.host_id, state.carrier)
        storage = content.storage
        self.keeper = storage.keeper
        storage.local.roots = [
            BuildRoots(state.store, state.clock),
            content.fs,
            host.pending,
            host.attachments,
            host.live_keeper,
            host.caches.models,
            *work.roots(),
        ]
        host.caches.free_store = self.keeper.free
        self.spare_space = SpareSpace(self.keeper)
        host.reporter.spare_bytes = self.spare_space.estimate
        host.caches.delete_blobs = self.keeper.release
        host.caches.release_versions = VersionRelease(
            state.store,
            state.clock,
            content.images,
            self.keeper,
            state.host_id,
            content.fs.have_index,
        ).make_room
        storage.local.clock_ahead_us = state.cluster.agreed_clock.machine_ahead_us
        self.upgrades = Upgrades(
            data_dir=state.data, fs=content.fs, cas=content.cas, begin_anew=self.begin_anew
        )
        self.metrics = Metrics(
            clock=state.clock,
            ledger=scheduling.allocator.ledger,
            scheduler=work.dispatcher,
            monitor=scheduling.monitor,
            reporter=host.reporter,
            host_id=state.host_id,
            path=state.data / "charts",
        )
        self.control = Control(
            state, content, host, scheduling, work, self.keeper, self.metrics, self.upgrades
        )
        host.caches.release_attempts = self.control.attempt_release.make_room
        content.offer(self.keeper, host.machine_end)
        work.offer()
        host.offer()
        state.cluster.offer(scheduling.monitor.offer)
        state.cluster.offer(self.upgrades.offer)
        state.cluster.offer(self.control.upload_hosts.offer)
        state.cluster.offer(self.control.upload_admission.offer)
        state.cluster.offer(self.control.home_copies.offer)
        host.gpu_guard.look()  # Only now has the table all that an earlier daemon left.
        scheduling.monitor.refresh_here()
        if state.lab is None:  # A guest answers no other guests.
            state.cluster.offer(self.control.guest_requests.offer)
            state.cluster.offer(self.control.disk_report.offer)
            state.cluster.offer(self.control.call_records.offer)
            state.cluster.offer(self.control.content_check.offer)
