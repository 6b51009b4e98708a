"""Saves an attempt's files from time to time and at its end, and tells its log about them."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Final

from hostd.errors import ConflictError, Error
from hostd.fs.saving.layer_saver import SAVE_EVERY_S
from hostd.fs.saving.walk import Scope
from hostd.fs.versions.patching import view_of
from hostd.ids import ImageId
from hostd.jobs.checkpoints import may_be_checkpoint, replaced_files
from hostd.jobs.saving import JobLayer, SavingParts
from hostd.jobs.unsent_files import Place
from hostd.model import VolumeMount
from hostd.model.conflicts import files_text
from hostd.model.saves import SaveState
from hostd.runtime.attachments import Attachments
from hostd.runtime.saving.pending import PendingSaves
from hostd.store.work.job_records import JobAttemptRow, JobRow

REPLACED_NOTICES_MAX: Final = 10


class AttemptSaves:
    """Used on the event loop."""

    def __init__(
        self,
        parts: SavingParts,
        pending: PendingSaves,
        layer: JobLayer,
        job: JobRow,
        row: JobAttemptRow,
        say: Callable[[str], None],
        attachments: Attachments | None,
    ) -> None:
        self._attachments = attachments
        self._parts = parts
        self._pending = pending
        self.layer = layer
        self._job = job
        self._row = row
        self._say = say
        self._turn = asyncio.Lock()
        self._has_ended = False
        self._due_s = time.monotonic() + SAVE_EVERY_S
        self._said = ""
        self._changing: set[bytes] = set()
        self._replaced: set[bytes] = set()
        self._replaced_notices = 0
        self._input_problem = ""
        self._prefixes: dict[str, bytes | None] = {}
        """How the log names the files of each volume (``Place.prefix``)."""

    @property
    def rest_s(self) -> float:
        """The time until the next save in the background."""
        return max(self._due_s - time.monotonic(), 0)

    async def run_until(self, has_ended: asyncio.Event) -> None:
        """Save in the background, and finish a save that is under way when the job ends."""
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self.rest_s):
                    await has_ended.wait()
                async with self._turn:
                    self._has_ended = True
                return
            async with self._turn:
                if not self.rest_s:  # Otherwise the attempt's gang has saved it meanwhile.
                    await self.save()

    @contextlib.asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        """Keep other saves out, so that ``save`` can be called. Raises ConflictError at the end."""
        async with self._turn:
            if self._has_ended:
                raise ConflictError("it has ended")
            yield

    async def save(
        self, *, is_awaited: bool = False, on_read: Callable[[], None] = lambda: None
    ) -> str:
        """Save the running attempt as ``JobLayer.report`` does, and return why that has failed."""
        layer, problem = self.layer, ""
        try:
            await layer.report(
                is_last=False,
                is_awaited=is_awaited,
                on_read=on_read,
                before_report=self._commit_volumes,
            )
        except (Error, OSError) as error:
            self._pending.note_failed(layer.subject, error)
            is_private = isinstance(error, Error) and error.fields.get("is_optional")
            if self._said != str(error):
                files = "files outside the job's directory" if is_private else "the job's files"
                self._say(f"{files} cannot be saved at present: {error}")
            self._said = str(error)
            if not is_private:  # Otherwise all files that the job needs were saved.
                problem = str(error) or "its save has failed"
        else:
            self._pending.note_saved(layer.subject.key)
        pause_s = layer.saver.pause_s if layer.saver else SAVE_EVERY_S
        self._due_s = max(self._due_s, time.monotonic() + pause_s)
        self._tell_changing()
        self._tell_unsaved_inputs()
        await self._tell_replaced()
        return problem

    async def _commit_volumes(self) -> None:
        """Commit the volumes before a new checkpoint counts, since that may rely on their files."""
        if self._attachments is not None:
            await self._attachments.commit_drafts(self._row.container_id)

    async def finish(self) -> SaveState | None:
        """Make the last save, and return why it has failed. The host then keeps trying."""
        state = await self._pending.finish(self.layer, partial(self.layer.report, is_last=True))
        if state is not None:
            self._say(state.text if state.is_lasting else f"{state.text}; hostd keeps trying")
        await self._tell_replaced()
        return state

    async def places(self) -> list[Place]:
        """Return the attempt's writable layers, each with what the lab has of it."""
        layer, program, attachments = self.layer, self._job.program, self._attachments
        found = [Place(layer.root.upper, layer.delivered, layer.scope)]
        written = (e for e in program.mounts if isinstance(e, VolumeMount) and not e.read_only)
        volume_ids = {each.volume_id for each in written} - {*program.input_volumes().values()}
        for volume_id in sorted(volume_ids):
            if volume_id not in self._prefixes:
                row = await self._parts.store.objects.find(volume_id)
                self._prefixes[volume_id] = f"{row.name}:".encode() if row and row.name else None
            overlays = (
                attachments.overlays_of(self._row.container_id, volume_id) if attachments else ()
            )
            prefix = self._prefixes[volume_id]
            found += [Place(e.root.upper, e.committed.told, Scope(), prefix) for e in overlays]
        return found

    def _tell_unsaved_inputs(self) -> None:
        problem = self.layer.inputs.problem
        if problem and problem != self._input_problem:
            self._say(f"changes to an --input cannot be saved at present: {problem}")
        self._input_problem = problem

    def _tell_changing(self) -> None:
        saver = self.layer.saver
        if saver is not None and (paths := sorted(set(saver.reader.changing) - self._changing)):
            self._changing.update(paths)
            self._say(
                f"{self._named(paths)} changed while being saved, so the job's saved files"
                " may have an earlier or incomplete copy until the writing pauses"
            )

    async def _tell_replaced(self) -> None:
        """Say where the files of an earlier attempt are that this one has replaced."""
        saver, row, job, store = self.layer.saver, self._row, self._job, self._parts.store
        if row.number == 1 or self._replaced_notices >= REPLACED_NOTICES_MAX:
            return
        with contextlib.suppress(Error, OSError):  # The next save tries again.
            left = await store.attempt_files.of(job.id, row.position)
            left = [each for each in left if each.number < row.number and each.rank == row.rank]
            paths = await self._replaced_in(
                self.layer.origin.earlier, saver.latest if saver else None
            )
            shared = await store.live_volumes.of_job(job.id)
            # The tasks of an array replace each other's files in their shared directory.
            if left and shared is not None and not (row.rank or job.terms.array):
                newest = await store.volumes.latest(shared.id)
                inside = await self._replaced_in(
                    left[-1].shared, newest.image_id if newest else None
                )
                paths += [job.program.directory.encode() + each for each in inside]
            paths = [each for each in paths if each not in self._replaced]
            if paths:
                self._replaced.update(paths)
                self._replaced_notices += 1
                number = left[-1].number if left else row.number - 1
                paths.sort(key=lambda each: (not may_be_checkpoint(each), each))
                self._say(
                    f"this attempt has replaced or deleted {self._named(paths)}; hostctl job get"
                    f" {job.task_id(row.position)} --attempt {number} fetches the earlier files"
                )

    async def _replaced_in(self, earlier: ImageId | None, present: ImageId | None) -> list[bytes]:
        if not (earlier and present):
            return []
        for image in (earlier, present):
            await self._parts.fs.have_index(image)
        view = partial(view_of, self._parts.images)
        return await asyncio.to_thread(
            lambda: list(replaced_files(view(earlier).tree, view(present).tree))
        )

    def _named(self, paths: list[bytes]) -> str:
        """Name files for the log. Colleagues read that, so private ones are only counted."""
        scope = self.layer.scope
        return files_text([each for each in paths if not scope.is_optional(each)], len(paths))
