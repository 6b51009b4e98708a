"""One live volume on its own host: restores the directory, serves it, changes it and saves it."""

from __future__ import annotations

import asyncio
import math
import stat
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Final

from msgspec.structs import replace

from hostd.clock import scaled
from hostd.errors import ConflictError, ContainerStartError, DaemonStoppedError, Error
from hostd.fs import Node, Tree
from hostd.fs.durable import storage_errors
from hostd.fs.saving.directory_saver import DirectorySaver
from hostd.fs.saving.layer_saver import SAVE_EVERY_S, SAVE_SHARE
from hostd.fs.streaming.blocking import BlockingReader
from hostd.fs.versions.compare import layer_between
from hostd.ids import ImageId, new_id, now_us
from hostd.model.conflicts import files_text, path_text
from hostd.peer.trust import server_name_of
from hostd.runtime.finishing import finish, finish_in_thread
from hostd.runtime.homes.home_sizes import HomeSizes
from hostd.runtime.homes.saved_directory import ContentCheck
from hostd.runtime.saving.sources.live_directory import LiveSource
from hostd.runtime.volumes.live.directory import SQLITE_PAGE_BYTES_MIN
from hostd.runtime.volumes.live.holding import relay_held, writers_frozen
from hostd.runtime.volumes.live.nfs_server import NFSServer
from hostd.runtime.volumes.live.parts import LiveParts
from hostd.runtime.volumes.live.relay_program import HOLD_S_MAX
from hostd.runtime.volumes.live.requests import Action, Request
from hostd.shared.units import MIB, size_text
from hostd.store.files.live_volumes import LiveRow, LiveStatus, ReportLiveVolume, SaveLiveVolume

QUOTA_EVERY_S: Final = scaled(10.0)
"""A volume with a quota is saved so often, because a save is what measures it."""
TOLERANCE_SHARE: Final = 50
"""After the warning, the volume may grow by one part in so many of the quota."""
UNSETTLED_EVERY_S: Final = scaled(5.0)
"""A save that has met a problem is repeated so soon once all writers have ended."""
SERVER_IDLE_S: Final = scaled(60.0)
READINGS_MAX: Final = 3
"""A job's shared directory is read again until nothing has changed, but at most so often."""
HOLDS_S: Final = (5.0, 20.0, HOLD_S_MAX)
"""If a gang's directory has still changed then, it is held for a last pass. These are the limits of
the tries, which stay far below NCCL's timeout of ten minutes."""


