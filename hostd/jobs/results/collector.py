"""Reads an attempt's results on its host while it runs, and saves them in the cluster.

The leader asks the host for the results of a running attempt. They are saved now and then, in
case the host is lost, and before the attempt's end is reported. No failure here fails a job.
The last save says what was read to its end, and ``control/results/rereading.py`` reads the rest.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec

from hostd.clock import Clock, SystemClock, scaled
from hostd.errors import Error
from hostd.fs import Node, RootFS
from hostd.ids import HostId, ImageId, is_guest
from hostd.jobs.progress.reader import ProgressReader
from hostd.jobs.results import stored
from hostd.jobs.results.batch_output import batch_outputs
from hostd.jobs.results.places import Place, earlier_file, own_directories
from hostd.jobs.results.reading import LAST_READ_S, READ_S, TOO_FAST, Reading, left_out
from hostd.jobs.results.stored import FILES, LOG, Results
from hostd.jobs.saved_state import SavedPaths
from hostd.jobs.saving import SavingParts
from hostd.log import get_logger
from hostd.model import LogLine, VolumeMount
from hostd.model.job_progress import JobProgress
from hostd.peer import Peers
from hostd.runtime.attachments import Attachments
from hostd.runtime.logs.logread import Cursor, Lines
from hostd.runtime.logs.logstore import LogStore
from hostd.runtime.spec import default_hostname
from hostd.runtime.volumes.attached_volume import AttachedVolume
from hostd.store.files.attempt_results import NO_RESULTS
from hostd.store.work.job_records import JobAttemptRow, JobRow

log = get_logger(__name__)

SERVICE: Final = "jobs.results"
READ_EVERY_S: Final = 3.0
SAVE_EVERY_S: Final = scaled(60.0)
SAVE_EVERY_S_MAX: Final = 600.0
"""The pause between saves grows to a tenth of the attempt's age, up to this."""
WAIT_S: Final = 30.0
"""The end of an attempt waits so long for a hung mount, and as long for the copies of a save."""
BUSY_WAIT_S: Final = 300.0
"""The end waits so long for a reader that computes, or waits for its turn in the pool."""
LAST_LINES: Final = 500
CLOCK_ERROR_US: Final = 2_000_000


class ResultsOf(msgspec.Struct, frozen=True):
    """Asks a host for the present results of an attempt."""

    container_id: str


@dataclass(frozen=True)
class HostResults:
    """The results of the attempts that run on this host, and the parts that read them."""

    saving: SavingParts
    logs: LogStore
    attachments: Attachments
    clock: Clock = field(default_factory=SystemClock)
    progress: dict[str, JobProgress] = field(default_factory=dict)
    running: dict[str, Reading] = field(default_factory=dict)

    def offer(self, peers: Peers) -> None:
        """Let the leader ask this host."""
        peers.answer(SERVICE, ResultsOf, self.answer)

    async def answer(self, _: HostId, wanted: ResultsOf) -> Results:
        """Return what has been read so far, which is nothing for an attempt that is not here."""
        reading = self.running.get(wanted.container_id)
        return Results() if reading is None else reading.results


