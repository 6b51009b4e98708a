"""Finds an ended attempt's files of metrics in its saved layer and in its versions of volumes."""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import shutil
import stat
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from hostd.fs import CAS, FileSystem, ImageStore, Node, Tree
from hostd.fs.versions.compare import layer_between
from hostd.fs.versions.patches import composed
from hostd.fs.versions.patching import view_of
from hostd.fs.versions.pieces import pieces_of
from hostd.ids import ImageId
from hostd.jobs.input_changes import KEPT_AT
from hostd.jobs.results.places import Place, earlier_file, own_directories
from hostd.jobs.results.reading import FILES_MAX
from hostd.model import VolumeMount
from hostd.runtime.finishing import finish_in_thread
from hostd.store import Store
from hostd.store.work.job_records import JobAttemptRow, JobRow
from hostd.store.work.origins import Source

UNKNOWN_BYTES_MAX: Final = 256 << 20
"""So much is fetched of files that have given no points yet, since large ones are mostly data."""
CLOCK_ERROR_US: Final = 60_000_000
"""Files that are older than their attempt by more than this were only renamed or inherited."""


@dataclass(kw_only=True)
class SavedPlace(Place):
    """A directory of a saved tree. Only those files are read that ``copy`` has put on the disk."""

    tree: Tree
    root: Path = Path()
    _copies: dict[str, str] = field(default_factory=dict)

    def candidates(self) -> list[tuple[str, Node]]:
        """Return the files that the attempt's host would have chosen."""
        found = []
        for path in super().search(math.inf, from_top=True):
            node = self.tree.lookup(os.fsencode(path))
            if node and stat.S_ISREG(node.mode) and node.mtime_ns >= self.since_ns:
                found.append((path, node))
        return found

    def _list(self, path: str) -> tuple[list[str], list[str]]:
        node = self.tree.lookup(os.fsencode(path))
        children = node.children if node else {}
        return self._choose(path, ((os.fsdecode(name), children[name].is_dir) for name in children))

    def copy(self, cas: CAS, path: str, node: Node) -> None:
        """Join the pieces of a file, whose blobs are on this host, in a temporary file."""
        cas.check_data_disk(node.size)
        self._copies[path] = cas.scratch_name()
        with open(self._copies[path], "xb") as target:
            for piece in pieces_of(node):
                if piece.digest is None:
                    target.write(piece.data)
                    continue
                with open(cas.open(piece.digest), "rb") as source:
                    shutil.copyfileobj(source, target)
        os.utime(self._copies[path], ns=(node.mtime_ns, node.mtime_ns))

    def remove_copies(self) -> None:
        """Delete the temporary files."""
        while self._copies:
            Path(self._copies.popitem()[1]).unlink(missing_ok=True)

    def search(self, until_s: float, *, from_top: bool) -> Iterator[str]:
        """Yield the paths of the copied files."""
        yield from self._copies

    @contextlib.contextmanager
    def file(self, path: str) -> Iterator[int]:
        """Open the copy of a file."""
        with open(self._copies[path], "rb") as file:
            yield file.fileno()


