"""This host's directories with unsaved files, and the one loop that saves them.

Running work saves its own files from time to time, and only notes here when that fails. Once the
work has ended, its directory is a ``Source``, which is tried until it is saved. The list is copied
into the state, so that nobody takes an older copy for the last one.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from hostd import errors
from hostd.clock import scaled
from hostd.errors import Error, InvalidError, StorageFullError
from hostd.fs.durable import storage_errors
from hostd.fs.garbage import Needed
from hostd.ids import HostId, is_guest, now_us
from hostd.log import get_logger
from hostd.model.saves import SaveState, SaveSubject
from hostd.runtime.saving.source import LayerSource, Source
from hostd.shared.backoff import backoff_s
from hostd.store import Store
from hostd.store.files.saves import ReportSaves

log = get_logger(__name__)

NO_LEADER: Final = (errors.TimeoutError, errors.ConnectionError)
CHECK_EVERY_S: Final = 0.25
PAUSE_S: Final = scaled(1.0)
PAUSE_S_MAX: Final = scaled(15.0)
SAVES_AT_ONCE: Final = 4
UNDER_WAY: Final = "its host is saving them"


@dataclass(eq=False)
class _Entry:
    state: SaveState
    source: Source | None = None
    """Running work has none, and neither has a layer that was set aside."""
    is_under_way: bool = False
    """Nothing has refused the save: it is at its first try, or lacks only a leader."""
    failures: int = 0
    due_s: float = 0.0
    task: asyncio.Task[None] | None = None
    aside: Path | None = None


class PendingSaves:
    """Used on the event loop."""

    def __init__(
        self, store: Store, host_id: HostId, host_name: Callable[[], str], data_dir: Path
    ) -> None:
        self.check_disk: Callable[[], Awaitable[None]] | None = None
        """Lets the host deal with a container that has filled its disk."""
        self.recovered: set[str] = set()
        """The containers whose layers an earlier daemon has left. They have run."""
        self._store = store
        self._host_id = host_id
        self._host_name = host_name
        self._data_dir = data_dir
        self._entries: dict[str, _Entry] = {}
        self._reported: tuple[SaveState, ...] | None = None
        self._reporting = asyncio.Lock()

    # --- for the work that writes ----------------------------------------------------------------

    def note_failed(self, subject: SaveSubject, error: Error | OSError) -> None:
        """List the directory of running work, which will try again by itself."""
        if not self.is_retried(subject.key):
            self._entries[subject.key] = _Entry(self._state(subject, error, is_last=False))

    def note_saved(self, key: str) -> bool:
        """Take a directory that is all saved off the list, and return whether it was there."""
        return self._entries.pop(key, None) is not None

    async def finish(
        self, source: LayerSource, last_save: Callable[[], Awaitable[None]]
    ) -> SaveState | None:
        """Make the last save of a container's layer, and take the layer over if that fails.

        Returns:
            Why it has failed. After a success, the caller releases the source.
        """
        error = await _failure_of(last_save)
        if isinstance(error, StorageFullError) and self.check_disk is not None:
            await _failure_of(self.check_disk)
            error = await _failure_of(last_save)
        if error is None:
            self.note_saved(source.subject.key)
            return None
        try:
            await asyncio.to_thread(source.record.mark_failed_save)
        except OSError as other:
            log.warning("an unsaved layer is not synced", layer=source.root.name, why=str(other))
        entry = _Entry(self._state(source.subject, error, is_last=True), source)
        await self._note_failure(entry, error, took_s=0)
        self._entries[source.subject.key] = entry
        return entry.state

    def add(self, source: Source, error: Error | OSError | None = None) -> None:
        """Save a directory as soon as possible. ``error`` is that of its owner's own try."""
        if not self.is_retried(source.subject.key):
            state = self._state(source.subject, error, is_last=True)
            self._entries[source.subject.key] = _Entry(state, source, is_under_way=error is None)

    async def withdraw(self, subject_id: str) -> list[Source]:
        """Stop saving the directories of a workspace, and hand them to the caller."""
        found = [e for e in self._entries.values() if e.source and e.state.subject.id == subject_id]
        for entry in found:
            entry.due_s = math.inf
        try:
            for task in [each.task for each in found if each.task is not None]:
                task.cancel()
                await asyncio.wait([task])
        finally:
            for entry in found:
                entry.due_s = 0.0
        return [e.source for e in found if e.source and self.note_saved(e.state.subject.key)]

    # --- for those who wait ----------------------------------------------------------------------

    def is_retried(self, key: str) -> bool:
        """Return whether the loop looks after a directory."""
        return key in self._entries and self._entries[key].source is not None

    def count(self) -> int:
        """Return how many directories the loop looks after."""
        return sum(each.source is not None for each in self._entries.values())

    def of_container(self, container_id: str) -> list[SaveState]:
        """Return what is unsaved of the files that a container has written."""
        states = (each.state for each in self._entries.values())
        return [each for each in states if each.subject.container_id == container_id]

    def last_saves_of(self, subject_id: str) -> list[tuple[SaveState, bool]]:
        """Return the unsaved layers of ended work, each with whether its save is under way."""
        entries = (each for each in self._entries.values() if each.state.subject.id == subject_id)
        return [(each.state, each.is_under_way) for each in entries if each.state.is_last]

    def under_way(self) -> list[SaveSubject]:
        """Return the directories whose save nothing has refused so far."""
        return [each.state.subject for each in self._entries.values() if each.is_under_way]

    async def wait(self, is_awaited: Callable[[SaveSubject], bool], timeout_s: float) -> None:
        """Wait until none of these directories is ``under_way``, or the time is over."""
        until_s = time.monotonic() + timeout_s
        while any(map(is_awaited, self.under_way())) and time.monotonic() < until_s:  # noqa: ASYNC110
            await asyncio.sleep(CHECK_EVERY_S)

    async def needed(self) -> Needed:
        """Return the content that the sources build on (``fs.garbage.GarbageRoots``)."""
        parts = [each.source.needed() for each in self._entries.values() if each.source]
        return Needed(
            blobs=frozenset(blob for each in parts for blob in each.blobs),
            cached_images=frozenset(image for each in parts for image in each.cached_images),
        )

    async def report(self) -> None:
        """Return when the state has the present list. Raises Error if there is no leader."""
        if is_guest(self._host_id):
            return
        async with self._reporting:
            if self._reported is None:
                await self._store.barrier()
                rows = await self._store.saves.all()
                self._reported = tuple(each.state for each in rows if each.host_id == self._host_id)
            states = tuple(self._entries[key].state for key in sorted(self._entries))
            if states != self._reported:
                self._reported = None  # A proposal that fails may have been stored all the same.
                await self._store.propose(
                    ReportSaves(at_us=now_us(), host_id=self._host_id, states=states)
                )
                self._reported = states

    # --- the loop --------------------------------------------------------------------------------

    async def run(self) -> None:
        """Try each source when it is due, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._keep_reporting())
            while True:
                entries = sorted(self._entries.values(), key=lambda each: each.due_s)
                free = SAVES_AT_ONCE - sum(_is_running(each) for each in entries)
                for entry in entries:
                    is_due = not _is_running(entry) and entry.due_s <= time.monotonic()
                    if entry.aside is not None and not entry.aside.exists():
                        self.note_saved(entry.state.subject.key)
                    elif entry.source is not None and is_due and free > 0:
                        entry.task = tasks.create_task(self._try(entry, entry.source))
                        free -= 1
                await asyncio.sleep(CHECK_EVERY_S)

    async def _keep_reporting(self) -> None:
        while True:
            with contextlib.suppress(Error):  # The next round tries again.
                await self.report()
            await asyncio.sleep(CHECK_EVERY_S)

    async def _try(self, entry: _Entry, source: Source) -> None:
        async def save() -> None:
            await self._store.barrier()  # Without a leader, reading the files would be in vain.
            await source.save()
            await source.release()

        began_s = time.monotonic()
        if (error := await _failure_of(save)) is not None:
            await self._note_failure(entry, error, took_s=time.monotonic() - began_s)
        elif self._entries.get(source.subject.key) is entry:
            log.info("files are saved after a delay", directory=source.subject.key)
            self.note_saved(source.subject.key)

    async def _note_failure(self, entry: _Entry, error: Error | OSError, *, took_s: float) -> None:
        subject = entry.state.subject
        if type(error) is InvalidError and isinstance(entry.source, LayerSource):
            with contextlib.suppress(OSError):  # It is tried again then.
                entry.aside = await entry.source.set_aside(self._data_dir)
                entry.source = None
                error = Error(
                    f"{error.text}; an admin finds them in {entry.aside}", is_lasting=True
                )
        state = self._state(subject, error, is_last=True)
        if not entry.failures or state.problem != entry.state.problem:
            log.warning("files are not saved", directory=subject.key, why=state.problem)
        entry.state = state
        entry.failures += 1
        entry.is_under_way = isinstance(error, NO_LEADER)
        pause_s = max(backoff_s(entry.failures, PAUSE_S, PAUSE_S_MAX), took_s)
        entry.due_s = time.monotonic() + (PAUSE_S if entry.is_under_way else pause_s)

    def _state(
        self, subject: SaveSubject, error: Error | OSError | None, *, is_last: bool
    ) -> SaveState:
        known = self._entries.get(subject.key)
        fields = error.fields if isinstance(error, Error) else {}
        return SaveState(
            subject=subject,
            host=self._host_name(),
            since_us=now_us() if known is None else known.state.since_us,
            problem=problem_of(error),
            is_last=is_last,
            is_optional=bool(fields.get("is_optional")),
            is_lasting=bool(fields.get("is_lasting")),
        )


def _is_running(entry: _Entry) -> bool:
    return entry.task is not None and not entry.task.done()


def problem_of(error: Error | OSError | None) -> str:
    """Return why a save has failed, in words that everybody may read."""
    if error is None:
        return UNDER_WAY
    if isinstance(error, Error):
        return error.text
    return error.strerror or type(error).__name__  # Its whole text would name a file.


async def _failure_of(step: Callable[[], Awaitable[None]]) -> Error | OSError | None:
    try:
        with storage_errors():
            await step()
    except (Error, OSError) as error:
        return error
    except Exception as error:  # A layer that meets a bug would otherwise end every later daemon.
        log.exception("a save has failed because of a bug")
        return Error(f"hostd has met a bug ({type(error).__name__}), which its host's log shows")
    return None
