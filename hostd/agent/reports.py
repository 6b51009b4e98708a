"""Brings a host's reports on its attempts into the state: many in one command, until it is stored.

Ends that lack a leader, or wait for their last files, are kept in a file of the data directory:
they survive a restart of the machine.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

import msgspec

from hostd.clock import Clock
from hostd.errors import Error
from hostd.ids import ContainerId, Digest, ImageId
from hostd.log import get_logger
from hostd.peer.trust import write_secret
from hostd.store import Store
from hostd.store.files.attempt_results import NO_RESULTS
from hostd.store.work.job_import_times import ImportTime
from hostd.store.work.job_logs import ReportJobLogs, SavedLog
from hostd.store.work.job_volumes import MountedVersion
from hostd.store.work.jobs import AttemptEnd, ReportJobAttempts

log = get_logger(__name__)

RETRY_S = 0.5
PROPOSE_TIMEOUT_S = 5.0
BEGUN_WAIT_S = 0.05
"""A beginning waits so long for other news: a short attempt needs one command."""
GATHER_S = 0.06
"""After a command about several attempts, news wait so long: more will come, and each command
costs the leader a pass over the queue."""


class _Pending(msgspec.Struct):
    begun: dict[ContainerId, int] = {}
    files: dict[ContainerId, ImageId] = {}
    ends: dict[ContainerId, AttemptEnd] = {}
    logs: dict[ContainerId, SavedLog] = {}
    """Each is sent with its attempt's end."""
    volumes: dict[ContainerId, list[MountedVersion]] = {}
    """Each list is sent with its attempt's beginning."""
    import_times: dict[ContainerId, ImportTime] = {}
    """Each is sent with its attempt's end."""
    results: dict[ContainerId, ImageId] = {}