@dataclass
class SavedFiles:
    """What the lab has kept of the places that one attempt could write to."""

    store: Store
    images: ImageStore
    fs: FileSystem
    job: JobRow
    attempt: JobAttemptRow
    places: list[SavedPlace] = field(default_factory=list)
    missing: list[str] = field(default_factory=list)
    """The places that cannot be read again, as people know them."""

    async def find(self, layers: dict[int, ImageId]) -> None:
        """Fill both lists, given the rank's layers by the numbers of their attempts."""
        await self._add_layer(layers)
        program = self.job.program
        for mount in program.mounts:
            if isinstance(mount, VolumeMount) and not mount.read_only:
                await self._add_volume(mount)
        if program.slurm is not None and program.slurm.user is not None:
            self.missing.append("its --output and --error")

    @property
    def _since_ns(self) -> int:
        return (self.attempt.started_at_us - CLOCK_ERROR_US) * 1_000

    async def _add_layer(self, layers: dict[int, ImageId]) -> None:
        number = self.attempt.number
        if number not in layers:
            if self.attempt.saved_at_us:
                self.missing.append("its files")
            return
        before = [layers[each] for each in sorted(layers) if each < number][-1:]
        below = [*before, *self.job.layers[:-1]]  # The last is the image, which may be deleted.
        for image in (layers[number], *below):
            await self.fs.have_index(image)
        view = await asyncio.to_thread(view_of, self.images, layers[number])
        if await asyncio.to_thread(view.tree.lookup, KEPT_AT.encode()):
            self.missing.append("what it wrote over its inputs")
        config = self.images.manifest(layers[number]).config
        tops = own_directories(
            config.workdir, config.env.get("HOSTD_OUTPUT", ""), config.env.get("HOME", "")
        )
        self.places += [
            SavedPlace(
                tree=view.tree,
                top=top,
                label=label,
                access=access,
                earlier=partial(earlier_file, self.images, below, ""),
                skipped={KEPT_AT, *tops},
                since_ns=self._since_ns,
            )
            for top, (label, access) in tops.items()
        ]

    async def _add_volume(self, mount: VolumeMount) -> None:
        commits = await self._commits(mount.volume_id)
        if commits is None:
            self.missing.append(mount.path)
            return
        changes = None
        for before, after in commits:
            for image in filter(None, (before, after)):
                await self.fs.have_index(image)
            changes = await asyncio.to_thread(self._with_commit, changes, before, after)
        if changes is not None:
            first = commits[0][0]
            place = SavedPlace(
                tree=Tree(changes),
                top=str(Path("/", mount.sub_path)),
                label=f"{mount.path.rstrip('/')}/",
                access=mount.volume_id,
                earlier=partial(earlier_file, self.images, [first] if first else [], ""),
                since_ns=self._since_ns,
            )
            self.places.append(place)

    async def _commits(self, volume_id: str) -> list[tuple[ImageId | None, ImageId]] | None:
        """Return the versions before and after each commit, or None if they are not all kept."""
        job, attempt = self.job, self.attempt
        if await self.store.live_volumes.get(volume_id) is not None:
            return None  # Its versions do not show who has written a file.
        commits = []
        for each in reversed(await self.store.volumes.versions(volume_id)):
            if each.writer == attempt.container_id:
                task = (job.id, attempt.position, attempt.rank)
                source = Source(*task, volume_id, each.version, each.image_id, job.owner, 0)
                if (before := await self.store.job_outputs.before(source)) is None:
                    return None
                commits.append((before[1], each.image_id))
        mounted = await self.store.job_volumes.read_by(job.id, attempt.position)
        written = {(each.attempt, each.volume_id) for each in mounted if each.is_written}
        return None if not commits and (attempt.number, volume_id) in written else commits

    def _with_commit(
        self, changes: Node | None, before: ImageId | None, after: ImageId
    ) -> Node | None:
        if before is None:
            return view_of(self.images, after).tree.root
        layer = layer_between(self.images, before, after)
        return changes if layer is None else composed(changes, layer)

    async def fetch(self, known: Collection[str]) -> None:
        """Copy the files of all places to the disk. The ``known`` ones have given points before."""
        left_bytes = UNKNOWN_BYTES_MAX
        for place in self.places:
            files = (await asyncio.to_thread(place.candidates))[: 2 * FILES_MAX]
            for path, node in sorted(files, key=lambda each: each[1].size):
                if place.shown(path) not in known:
                    if node.size > left_bytes:
                        place.problem = f"{place.shown(path)} is too large to be read again"
                        continue
                    left_bytes -= node.size
                pieces = pieces_of(node)
                await self.fs.have_blobs({each.digest: each.size for each in pieces if each.digest})
                await finish_in_thread(partial(place.copy, self.images.cas, path, node))

    def remove_copies(self) -> None:
        """Delete what ``fetch`` has copied. Blocks."""
        for place in self.places:
            place.remove_copies()