class Collector:
    """Collects the results of one attempt. Methods run on the event loop."""

    def __init__(
        self, host: HostResults, job: JobRow, row: JobAttemptRow, root: RootFS, paths: SavedPaths
    ) -> None:
        self._host = host
        self._job = job
        self._row = row
        self._id = row.container_id
        self._first_versions: dict[str, ImageId] = {}
        self._lacks_volume = False
        places = [*self._own_places(root, paths), *self._volume_places()]
        places += batch_outputs(job, root.upper)
        self._reading = Reading(places, job.owner, job.program.score)
        self._checkpoint = root.upper.with_name("results")
        self._progress = ProgressReader(job.program.command, job.owner)
        self._reading.on_text = self._progress.read_file
        self._saved = Results()
        self._step: _ThreadStep[Any] | None = None
        self._read_from: list[str] = []
        """What the last reading has read to its end."""
        host.running[self._id] = self._reading

    def close(self) -> None:
        """Stop answering for the attempt."""
        del self._host.running[self._id]
        self._step = None  # It refers to this collector.
        self._host.progress.pop(self._id, None)

    async def run_until(self, has_ended: asyncio.Event, *, is_adopted: bool) -> None:
        """Read every few seconds until the attempt's processes have ended."""
        started_s = time.monotonic()
        save_at_s = started_s + SAVE_EVERY_S
        if is_adopted:
            await asyncio.to_thread(self._restore)
        while True:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(has_ended.wait(), READ_EVERY_S)
                return
            has_read = await self._read(is_last=False)
            if time.monotonic() >= save_at_s and self._reading.results != self._saved:
                if has_read:
                    await asyncio.to_thread(self._write_checkpoints)
                await self.save()
                pause_s = max(SAVE_EVERY_S, (time.monotonic() - started_s) / 10)
                save_at_s = time.monotonic() + min(pause_s, SAVE_EVERY_S_MAX)

    def _restore(self) -> None:
        self._reading.restore(self._checkpoint)
        self._progress.restore(self._checkpoint.with_name("progress"))

    def _write_checkpoints(self) -> None:
        # The reading has the log's cursor, so its checkpoint must not be the newer one.
        self._progress.write_checkpoint(self._checkpoint.with_name("progress"))
        self._reading.write_checkpoint(self._checkpoint)

    def _publish_progress(self, *, has_read_log: bool) -> None:
        """A reader that lags behind the log cannot tell that the run has stopped stepping."""
        found = self._progress.progress(
            self._host.clock.wall_us() / 1e6, is_behind=not has_read_log
        )
        if found is None:
            self._host.progress.pop(self._id, None)
        else:
            self._host.progress[self._id] = found

    async def read_rest(self, *, has_succeeded: bool) -> None:
        """Read for the last time. The attempt's volumes must still be mounted."""
        self._progress.close()
        self._host.progress.pop(self._id, None)
        if self._step is not None:
            await self._step.wait_while_busy(READ_EVERY_S)
        await self._read(is_last=True, is_complete=has_succeeded)

    async def save(self) -> str:
        """Store the results for the host's next report. Return why that has failed, if it has."""
        parts = self._host.saving
        results = msgspec.structs.replace(self._reading.results, read_from=list(self._read_from))
        if results.is_empty and self._saved.is_empty:
            # The leader itself checks whether the attempts of a cloud instance have results.
            if results.is_whole and not is_guest(self._row.host_id):
                parts.reports.results(self._id, NO_RESULTS)
            return ""
        if results == self._saved:
            return ""
        image = None
        try:
            async with asyncio.timeout(WAIT_S):
                image = await asyncio.to_thread(stored.save, parts.images, results)
                await parts.secure(image)
        except (Error, OSError) as error:
            # The leader repairs the copies later. It would refuse a cloud instance's whole report.
            if image is not None and not is_guest(self._row.host_id):
                parts.reports.results(self._id, image)
            return f"its latest curves may not be saved: {str(error) or 'the cluster is slow'}"
        parts.reports.results(self._id, image)
        self._saved = results
        return ""

    async def _read(self, *, is_last: bool, is_complete: bool = False) -> bool:
        """Return False after a failure, or if a thread still reads and may change the state."""
        if self._step is not None and not self._step.ended.done():
            return False
        try:
            has_read_log = await self._read_log(is_last=is_last)
            if not is_last:
                self._publish_progress(has_read_log=has_read_log)
            elif has_read_log:
                self._read_from.append(LOG)
            await self._look_at_live_volumes()
            read = partial(self._reading.read_files, is_last=is_last, is_complete=is_complete)
            step = self._start(read)
            if is_last:
                await step.wait_while_busy(WAIT_S)
            else:
                await asyncio.wait([step.ended], timeout=READ_EVERY_S)
            if step.ended.done():
                if step.ended.result() and is_last and not self._lacks_volume:
                    self._read_from.append(FILES)
                return True
        except (Error, OSError) as error:
            log.warning("a job's results are not read now", container=self._id, why=repr(error))
        except Exception:  # A fault in a reader must not end the job.
            log.exception("a job's results cannot be read", container=self._id)
        return False

    def _start[T](self, read: Callable[[], T]) -> _ThreadStep[T]:
        runners = (self._reading.steps, self._progress.steps)
        self._step = step = _ThreadStep(read, lambda: any(each.is_waiting for each in runners))
        return step

    async def _read_lines(self, lines: Sequence[LogLine], cursor: Cursor) -> float:
        def read() -> float:
            self._progress.read_log(lines)
            return self._reading.read_lines(lines, cursor)

        step = self._start(read)
        return await asyncio.wait_for(asyncio.shield(step.ended), BUSY_WAIT_S)

    async def _read_log(self, *, is_last: bool) -> bool:
        """Read on for a limited processor time, and return whether that has sufficed."""
        logs = self._host.logs
        reading = self._reading
        left_s = LAST_READ_S if is_last else READ_S
        end = logs.cursor_at_end(self._id)
        while left_s > 0 and logs.has_more(self._id, reading.state.cursor):
            before = reading.state.cursor
            lines, cursor = await asyncio.wait_for(logs.read_on(self._id, before), WAIT_S)
            # Decoding the lines has cost about as much as passing over them does.
            left_s -= await self._read_lines(lines, cursor) + len(lines) * 2e-6
            if cursor == before or (cursor.offset >= end.offset and cursor.at_us >= end.at_us):
                return True
        if is_last and left_s <= 0:
            wanted = Lines(count=LAST_LINES, since_us=reading.state.cursor.at_us + 1)
            lines = await asyncio.wait_for(logs.last_of([self._id], wanted), WAIT_S)
            if reading.state.of_log.by_name:
                reading.state.notes.add((LOG, left_out("the log", TOO_FAST)))
            await self._read_lines(lines, end)
        return left_s > 0

    async def _look_at_live_volumes(self) -> None:
        """Once another task may write to a volume, only a file's name can show whose it is."""
        parts = self._host.saving
        for place in self._reading.places:
            if not place.live_volume_id:
                continue
            row = await parts.store.live_volumes.get(place.live_volume_id)
            if row is not None and row.job_id == self._job.id:
                place.label = ""
                place.access = FILES
                is_alone = not (self._job.terms.array or self._row.rank)
            else:
                writers = {e.container_id for e in row.claims if e.writes} if row else set()
                is_alone = writers <= {self._id} and not self._job.terms.array
            if not is_alone:
                place.only_named = default_hostname(self._id)
            if image := self._first_versions.pop(place.live_volume_id, None):
                with contextlib.suppress(Error, OSError):
                    await asyncio.wait_for(parts.fs.have_index(image), READ_EVERY_S)

    def _own_places(self, root: RootFS, paths: SavedPaths) -> list[Place]:
        tops = own_directories(paths.directory, paths.output, paths.home)
        earlier = self._earlier(root.images, "")
        skipped = {*paths.dropped, *tops}
        return [
            Place(
                root=root.upper,
                top=top,
                label=label,
                access=access,
                earlier=earlier,
                skipped=skipped,
            )
            for top, (label, access) in tops.items()
        ]

    def _volume_places(self) -> list[Place]:
        places = []
        for mount in self._job.program.mounts:
            if isinstance(mount, VolumeMount) and not mount.read_only:
                try:
                    places.append(self._volume_place(mount))
                except Error, IndexError:  # It was lost or detached while hostd was away.
                    self._lacks_volume = True
        return sorted(places, key=lambda each: bool(each.live_volume_id))

    def _volume_place(self, mount: VolumeMount) -> Place:
        volume = self._host.attachments.volume(self._id, mount.volume_id)
        place = partial(Place, label=f"{mount.path.rstrip('/')}/", access=mount.volume_id)
        top = str(Path("/", mount.sub_path))
        if isinstance(volume, AttachedVolume):
            earlier = self._earlier(volume.images[-1:], "")
            return place(root=volume.overlays[-1].root.upper, top=top, earlier=earlier)
        first = volume.first_version[1:] if volume.first_version else ()
        if first:
            self._first_versions[mount.volume_id] = first[0]
        return place(
            root=volume.directory,
            top="/",
            earlier=self._earlier(first, top),
            is_layer=False,
            live_volume_id=mount.volume_id,
            since_ns=(self._row.started_at_us - CLOCK_ERROR_US) * 1_000,
        )

    def _earlier(self, layers: Sequence[ImageId], top: str) -> Callable[[str], Node | None]:
        # A place must not refer to the collector. In such a cycle, the curves of all ended attempts
        # would stay in memory until Python's next full collection.
        return partial(earlier_file, self._host.saving.images, layers, top)