class Reports:
    """What this host has yet to tell; on the event loop."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        path: Path,
        stored: Callable[[], None],
        released: Callable[[Sequence[AttemptEnd]], Awaitable[list[AttemptEnd]]] | None = None,
        versions_of: Callable[[ContainerId], list[MountedVersion]] = lambda _: [],
    ) -> None:
        """``stored`` is called after each command.

        ``released`` returns those of some ends that need not wait for their files any longer.
        """
        self._released = released
        self._checkpoints: set[ContainerId] = set()
        self._versions_of = versions_of
        self._store = store
        self._clock = clock
        self._path = path
        self._stored = stored
        self._written = _Pending()
        if path.exists():
            try:
                self._written = msgspec.json.decode(path.read_bytes(), type=_Pending)
            except msgspec.DecodeError as error:
                log.warning("reports on jobs are damaged", path=str(path), why=str(error))
        self._pending = _copy(self._written)
        self._due = asyncio.Event()
        self._due.set()
        self._told = asyncio.Event()

    @property
    def layers(self) -> frozenset[ImageId]:
        """Files that the state does not name yet."""
        images = (*self._pending.files.values(), *self._pending.results.values())
        return frozenset(images) - {NO_RESULTS}

    @property
    def blobs(self) -> frozenset[Digest]:
        """Logs that the state does not name yet."""
        return frozenset(each.blob for each in self._pending.logs.values() if each.blob)

    @property
    def ended(self) -> frozenset[str]:
        """The attempts whose ends wait here."""
        return frozenset(self._pending.ends)

    @property
    def waiting_ends(self) -> list[AttemptEnd]:
        """The ends of those attempts."""
        return list(self._pending.ends.values())

    def begun(self, container_id: ContainerId, at_us: int) -> None:
        """An attempt's command has started."""
        self._pending.begun[container_id] = at_us
        if versions := self._versions_of(container_id):
            self._pending.volumes[container_id] = versions
        asyncio.get_running_loop().call_later(BEGUN_WAIT_S, self._due.set)

    def files(
        self, container_id: ContainerId, layer: ImageId, *, has_checkpoint: bool = False
    ) -> None:
        """An attempt has new files."""
        self._pending.files[container_id] = layer
        if has_checkpoint:
            self._checkpoints.add(container_id)
        self._due.set()

    def results(self, container_id: ContainerId, image: ImageId) -> None:
        """An attempt has new curves."""
        self._pending.results[container_id] = image
        if image != NO_RESULTS:  # That is sent with the attempt's end, which follows.
            asyncio.get_running_loop().call_later(BEGUN_WAIT_S, self._due.set)

    def has_files(self, container_id: ContainerId) -> bool:
        """Return whether files of an attempt wait here."""
        return container_id in self._pending.files or container_id in self._written.files

    def outcome_of(self, container_id: ContainerId) -> str | None:
        """Return the outcome of an attempt whose end waits here."""
        end = self._pending.ends.get(container_id)
        return None if end is None else end.outcome

    def imported(self, measured: ImportTime) -> None:
        """An attempt, whose end follows, has spent most of its time on imports."""
        self._pending.import_times[measured.container_id] = measured

    async def end(self, end: AttemptEnd, saved: SavedLog | None = None) -> None:
        """An attempt has ended; returns when that is in the state or on this host's disk."""
        self._pending.ends[end.container_id] = end
        if saved is not None:
            self._pending.logs[end.container_id] = saved
        self._due.set()
        while end.container_id in self._pending.ends and end.container_id not in self._written.ends:
            self._told.clear()
            await self._told.wait()

    async def run(self) -> None:
        """Report for ever."""
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(RETRY_S if self._pending.ends else None):
                    await self._due.wait()
            self._due.clear()
            is_burst = len(self._pending.begun.keys() | self._pending.ends.keys()) > 1
            ended = self.ended
            is_stored = await self._propose()
            if ended & self.ended or self._written.ends:
                await self._write()
            self._told.set()
            if not is_stored:
                await asyncio.sleep(RETRY_S)
                self._due.set()
            elif is_burst:
                await asyncio.sleep(GATHER_S)

    async def _propose(self) -> bool:
        pending, sent = self._pending, _copy(self._pending)
        if sent.ends and self._released is not None:
            try:
                async with asyncio.timeout(PROPOSE_TIMEOUT_S):
                    ends = await self._released(list(sent.ends.values()))
            except Error, TimeoutError:  # There is no leader.
                return False
            sent.ends = {each.container_id: each for each in ends}
        if not (sent.begun or sent.files or sent.ends or sent.results):
            return True
        command = ReportJobAttempts(
            at_us=self._clock.wall_us(),
            begun=tuple(sent.begun.items()),
            files=tuple(sent.files.items()),
            ends=tuple(sent.ends.values()),
            results=tuple(sent.results.items()),
            checkpoints=tuple(self._checkpoints.intersection(sent.files)),
        )
        if sent.volumes:
            volumes = tuple(each for own in sent.volumes.values() for each in own)
            command = msgspec.structs.replace(command, volumes=volumes)
        if times := tuple(each for key, each in sent.import_times.items() if key in sent.ends):
            command = msgspec.structs.replace(command, import_times=times)
        if logs := tuple(each for key, each in sent.logs.items() if key in sent.ends):
            command = ReportJobLogs(**msgspec.structs.asdict(command), logs=logs)
        try:
            await self._store.propose(command, timeout_s=PROPOSE_TIMEOUT_S)
        except Error as error:
            log.warning("attempts of jobs are not reported yet", why=str(error))
            return False
        self._pending = _Pending(
            {key: at for key, at in pending.begun.items() if key not in sent.begun},
            {key: layer for key, layer in pending.files.items() if sent.files.get(key) != layer},
            {key: end for key, end in pending.ends.items() if key not in sent.ends},
            {key: saved for key, saved in pending.logs.items() if key not in sent.ends},
            {key: own for key, own in pending.volumes.items() if key not in sent.volumes},
            {key: each for key, each in pending.import_times.items() if key not in sent.ends},
            {key: each for key, each in pending.results.items() if sent.results.get(key) != each},
        )
        self._checkpoints.intersection_update(self._pending.files)
        self._stored()
        return True

    async def _write(self) -> None:
        pending = _copy(self._pending)
        # Files that are reported again after a restart would replace newer ones.
        pending.files = {key: each for key, each in pending.files.items() if key in pending.ends}
        pending.results = {key: e for key, e in pending.results.items() if key in pending.ends}
        if (pending.ends, pending.files) == (self._written.ends, self._written.files):
            return
        try:
            await asyncio.to_thread(write_secret, self._path, msgspec.json.encode(pending).decode())
        except OSError as error:
            log.warning("reports on jobs are not written down", why=str(error))
        else:
            self._written = pending


def _copy(pending: _Pending) -> _Pending:
    return _Pending(
        dict(pending.begun),
        dict(pending.files),
        dict(pending.ends),
        dict(pending.logs),
        dict(pending.volumes),
        dict(pending.import_times),
        dict(pending.results),
    )