class HostedVolume:
    """Its methods run on the event loop, also at the same time."""

    def __init__(self, parts: LiveParts, sizes: HomeSizes, name: str) -> None:
        self.name, self.id = name, name.partition(".")[0]
        self.directory = parts.directory(name)
        self.server = NFSServer(parts.servers / name)
        self.incoming: list[ImageId] = []
        """The images of the clients' changes that are being made."""
        self.requests = 0
        """So many requests are being answered."""
        self._parts, self._sizes = parts, sizes
        self._check = ContentCheck.asking(parts.locate)
        self._saver: DirectorySaver | None = None
        self._serving, self._saving, self._reporting = (asyncio.Lock() for _ in range(3))
        self._used_s = self._saved_s = time.monotonic()
        self._began_s = self._rest_s = 0.0
        self._has_new_checkpoint = False
        self._smallest_bytes = math.inf
        """The volume's least size since it has been over a quota."""
        self._boot_mark = parts.run_dir / f"live-since-boot-{name}"
        self.is_recovered = self.directory.unsaved_mark.exists() and not self._boot_mark.exists()
        """The host went down while the directory had writers, and has not saved it since."""

    async def row(self) -> LiveRow:
        """Return the volume as the state has it. Raises ConflictError if it is not here."""
        row = await self._parts.store.live_volumes.get(self.id)
        if row is None or row.directory_name != self.name:
            raise ConflictError(f"volume {self.id} has just moved or changed its kind")
        return row

    async def prepare(self) -> None:
        """Make the directory ready for the containers that have claimed it."""
        async with self._serving:
            row, directory = await self.row(), self.directory
            if not directory.path.is_dir():
                _, image = await self._parts.writer.newest(self.id)
                await finish_in_thread(lambda: self._make_directory(image))
                self._saver = None
                await directory.restore(self._parts.fs, self._parts.images, image)
            await self._serve(row)

    def _make_directory(self, image: ImageId) -> None:
        directory = self.directory
        directory.directory.parent.mkdir(0o700, exist_ok=True)
        directory.directory.mkdir(0o700, exist_ok=True)
        directory.stat_cache.unlink(missing_ok=True)
        directory.owners_mark.touch()
        directory.note(image)

    async def keep_serving(self) -> None:
        """Admit exactly the present claims, and bring back whatever part of the server has died."""
        async with self._serving:
            if self.directory.path.is_dir():
                await self._serve(await self.row())

    async def _serve(self, row: LiveRow) -> None:
        mark = self.directory.unsaved_mark
        if row.is_saved:
            self.is_recovered = False
        if not self.is_recovered and not self._boot_mark.exists():
            await finish_in_thread(self._boot_mark.touch)
        if row.is_saved:
            await finish_in_thread(lambda: mark.unlink(missing_ok=True))
        elif not mark.exists():
            await finish_in_thread(mark.touch)
        mounted = (e for e in row.claims if not (e.has_ended or e.container_id.startswith("ed-")))
        clients = {each.container_id: server_name_of(each.host_id) for each in mounted}
        if row.is_shared and clients:
            self._used_s = time.monotonic()
            places = self.directory.path, self.directory.directory / "nfs-clients"
            try:
                await finish_in_thread(
                    partial(self.server.serve, *places, clients, self._parts.tls_files)
                )
            except OSError as error:
                raise ContainerStartError(
                    f"host {row.host_name} cannot serve {row.title} through NFS: {error}",
                    hint=f"it needs no NFS after hostctl volume convert {row.name} --one-host",
                ) from error
        elif self.server.directory.exists():
            self.server.order(clients={})
            if not row.is_shared or time.monotonic() > self._used_s + SERVER_IDLE_S:
                await finish_in_thread(self.server.stop)

    async def delete_unless(self, is_needed: Callable[[LiveRow | None], bool]) -> bool:
        """Delete the directory, unless the state has changed. Return whether it is gone."""
        async with self._saving, self._serving:
            await self._parts.store.barrier()
            if is_needed(await self._parts.store.live_volumes.get(self.id)):
                return False
            await finish_in_thread(self.server.stop)
            await finish_in_thread(self.directory.delete)
            await finish_in_thread(partial(self._boot_mark.unlink, missing_ok=True))
            return True

    async def change(self, request: Request) -> int:
        """Make a client's change under a claim of its own, and return the new version."""
        parts, claim = self._parts, new_id("ed")
        self.incoming += request.images
        try:
            await parts.claim(await self.row(), claim, "an upload or a removal", writes=True)
            await self.prepare()
            for image in request.images:
                await parts.fs.have_index(image)
            async with self._saving:
                reader = BlockingReader(parts.fs.reader)
                await finish_in_thread(partial(self._change, request, reader))
        finally:
            for image in request.images:
                self.incoming.remove(image)
            await parts.end_claim(self.id, claim)
        try:
            return await self.save("keep", request.request_id)
        except Error:
            if request.action == "apply":
                raise
            return (await parts.writer.newest(self.id))[0]  # The disk may still be too full.

    def _change(self, request: Request, reader: BlockingReader) -> None:
        if request.action == "remove":
            self.directory.remove(request.path, is_recursive=request.is_recursive)
        elif (layer := layer_between(self._parts.images, *request.images)) is not None:
            self.directory.apply(self._parts.images, layer, reader)

    def cancel_saves(self) -> None:
        """Keep a long save from delaying the daemon's stop. The next daemon saves those files."""
        if self._saver is not None:
            self._saver.reader.is_cancelled = True

    async def save_if_due(self) -> None:
        """Save soon after a writer has ended, and from time to time while writers run."""
        row, now_s = await self.row(), time.monotonic()
        if row.is_saved:
            self._saved_s, self._rest_s = now_s, 0.0
            return
        if self._parts.pending.is_retried(self.name):
            return
        pause_s = QUOTA_EVERY_S if await self._parts.writer.has_quota(self.id) else SAVE_EVERY_S
        if any(each.has_ended for each in row.claims) and not (row.status.problem and row.users):
            pause_s = UNSETTLED_EVERY_S if row.status.problem else 0
        if now_s >= self._saved_s + max(pause_s, self._rest_s if row.users else 0):
            await self.save("save")

    async def save(self, action: Action, request_id: str = "") -> int:
        """Make a version of all that was written before the call, and return its number."""
        asked_s = time.monotonic()
        async with self._saving:
            row, began_s = await self.row(), time.monotonic()
            is_done = action == "save" and self._began_s > asked_s
            if is_done or (row.is_saved and not self.directory.path.is_dir()):
                return (await self._parts.writer.newest(self.id))[0]
            try:
                with storage_errors():
                    if not self.directory.path.is_dir():
                        await self.prepare()
                    version = await self._save(row, action, request_id)
            except (Error, OSError) as error:
                source = LiveSource(self._parts.store, row, partial(self.save, "save"))
                if row.users:
                    self._parts.pending.note_failed(source.subject, error)
                elif not isinstance(error, DaemonStoppedError):
                    self._parts.pending.add(source, error)
                why = error.text if isinstance(error, Error) else error.strerror
                await self._report(problem=f"its latest files are not saved in the cluster: {why}")
                raise
            finally:
                self._saved_s = time.monotonic()
                self._rest_s = SAVE_SHARE * (self._saved_s - began_s)
            self._began_s = began_s
            if self._parts.pending.note_saved(self.name):
                await self._parts.pending.report()
            return version

    async def _save(self, row: LiveRow, action: Action, request_id: str) -> int:
        parts, at_us = self._parts, now_us()
        number, newest = await parts.writer.newest(self.id)
        if self.directory.saved() in (None, newest):
            await parts.fs.have_index(newest)
        with self._sizes.while_saving(self.name):
            image, status = await self._read(row, is_last=action == "hand_over")
        if self.is_recovered and number and image != newest:
            await self._keep_last_save(row, newest, image)
        if image != newest or action == "hand_over":
            after = newest if number and action != "hand_over" else None
            await parts.secure(image, after=after, writer=self.id)
        settled = tuple(each.container_id for each in row.claims if each.has_ended)
        assert self._saver is not None, self.name
        reader = self._saver.reader
        if not reader.is_complete or (status.problem and not row.users):
            settled = ()  # Some claim must remain until a save has read every file.
        manifest = parts.images.manifest(image)
        is_needless = action == "save" and image == newest and not settled
        if not reader.is_complete:
            at_us = row.saved_at_us  # The copy is as old as the file that it lacks.
        command = SaveLiveVolume(
            at_us=at_us,
            volume_id=self.id,
            epoch=row.epoch,
            image_id=image,
            entries=manifest.entries,
            size_bytes=manifest.size_bytes,
            is_draft=bool(row.job_id) or (action == "save" and not settled),
            settled=settled,
            has_checkpoint=self._has_new_checkpoint,
        )
        version: object = number
        if not is_needless or at_us - row.saved_at_us > QUOTA_EVERY_S * 1e6:
            version = await parts.store.propose_once(command, request_id)
        assert isinstance(version, int), version
        self._has_new_checkpoint = False
        reader.check_complete()
        self.is_recovered = False
        excess = await self._check_quotas(row, manifest.size_bytes)
        await self._report(problem=status.problem, wal_file=status.wal_file, excess=excess)
        await self.keep_serving()
        return version

    async def _keep_last_save(self, row: LiveRow, saved: ImageId, recovered: ImageId) -> None:
        """Keep the version before a reboot, since the recovered files may be torn."""
        parts = self._parts
        await parts.fs.have_index(saved)
        manifest = parts.images.manifest(saved)
        await parts.store.propose(
            SaveLiveVolume(
                at_us=row.saved_at_us,
                volume_id=self.id,
                epoch=row.epoch,
                image_id=saved,
                entries=manifest.entries,
                size_bytes=manifest.size_bytes,
                is_draft=False,
                settled=(),
            )
        )
        changes = await asyncio.to_thread(layer_between, parts.images, saved, recovered)
        if changes is not None:
            await parts.writer.keep_shrunk(self.id, lambda _: changes)

    async def _read(self, row: LiveRow, *, is_last: bool) -> tuple[ImageId, LiveStatus]:
        """Store the changed files, and find what their users must know."""
        updates: list[Node | None] = []
        read = partial(self._read_once, updates, self._parts.fs.blob_losses(), is_last=is_last)
        image = await finish_in_thread(read)
        while row.job_id and row.users and updates[-1] and len(updates) < READINGS_MAX:
            image = await finish_in_thread(read)
        if row.follows_gang and row.users and updates[-1]:
            image = await self._read_held(row, read)
        return image, await finish_in_thread(partial(self._status, row, updates))

    async def _read_held(self, row: LiveRow, read: Callable[[], ImageId]) -> ImageId:
        """Return the files of one moment. A pass that takes too long shortens the next."""
        for limit_s in HOLDS_S:
            async with self._held(row):
                reading = asyncio.create_task(finish_in_thread(read))  # noqa: TID251 - awaited below
                try:
                    is_in_time = bool((await asyncio.wait([reading], timeout=limit_s))[0])
                except asyncio.CancelledError:
                    await finish(reading)
                    raise
            image = await reading
            if is_in_time:
                return image
        raise ConflictError(f"the ranks write more than can be read in a pause of {HOLD_S_MAX:g}s")

    def _held(self, row: LiveRow) -> AbstractAsyncContextManager[None]:
        if row.is_shared:
            return relay_held(self.server.directory)
        allocations = (self._parts.allocations.get(each.container_id) for each in row.claims)
        containers = (each.container for each in allocations if each is not None)
        return writers_frozen([each for each in containers if each and each.is_running])

    def _read_once(self, updates: list[Node | None], blob_losses: int, *, is_last: bool) -> ImageId:
        """Make one pass, and add what has changed since the one before to a list. Blocks."""
        directory = self.directory
        saver = self._saver = self._saver or DirectorySaver(
            self._parts.images,
            directory.path,
            saved=directory.saved(),
            cache_file=directory.stat_cache,
            locate=self._check.locate,
            volume=self.id,
        )
        saver.reader.allows_partial = True
        try:
            image = self._check.save(saver, blob_losses, is_last=is_last)
        except InterruptedError:
            raise DaemonStoppedError("the volume's host is stopping") from None
        updates.append(saver.last_update)
        if image != directory.saved():
            directory.note(image)
        return image

    def _status(self, row: LiveRow, updates: Sequence[Node | None]) -> LiveStatus:
        """Return what the users must know after these passes. Blocks."""
        directory, saver = self.directory, self._saver
        assert saver is not None, self.name
        if row.follows_gang:
            self._has_new_checkpoint |= any(map(self._parts.has_checkpoint, filter(None, updates)))
        databases = [row.status.wal_file.encode()] if row.status.wal_file else []
        has_other_owners = False
        for path, node in (entry for each in updates if each for entry in Tree(each).walk()):
            has_other_owners |= node.uid != 0
            if stat.S_ISREG(node.mode) and node.size and not node.size % SQLITE_PAGE_BYTES_MIN:
                databases.append(path[1:])
        saver.last_update = None
        if has_other_owners:
            directory.owners_mark.touch()
        problem, changing = "", saver.reader.changing
        if changing:
            named = sorted(path[1:] for path in changing)
            problem = (
                f"{files_text(named, len(changing))} changed while being saved, so the saved"
                " version may have an earlier or incomplete copy until the writing pauses"
            )
        wal_file = path_text(next(filter(directory.is_wal_database, databases), b""))
        return LiveStatus(problem=problem, wal_file=wal_file)

    async def _check_quotas(self, row: LiveRow, size_bytes: int) -> str:
        """Return a warning, and stop the writers if they ignore it. A disk cannot refuse them."""
        limits = await self._parts.store.volumes.limits(self.id)
        if (over := next((e for e in limits if e.used_bytes > e.size_bytes), None)) is None:
            self._smallest_bytes = math.inf
            return ""
        tolerance = max(over.size_bytes // TOLERANCE_SHARE, MIB)
        quota = f"a quota of {size_text(over.size_bytes)}"
        self._smallest_bytes = min(self._smallest_bytes, size_bytes)
        if size_bytes > self._smallest_bytes + tolerance:
            self._smallest_bytes = size_bytes
            await self.stop_writers(f"{row.title} went on growing beyond {quota}")
        return f"it is over {quota}; work that writes stops if it grows by {size_text(tolerance)}"

    async def stop_for_disk(self, size_bytes: int) -> None:
        """Stop the writers, because the volume fills this host's disk."""
        row = await self.row()
        await self.stop_writers(
            f"host {row.host_name} ran out of disk space while {row.title} grew to"
            f" {size_text(size_bytes)}"
        )

    async def stop_writers(self, reason: str) -> None:
        """Have every host end those containers of the volume that have been writing."""
        await self._report(stops=(await self.row()).status.stops + 1, stop_reason=reason)

    async def _report(self, **changes: object) -> None:
        async with self._reporting:
            row = await self.row()
            if (status := replace(row.status, **changes)) != row.status:
                await self._parts.store.propose(
                    ReportLiveVolume(
                        at_us=now_us(), volume_id=row.id, epoch=row.epoch, status=status
                    )
                )
