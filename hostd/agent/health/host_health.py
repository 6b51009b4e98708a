"""Probes each disk and mount of this host, and restarts a daemon whose state has failed."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from hostd.agent.health.idle_places import DiskActivity, is_automounted
from hostd.agent.health.probe import RECOVERY_PROBES, STALL_S, Probe
from hostd.clock import Clock
from hostd.config import Config
from hostd.errors import VersionMismatchError
from hostd.fs import mounting
from hostd.fs.disks.disk_set import DiskSet
from hostd.fs.disks.roster import STORE
from hostd.log import get_logger
from hostd.model.health import Condition, Part
from hostd.runtime.block_devices import BlockDevice
from hostd.runtime.volumes.host_directories import allowed_directories
from hostd.runtime.volumes.real_paths import real_path
from hostd.store import Store
from hostd.store.location import state_path

log = get_logger(__name__)

LOOK_S: Final = 1.0
LIST_MOUNTS_S: Final = 10.0
INNER_MOUNTS_MAX: Final = 64
"""At most this many mounts below the host directories get a probe, and with it a thread."""
FAILED_STATE_S: Final = 60.0
"""For so long, a daemon whose state has failed reports that and waits for the disk to recover."""


class HostHealth:
    """Knows the conditions of this host."""

    def __init__(self, config: Config, store: Store, clock: Clock, disks: DiskSet) -> None:
        self.has_directory_users: Callable[[], bool] = lambda: True
        """Returns whether any work has a host directory, or is about to mount one."""
        self._config = config
        self._store = store
        self._clock = clock
        self._disks = [Probe("data", config.data_dir, clock)]
        self._state_directory = state_path(config.data_dir).parent
        self._state_part: Part = "data"
        if self._state_directory != config.data_dir:
            self._state_part = "state"
            self._disks.append(Probe("state", self._state_directory, clock))
        self._state_probe = self._disks[-1]
        for path in config.fs.directory_list():
            self._disks.append(self._probe_of_added_disk(path, disks))
        self._real_paths: dict[Path, Path] = {}
        self._automounted = set[Path]()
        self._mounts: dict[Path, Probe] = {}
        self._failed_state: Condition | None = None

    def _probe_of_added_disk(self, path: Path, disks: DiskSet) -> Probe:
        directory = disks.added_at(path)
        if directory is None:
            return Probe("added_disk", path, self._clock, inside=STORE)
        activity = DiskActivity(directory, BlockDevice(directory.device), self._clock)
        return Probe("added_disk", path, self._clock, inside=STORE, may_rest=activity.may_rest)

    def conditions(self) -> tuple[Condition, ...]:
        """Return what is wrong at present, without touching any disk."""
        found = [each.condition() for each in (*self._disks, *self._mounts.values())]
        if self._state_probe.condition() is None:
            found.append(self._failed_state)
        return tuple(each for each in found if each is not None)

    async def run(self, restart: Callable[[], None]) -> None:
        """Probe until cancelled. ``restart`` must leave the containers running."""
        for probe in self._disks:
            probe.start()
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._follow_mounts())
                tasks.create_task(self._watch(restart))
        finally:
            for probe in (*self._disks, *self._mounts.values()):
                probe.stop()

    async def _watch(self, restart: Callable[[], None]) -> None:
        logged = set[str]()
        while True:
            await asyncio.sleep(LOOK_S)
            # A disk that has recovered is no reason to wait long for a stalled leader.
            slowest_s = math.inf if self._state_probe.condition() else STALL_S
            self._store.note_disk_delay(self._state_probe.waited_s(), at_most_s=slowest_s)
            if self._needs_restart():
                log.error("hostd restarts to open its state again", why=str(self._store.failure))
                restart()
            texts = {each.text for each in self.conditions()}
            for text in texts - logged:
                log.warning("a condition has begun", condition=text)
            for text in logged - texts:
                log.info("a condition has ended", condition=text)
            logged = texts

    def _needs_restart(self) -> bool:
        """A failed sync cannot be repeated, so only a new start brings the state back."""
        failure, now_us = self._store.failure, self._clock.wall_us()
        if failure is None:
            return False
        if self._failed_state is None:
            self._state_probe.good_probes = 0
            self._failed_state = Condition(
                part=self._state_part,
                path=str(self._state_directory),
                since_us=now_us,
                error=failure.text,
            )
        if isinstance(failure, VersionMismatchError):  # The same version would stop again.
            return False
        # If the disk stays dead, the new daemon cannot start, and the lab runs its work elsewhere.
        is_overdue = now_us - self._failed_state.since_us > FAILED_STATE_S * 1e6
        return is_overdue or self._state_probe.good_probes >= RECOVERY_PROBES

    async def _follow_mounts(self) -> None:
        entries = allowed_directories(self._config.runtime.host_directories)
        listed = {Path(each.path) for each in entries}
        self._probe_mounts(listed, set())
        while listed:
            self._probe_mounts(listed, await asyncio.to_thread(self._inner_mounts, listed))
            await asyncio.sleep(LIST_MOUNTS_S)

    def _probe_mounts(self, listed: set[Path], inner: set[Path]) -> None:
        for path in self._mounts.keys() - listed - inner:
            self._mounts.pop(path).stop()
        for path in sorted((listed | inner) - self._mounts.keys()):
            self._mounts[path] = Probe(
                "host_directory",
                path,
                self._clock,
                is_inner_mount=path not in listed,
                may_rest=partial(self._may_expire, path),
            )
            self._mounts[path].start()

    def _may_expire(self, path: Path) -> bool:
        return path in self._automounted and not self.has_directory_users()

    def _inner_mounts(self, listed: set[Path]) -> set[Path]:
        """Return the mounts below the directories, by the paths with which work names them.

        It also notes which of them, and of the directories, an automounter has brought.
        """
        own = self._config.run_dir, self._config.data_dir
        mounts = mounting.mount_entries()
        points = [each.path for each in mounts if each.fstype != "autofs"]
        found: dict[Path, Path] = {}
        for directory in listed:
            if not self._may_expire(directory):  # Resolving its links would mount it again.
                self._real_paths[directory] = Path(real_path(directory))
            real = self._real_paths[directory]
            for point in points:
                if point.is_relative_to(real) and not any(map(point.is_relative_to, own)):
                    found[directory / point.relative_to(real)] = point
        places = (self._real_paths | found).items()
        self._automounted = {path for path, real in places if is_automounted(real, mounts)}
        return set(sorted(found)[:INNER_MOUNTS_MAX])
