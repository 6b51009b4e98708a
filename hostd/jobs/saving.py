"""Saves what a job writes to its root as one layer. ``elsewhere.py`` says what is left out.

The layer holds the changes of all attempts of a task, deletions included. Its configuration names
the directories: ``workdir``, and the variables ``HOSTD_OUTPUT`` and ``HOME``. What lies outside
the first two is the owner's alone, and so are the logins below the directories in
``HOSTD_HOMES`` and the changes to inputs (``input_changes.py``).
"""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace

from hostd.agent.reports import Reports
from hostd.errors import StorageFullError, TimeoutError
from hostd.fs import FileSystem, ImageStore, RootFS
from hostd.fs.garbage import Needed, Secure
from hostd.fs.saving.layer_saver import LayerSaver
from hostd.fs.saving.walk import Scope
from hostd.fs.tree import Node
from hostd.fs.versions.pieces import pieces_of
from hostd.ids import ContainerId, ImageId, is_guest, now_us
from hostd.jobs.checkpoints import has_checkpoint
from hostd.jobs.elsewhere import TEMPORARY_BYTES_MAX, TEMPORARY_DISK_SHARE, JobScope
from hostd.jobs.input_changes import KEPT_AT, InputChanges
from hostd.jobs.not_results import logins_in
from hostd.jobs.saved_state import SavedPaths
from hostd.model import ImageConfig
from hostd.model.saves import SaveSubject
from hostd.runtime.finishing import finish_in_thread
from hostd.runtime.saving.source import LayerOrigin, LayerSource
from hostd.store import Store
from hostd.store.change import Change
from hostd.store.files import gang_files
from hostd.store.files.attempt_files import SaveLateFiles
from hostd.store.work.job_records import JobAttemptRow, JobRow
from hostd.store.work.jobs import ReportJobAttempts


class JobOrigin(LayerOrigin, frozen=True, kw_only=True):
    """The record of an attempt's layer."""

    paths: SavedPaths
    earlier: ImageId | None
    """The files with which it began."""
    below: tuple[ImageId, ...]
    """What lies below those: the files of other ranks, the code and the image."""
    starts_over: bool = False
    """It began without the task's files, so its layer replaces them even if it is empty."""


def subject_of(job: JobRow, row: JobAttemptRow) -> SaveSubject:
    """Return whose files an attempt's layer holds."""
    task = f"task {row.position} of " if job.terms.array else ""
    return SaveSubject(
        key=row.container_id,
        kind="job",
        id=job.id,
        container_id=row.container_id,
        owner=job.owner,
        title=f"{task}job {job.name}",
    )


def shared_scope(config: ImageConfig) -> Scope:
    """Return the part of a saved layer that is shown to those with whom its job is shared."""
    return Scope((config.workdir, config.env.get("HOSTD_OUTPUT", config.workdir)))


def private_paths(config: ImageConfig) -> list[bytes]:
    """Return the paths that only a job's owner sees, even where they lie in its shared scope."""
    # A stored layer may not list its homes, and one of them may lie in the working directory.
    likely = f"{config.env.get('HOME', config.workdir)}:/root"
    homes = config.env.get("HOSTD_HOMES", likely).split(":")
    inside = os.fsencode(config.workdir) + b"/"
    logins = [path for path in logins_in(homes) if not inside.startswith(path + b"/")]
    return [*logins, KEPT_AT.encode()]


@dataclass(frozen=True, kw_only=True)
class SavingParts:
    """What the saves of all jobs need of the daemon."""

    store: Store
    fs: FileSystem
    images: ImageStore
    secure: Secure
    reports: Reports