class _ThreadStep[T]:
    """Runs one step in a thread of its own.

    A hung mount or a busy pool must neither take the loop's threads nor delay the daemon's end.
    """

    def __init__(self, step: Callable[[], T], is_in_pool: Callable[[], bool]) -> None:
        self._is_in_pool = is_in_pool
        done: Future[T] = Future()
        self.ended = asyncio.wrap_future(done)
        self._clock_id: int | None = None
        threading.Thread(
            target=self._run, args=(step, done), name="job-results", daemon=True
        ).start()

    def _run(self, step: Callable[[], T], done: Future[T]) -> None:
        self._clock_id = time.pthread_getcpuclockid(threading.get_ident())
        try:
            result = step()
        except Exception as error:  # noqa: BLE001 - the future's reader gets it
            done.set_exception(error)
        else:
            done.set_result(result)

    async def wait_while_busy(self, idle_s: float) -> None:
        """Wait for the step's end, but give up if it hangs outside the pool for so long."""
        deadline_s = time.monotonic() + BUSY_WAIT_S
        while not self.ended.done() and time.monotonic() < deadline_s:
            before_s = self._processor_s()
            await asyncio.wait([self.ended], timeout=idle_s)
            if not self._is_in_pool() and before_s is not None and self._processor_s() == before_s:
                return

    def _processor_s(self) -> float | None:
        """Return None if the thread has not begun, or has ended."""
        with contextlib.suppress(OSError):
            return None if self._clock_id is None else time.clock_gettime(self._clock_id)
        return None
