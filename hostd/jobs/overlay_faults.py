"""Fails a job whose overlays have given it another result than a plain directory would.

That is the case when it changes an older file that one of its processes has mapped, and when it
changes one name of a hard link that could not be joined (``fs/mounts/``). The job runs to its end
and keeps its files, but gets no further attempt, which would go on from the wrong results.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from hostd.clock import scaled
from hostd.errors import Error
from hostd.fs import RootFS
from hostd.fs.mounts.changed_copies import ChangedCopies
from hostd.fs.mounts.copy_ups import read_note
from hostd.fs.mounts.hard_links import LINKS_MAX
from hostd.fs.tree import split
from hostd.jobs.elsewhere import JobScope
from hostd.jobs.saved_state import SavedPaths
from hostd.log import get_logger
from hostd.model import VolumeMount
from hostd.model.conflicts import files_text
from hostd.model.jobs import JobProgram
from hostd.runtime.allocation import Allocation
from hostd.runtime.finishing import finish_in_thread
from hostd.store.work.jobs import AttemptEnd

if TYPE_CHECKING:
    from hostd.jobs.attempt import Jobs

log = get_logger(__name__)

CHECK_EVERY_S: Final = scaled(5.0)
CHECK_SHARE: Final = 20
"""The checks take at most one part in so many of the time."""
NOTE: Final = "copy-ups"
"""The note lies beside the upper directory of the job's root."""
LIVE_VOLUMES: Final = "a live volume has no such limit: hostctl volume create NAME --live"
_MAPPED: Final = (
    "it changed {files} while a process had it mapped into memory, and that mapping went on showing"
    " the old content; open the file for writing once before it is mapped, or save it under a new"
    f" name and rename that; {LIVE_VOLUMES}"
)
_SPLIT: Final = (
    "it changed {files}, but other names of the same hard link kept the old content, because there"
    f" are more than {LINKS_MAX:,} hard links; {LIVE_VOLUMES}"
)


@dataclass(frozen=True, slots=True)
class _Place:
    """An overlay, and where the job sees which of its directories. Neither path ends with a /."""

    root: RootFS
    target: bytes = b""
    sub_path: bytes = b""
    volume_id: str = ""

    def inner(self, path: bytes) -> bytes | None:
        """Return the overlay's name of one of the job's paths, if it can lie there."""
        is_inside = path.startswith(self.target + b"/")
        return self.sub_path + path.removeprefix(self.target) if is_inside else None

    def outer(self, path: bytes) -> bytes:
        """Return the job's name of a path of the overlay."""
        return self.target + path.removeprefix(self.sub_path)


class OverlayFaults:
    """The faults of one attempt. Its methods run on the loop."""

    def __init__(
        self, jobs: Jobs, allocation: Allocation, program: JobProgram, say: Callable[[str], None]
    ) -> None:
        self._allocation = allocation
        self._program = program
        self._say = say
        self._attachments = jobs.parts.allocations.attachments
        self._copy_ups = jobs.copy_ups
        self._images = jobs.images
        self._store = jobs.store
        self._generation = -1
        self._watched: set[str] = set()
        self._told: set[tuple[str, bytes]] = set()
        self._first_fault = ""

    async def watch(self, *, is_before_start: bool = False) -> None:
        """Watch the container and its present overlays, unless they are watched already."""
        container, copy_ups = self._allocation.container, self._copy_ups
        if container is None or not container.cgroup:
            return
        if self._generation != copy_ups.generation:
            self._generation, self._watched = copy_ups.generation, set()
            cgroup = min(container.cgroup.paths)
            self._allocation.stack.callback(copy_ups.forget_container, cgroup)
            await copy_ups.watch_container(cgroup, self._note())
        for root in (each.root for each in self._places() if each.root.name not in self._watched):
            self._watched.add(root.name)
            try:
                copy_ups.watch_overlay(root, is_unused=is_before_start)
            except OSError as error:
                log.warning("a job is not checked for outdated mappings", why=str(error))

    async def run_until(self, has_ended: asyncio.Event, paths: SavedPaths) -> None:
        """Check now and then, and once more when the job has ended."""
        pause_s, is_last = CHECK_EVERY_S, False
        while not is_last:
            if not has_ended.is_set():
                await self.watch()  # After an adoption, or when a reload has made a new overlay.
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(pause_s):
                    await has_ended.wait()
            started_s, is_last = time.monotonic(), has_ended.is_set()
            try:
                await self._check(paths, is_last=is_last)
            except (Error, OSError) as error:
                log.warning("a job's changed files are not checked", why=str(error))
            pause_s = max(CHECK_EVERY_S, CHECK_SHARE * (time.monotonic() - started_s))

    def judged(self, end: AttemptEnd) -> AttemptEnd:
        """Return an attempt's end, which is a failure if it has had wrong content."""
        if not self._first_fault or end.outcome in ("cancelled", "lost"):
            return end
        reason = f"{end.reason}; {self._first_fault}"
        return replace(end, outcome="failed", reason=reason, is_final=True)

    def _note(self) -> Path:
        assert self._allocation.root is not None, self._allocation.id
        return self._allocation.root.upper.with_name(NOTE)

    def _places(self) -> list[_Place]:
        """Return the overlays that the job can write to."""
        assert self._allocation.root is not None, self._allocation.id
        places, inputs = [_Place(self._allocation.root)], self._program.input_volumes()
        for mount in self._program.mounts:
            if not isinstance(mount, VolumeMount) or self._attachments is None:
                continue
            if mount.read_only and mount.path not in inputs:
                continue
            for overlay in self._attachments.overlays_of(self._allocation.id, mount.volume_id):
                target, sub_path = _absolute(mount.path), _absolute(mount.sub_path)
                places.append(_Place(overlay.root, target, sub_path, mount.volume_id))
        return places

    async def _check(self, paths: SavedPaths, *, is_last: bool) -> None:
        if not self._note().exists():
            return
        for place in self._places():
            found = await finish_in_thread(partial(self._search, place, is_last=is_last))
            for text, files in found.items():
                if new := [e for e in map(place.outer, files) if (text, e) not in self._told]:
                    self._told.update((text, path) for path in new)
                    fault = text.format(files=await self._files_text(place, new, paths))
                    self._first_fault = self._first_fault or fault
                    self._say(f"this job will count as failed: {fault}")

    def _search(self, place: _Place, *, is_last: bool) -> dict[str, list[bytes]]:
        """Return the files for each kind of fault. This blocks."""
        inner = cache(lambda paths: frozenset(filter(None, map(place.inner, paths))))
        copy_ups = {inode: inner(paths) for inode, paths in read_note(self._note())}
        copies = ChangedCopies(self._images, place.root, copy_ups)
        return {
            _MAPPED: copies.mapped(follows_renames=is_last),
            _SPLIT: copies.linked() if is_last and place.root.has_split_links else [],
        }

    async def _files_text(self, place: _Place, files: Sequence[bytes], paths: SavedPaths) -> str:
        """Name the files, except the private ones, which a shared job's readers do not get."""
        if not place.volume_id:
            scope = JobScope(paths)  # Its optional part is private.
            return files_text([each for each in files if not scope.is_optional(each)], len(files))
        return files_text(files)


def _absolute(path: str) -> bytes:
    return b"".join(b"/" + name for name in split(os.fsencode(path)))