class JobLayer(LayerSource):
    """The files of one attempt, while it runs and after its end."""

    def __init__(
        self, parts: SavingParts, root: RootFS, origin: JobOrigin, *, is_adopted: bool = False
    ) -> None:
        super().__init__(parts.fs, root, origin)
        self.origin = origin
        views = (root.upper, root.path) if root.is_mounted else (root.upper,)
        self.scope = JobScope(origin.paths, views)
        self.saver: LayerSaver | None = None
        self.delivered: Node | None = None
        """The writable layer as it was last replicated."""
        self._saver_images = root.images
        self.inputs = InputChanges(root.upper, parts.images)
        if not self.is_recovered:  # Otherwise their files may be torn.
            self.inputs.find_unsaved()
        self._has_failed = False
        self._parts = parts
        self._id = ContainerId(origin.subject.container_id)
        self._is_adopted = is_adopted
        self._reported: ImageId | None = None
        """The last save that was replicated and reported to the state."""
        self._has_new_checkpoint = False

    def needed(self) -> Needed:
        """Return the images below the layer, and the files that were written over inputs."""
        pieces = (piece for node in self.inputs.nodes() for piece in pieces_of(node))
        blobs = frozenset(piece.digest for piece in pieces if piece.digest)
        return replace(super().needed(), blobs=blobs)

    async def report(
        self,
        *,
        is_last: bool,
        is_awaited: bool = False,
        on_read: Callable[[], None] = lambda: None,
        before_report: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """Save the files of an open attempt. The host's next report names them in the state.

        Args:
            is_awaited: also take a file that has just shrunk, and may be half rewritten.
            on_read: is called when the files are in this host's store, before they are replicated.
            before_report: is awaited before the state learns of new files.
        """
        try:
            saver = await self._read(is_last=is_last, is_awaited=is_awaited)
        finally:
            on_read()
        reports = self._parts.reports
        # Although nothing has changed, an earlier save may have failed to reach the lab.
        if (layer := saver.latest) is not None and layer != self._reported:
            after = None if self._reported in reports.layers else self._reported
            await self._parts.secure(layer, after=after, writer=self._id)
            if before_report is not None:
                await before_report()
            reports.files(self._id, layer, has_checkpoint=self._has_new_checkpoint)
            self._reported = layer
            self._has_new_checkpoint = False
        self.delivered = saver.changes
        saver.reader.check_complete()
        if is_last:
            self.inputs.check_complete()

    async def save(self) -> None:
        """Save the files of an attempt whose own last save has failed, or has never been made."""
        store = self._parts.store
        if self._parts.reports.has_files(self._id):  # That older layer must not come last.
            raise TimeoutError("its earlier files wait for the leader")
        row = await store.jobs.attempt(self._id)
        if row is None or self._was_saved(row):
            return
        if is_guest(row.host_id) and row.outcome not in ("running", "lost"):
            return  # The lab takes nothing more of an attempt whose end the guest has reported.
        saver = await self._read(is_last=True)
        if (layer := saver.latest) is not None and layer != self._reported:
            await self._parts.secure(layer)
            await store.propose(self._command(row, layer))
            self._reported = layer
        saver.reader.check_complete()
        if row.gang is not None and not is_guest(row.host_id) and not self._is_apart:
            await store.propose(
                gang_files.NoteLastSave(
                    at_us=now_us(), container_id=self._id, is_recovered=self.is_recovered
                )
            )
        self.inputs.check_complete()

    @property
    def _is_apart(self) -> bool:
        """Whether the layer has ignored fsync and was found after a reboot."""
        return self.is_recovered and not self.root.is_durable

    def _was_saved(self, row: JobAttemptRow) -> bool:
        """Return whether only the layer's deletion was interrupted. Its files may be torn then."""
        outcome = self._parts.reports.outcome_of(self._id) or row.outcome
        return self.is_recovered and outcome not in ("running", "lost")

    def _command(self, row: JobAttemptRow, layer: ImageId) -> Change:
        if is_guest(row.host_id) and not (row.ended_at_us or self._is_apart):
            return ReportJobAttempts(at_us=now_us(), files=((self._id, layer),))
        return SaveLateFiles(
            at_us=now_us(),
            container_id=self._id,
            layer=layer,
            is_recovered=self.is_recovered,
            is_apart=self._is_apart,
        )

    async def _read(self, *, is_last: bool, is_awaited: bool = False) -> LayerSaver:
        await self.fetch_lost_indexes()
        root = await self.readable_root()
        # After a reboot, an image's holders may come back only after the first try.
        if self.saver is None or root.images != self._saver_images:
            self.saver = self._new_saver(root)
            self._saver_images = root.images
        saver = self.saver

        def read() -> None:
            # After a failed save, no image has protected the blobs of the inputs' files.
            self.inputs.read(is_last=is_last, checks_content=self._has_failed)
            saver.add(self.inputs.layer())
            self._has_failed = True
            self.scope.measure_temporary(root.upper, self._temporary_bytes_max(is_last=is_last))
            saver.leave_out(self.scope.left_out)
            # The first reading after an adoption takes old checkpoints for new ones.
            is_news = not is_last and not (self._is_adopted and saver.latest is None)
            is_new = saver.save(is_last=is_last, is_awaited=is_awaited)
            if is_new and is_news and saver.last_update is not None:
                self._has_new_checkpoint |= has_checkpoint(saver.last_update)
            self._has_failed = False

        try:
            await finish_in_thread(read)
        except StorageFullError as error:
            if saver.latest != self._reported:  # The state lacks an earlier layer too.
                error.fields.pop("is_optional", None)
            raise
        return saver

    def _temporary_bytes_max(self, *, is_last: bool) -> int:
        if is_last:
            return TEMPORARY_BYTES_MAX
        share = self._parts.images.cas.space().total_bytes // TEMPORARY_DISK_SHARE
        return min(TEMPORARY_BYTES_MAX, share)

    def _new_saver(self, root: RootFS) -> LayerSaver:
        paths = self.origin.paths
        env = {"HOSTD_OUTPUT": paths.output}
        if paths.home:
            env["HOME"] = paths.home
        if paths.login_homes:
            env["HOSTD_HOMES"] = ":".join(paths.login_homes)
        saver = LayerSaver(
            self._parts.images,
            root,
            self.scope,
            ImageConfig(workdir=paths.directory, env=env),
            layers=self.origin.below,
            earlier=self.origin.earlier,
            is_unused=not (self._is_adopted or self.origin.starts_over),
        )
        saver.reader.allows_partial = True
        return saver
