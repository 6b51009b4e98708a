"""Root file systems of containers: shared images below, a writable layer of its own on top.

    <run_dir>/fs             hostd-fs (FUSE): /fault and /data below EROFS roots, or /img/<image>
    <run_dir>/images/<id>    an image's index, mounted by the kernel (EROFS way); see ``layers.py``
    <run_dir>/rootfs/<name>  a root: overlay of a fresh upper directory, indexes, data layers
    <scratch>/<name>         that root's upper and work: in data_dir/rootfs, where that works

Guarantee: before a root is handed out, every blob of its images was found whole by this daemon, or
was fetched again, or the caller gets BlobCorruptError or BlobMissingError. A blob that goes missing
later is fetched when it is read, or the read fails with EIO; it is never "no such file". A read
waits while a holder is away (``fetching/waiting_reads.py``). A large image is mounted also if
blobs are lost, and after a reboot each of its blobs is verified at its first use (``checking/``).

Concurrency: all public methods run on the daemon's loop. System calls that may touch the FUSE mount
(an overlay looks its layers up) run in threads of this object, with a time limit, because hostd-fs
may hang. A mount whose caller was cancelled is taken away again when its thread is done with it.
"""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import errno
import os
import re
import shutil
import stat
import time
from collections.abc import Callable, Collection, Container, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Literal, NamedTuple

from hostd.errors import (
    AlreadyExistsError,
    ContainerStartError,
    Error,
    InvalidError,
    NotFoundError,
    StorageFullError,
    is_disk_full,
)
from hostd.fs import mounting, survivors, whiteouts
from hostd.fs.arrival import have_index, have_pieces
from hostd.fs.cas import CAS
from hostd.fs.changing import notes
from hostd.fs.changing.directory import ChangingDirectory
from hostd.fs.fetch import Fetcher, FetchStatistics
from hostd.fs.fetching.stat_ahead import StatAhead
from hostd.fs.garbage import Needed
from hostd.fs.image import ImageStore
from hostd.fs.index import Attributes
from hostd.fs.layers import SERVER_TIMEOUT_S, ImageLayers, Layer
from hostd.fs.mount_faults import MountFaults
from hostd.fs.mounting import OverlayLayers
from hostd.fs.mounts.hard_links import HardLinkFinder, HardLinks
from hostd.fs.ownership import Owner
from hostd.fs.probe import WRITABLE_LAYERS_FIX, Findings, FSMode, probe, problem_with_shift
from hostd.fs.retired_overlays import RetiredOverlays
from hostd.fs.saving.layer_record import LayerRecord
from hostd.fs.saving.linking import separate
from hostd.fs.saving.overlay import STUBS, stubs_of
from hostd.fs.saving.removing import Janitor
from hostd.fs.shifted import FIRST_ID, VIEWS_PREFIX, Shift
from hostd.fs.streaming.reader import ContentReader
from hostd.fs.supervisor import ServerOptions, Supervisor, SupervisorStatistics
from hostd.fs.survivors import Survivor
from hostd.fs.tracing import NoTraces, Records, TraceBook, Tracer
from hostd.fs.tree import Node
from hostd.fs.versions.census import Census
from hostd.fs.versions.flats import Flats
from hostd.idle.threads import ShrinkingThreads
from hostd.ids import Digest, ImageId, new_id
from hostd.linux import libc
from hostd.log import get_logger

log = get_logger(__name__)

MOUNT_TIMEOUT_S = 10.0
"""Of one overlay mount (0.3 ms); only a hanging hostd-fs gets near it."""

MOUNT_THREADS = 8

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,127}")

_GONE = (errno.ENOTCONN, errno.ECONNABORTED, errno.ENOENT, errno.ESTALE, errno.EIO)
"""What a mount over a hostd-fs that just died says, or over its mount point while it restarts."""

TRASH = "rootfs-trash"
"""Beside the scratch directory; emptied in the background."""


@dataclass(frozen=True, slots=True)
class RootFS:
    """A mounted root file system."""

    name: str
    path: Path
    upper: Path
    work: Path
    images: Sequence[ImageId]
    mounted_at_s: float
    """Time of the loop."""
    phases_us: Mapping[str, int]
    """image_index: blobs checked; mount: indexes mounted; overlay: this root made and mounted."""
    first_id: int = 0
    """What it shows root's files as; see ``shifted``."""
    owner: Owner | None = None
    """The account to which all its files appear to belong; see ``ownership``."""
    owned_copies: Sequence[ImageId] = ()
    """With an ``owner``, these are mounted in place of ``images``."""
    is_served_by_kernel: bool = False
    """Its look-ups do not go through hostd-fs. Not known of an adopted root."""
    is_durable: bool = False
    """It honours fsync, so its writable layer is worth reading after a power cut."""
    is_mounted: bool = True
    """False: only the writable layer is left, as after a reboot."""
    joined_links: Sequence[bytes] = ()
    """One path of each hard link that was put into its upper. Not known of an adopted root."""
    has_split_links: bool = False
    """It was to keep hard links together, and has too many. Not known of an adopted root."""

    @property
    def owner_id(self) -> int:
        """Return the id that a directory needs so that the container's main user can write it."""
        return self.first_id if self.owner is None else self.owner.uid


@dataclass(frozen=True, slots=True, kw_only=True)
class FileSystemStatistics:
    """Immutable counters."""

    mode: str
    why: str
    images_mounted: int
    rootfs: int
    fetch: FetchStatistics
    server: SupervisorStatistics


def _as_root(survivor: Survivor, scratch: Path, images: ImageStore) -> RootFS:
    own = scratch / survivor.name if survivor.is_shifted else survivor.upper.parent
    copies = []
    with contextlib.suppress(Error):  # The root goes on without the manifests.
        copies = [copy for each in survivor.images if (copy := images.manifest(each).owned_copy)]
    return RootFS(
        name=survivor.name,
        path=survivor.path,
        upper=own / survivor.upper.name,
        work=own / survivor.work.name,
        images=[each.original for each in copies] or survivor.images,
        owner=copies[0].owner if copies else None,
        owned_copies=survivor.images if copies else (),
        mounted_at_s=asyncio.get_running_loop().time(),
        phases_us={},
        first_id=FIRST_ID if survivor.is_shifted else 0,
        is_durable=not mounting.is_volatile(own / survivor.work.name),
    )


def scratch_directories(data_dir: Path, run_dir: Path) -> tuple[Path, Path]:
    """Return the directories in which writable layers may lie, the preferred one first."""
    return data_dir.resolve() / "rootfs", run_dir.resolve() / "scratch"


class _Way(NamedTuple):
    """How a root is mounted."""

    mode: FSMode
    data: Sequence[Path]
    metacopy: bool
    is_hidden: bool = False
    """``data`` are ordinary layers; see ``whiteouts.py``."""
    has_stubs: bool = False
    links: HardLinks = HardLinks()


_FUSE_WAY = _Way("fuse", data=(), metacopy=False)


class _RefusedError(ContainerStartError):
    """The kernel has refused a mount, which may still work in another way."""


class _ServerGoneError(_RefusedError):
    """A mount failed as it does when hostd-fs is dead."""


class FileSystem:
    """Makes and removes roots; keeps hostd-fs running."""

    def __init__(
        self,
        *,
        cas: CAS,
        images: ImageStore,
        data_dir: Path,
        run_dir: Path,
        mode: str,
        fetcher: Fetcher,
        traces: TraceBook | None = None,
        may_hide: bool = False,
    ) -> None:
        """``may_hide``: in the FUSE way, let the kernel serve images that are all here."""
        self.mode = mode
        self._may_hide = may_hide
        self.why = "not started"
        self._cas = cas
        self._images = images
        self._fetcher = fetcher
        self._run_dir = run_dir.resolve()
        self._whiteouts = self._run_dir / "images" / whiteouts.NAME
        self._scratch_candidates = scratch_directories(data_dir, run_dir)
        options = ServerOptions(
            run_dir=self._run_dir,
            cas=cas.root,
            directories=[each.root for each in cas.disks.added],
            fetch_timeout_s=fetcher.timeout_s,
        )
        self._supervisor = Supervisor(options, fetcher, self._note_fault)
        own = replace(options, run_dir=self._run_dir / "xattrs", xattrs=True)
        self._xattr_server = Supervisor(own, fetcher, self._note_fault)
        self._servers = (self._supervisor, self._xattr_server)
        self._faults = MountFaults()
        self.lost_connections = 0
        """This grows when hostd-fs is mounted anew, which breaks binds of changing directories."""
        cas.disks.is_served = lambda root: all(each.knows_directory(root) for each in self._servers)
        self._xattr_lock = asyncio.Lock()
        self._has_xattr_server = False
        self._tracer = Tracer(images, fetcher, self._supervisor, traces or NoTraces())
        self.reader = ContentReader(cas, fetcher)
        self._census = Census(images, cas.has)
        self._hard_links = HardLinkFinder(images)
        self._flats = Flats(
            images, fetcher, in_use=self._in_use, forget=self.forget_image, deleted=self._unwatch
        )
        images.derived.is_in_use = lambda _: True  # The surviving roots are not known yet.
        self._findings: Findings | None = None
        self._layers: ImageLayers | None = None
        self._roots: dict[str, RootFS] = {}
        self._shift: Shift | Literal[False] | None = None
        """False: this host cannot; None: nobody asked."""
        self._shift_lock = asyncio.Lock()
        self._threads = ShrinkingThreads(MOUNT_THREADS, "hostd-mount")
        self._janitor = Janitor(self._cas)
        self._stat_ahead = StatAhead()
        self.retired = RetiredOverlays()
        self.on_unsaved: Callable[[Path], None] = lambda _: None
        """Is given the writable layer of a root that cannot go, because it has a record."""

    # --- life ------------------------------------------------------------------------------------

    async def start(self, keep: Collection[str] = (), *, spare: Collection[Path] = ()) -> None:
        """Find out how to serve; go on with the hostd-fs of an earlier daemon, or start one.

        Args:
            keep: roots of containers that live on, by name; see ``adopt_rootfs``. Others go.
            spare: other mounts among the roots that stay.

        Raises:
            ContainerStartError: this host cannot serve images; the hint says what is missing.
        """
        try:
            await self._supervisor.start()
            if (self._run_dir / "xattrs" / "fs.pid").exists():
                await self._start_xattr_server()
            survivors = await self._in_thread(lambda: self._find_roots(keep))
            self._findings = await self._in_thread(lambda: self._prepare(survivors, spare))
        except BaseException:
            await self.close()
            raise
        self.mode, self.why = self._findings.mode, self._findings.why
        scratch = self._findings.scratch
        self._roots = {each.name: _as_root(each, scratch, self._images) for each in survivors}
        self.lost_connections += not self._supervisor.has_adopted
        for server in self._servers:
            if not server.has_adopted:
                self._faults.note(survivors, server.mountpoint, is_lost=True)
        self._tracer.adopt({s.name: s.recorded for s in survivors if s.recorded is not None})
        self._layers = ImageLayers(
            self._images,
            self._fetcher,
            self._server_for,
            directory=self._run_dir / "images",
            in_thread=self._in_thread,
            original_of=self._flats.original_of,
            is_server_new=not self._supervisor.has_adopted,
        )
        self._supervisor.finish_checks = self._layers.finish_checks
        layers, mode = self._layers, self._findings.hidden or self._findings.mode
        self._images.derived.is_in_use = lambda each: layers.holds(each) or each in self._in_use()
        await self._in_thread(lambda: layers.adopt(mode))
        await self._adopt_derived_indexes()
        if self._findings.hidden is not None:
            await self._in_thread(lambda: whiteouts.mount_whiteouts(self._whiteouts))
        log.info("images are served", mode=self.mode, why=self.why, kept=len(survivors))

    async def _adopt_derived_indexes(self) -> None:
        derived = self._images.derived
        for server in self._servers:
            for name, slot in list(server.slots.named.items()):
                is_derived = slot.path.parent == derived.directory
                if is_derived and not derived.is_in_use(ImageId(slot.path.name)):
                    server.drop_image(name)
        await asyncio.to_thread(derived.adopt)

    def adopt_rootfs(self, name: str) -> RootFS | None:
        """A root that ``start`` was told to keep, to be used like any other.

        None: it is not mounted any more. A broken one (``faults``) is kept for its writable layer.
        """
        return self._roots.get(name)

    def images_of(self, names: Collection[str]) -> set[ImageId]:
        """Return the images of those of these roots that are mounted."""
        return {image for name in self._roots.keys() & names for image in self._roots[name].images}

    def may_lack(self, image: ImageId) -> bool:
        """Return False if a mounted image is known to have all of its blobs on this host."""
        return self._layers is None or self._layers.may_lack(image)

    def root_of_layer(self, upper: Path) -> RootFS:
        """Return the root of a writable layer. One that is not mounted names no images."""
        name, work = upper.parent.name, upper.with_name("work")
        return self._roots.get(name) or RootFS(
            name=name,
            path=self._run_dir / "rootfs" / name,
            upper=upper,
            work=work,
            images=(),
            mounted_at_s=0.0,
            phases_us={},
            is_durable=not mounting.is_volatile(work),
            is_mounted=False,
        )

    async def run(self) -> None:
        """Supervise hostd-fs and fetch ahead, for ever."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._supervisor.run())
            tasks.create_task(self._fetcher.run())
            tasks.create_task(self.retired.run())

    async def close(self) -> None:
        """Unmount everything and end hostd-fs; containers must be gone. May be repeated."""
        if self._layers is not None:
            self._layers.close()
        async with contextlib.AsyncExitStack() as last_to_first:
            last_to_first.callback(self._tracer.close)
            last_to_first.callback(shutil.rmtree, self._run_dir / notes.TOP, ignore_errors=True)
            if self._shift:
                last_to_first.callback(self._shift.close)
                self._shift = None
            last_to_first.push_async_callback(asyncio.to_thread, self.retired.release)
            last_to_first.push_async_callback(asyncio.to_thread, self._janitor.close)
            last_to_first.push_async_callback(asyncio.to_thread, self._sweep)
            # With hostd-fs gone nothing can hang in a mount any more, so the threads end.
            last_to_first.push_async_callback(asyncio.to_thread, self._threads.shutdown)
            last_to_first.push_async_callback(self._supervisor.close)
            last_to_first.push_async_callback(self._xattr_server.close)
            last_to_first.push_async_callback(asyncio.to_thread, self._sweep)
            last_to_first.push_async_callback(asyncio.to_thread, self._stat_ahead.close)

    async def _server_for(self, image: ImageId) -> Supervisor:
        """The hostd-fs for an image of the FUSE way.

        Images with extended attributes, which are rare, have one of their own, started when the
        first one comes: the other need not be asked for attributes at all, which were half of the
        requests of an import.
        """
        if not (await asyncio.to_thread(self._images.manifest, image)).xattrs:
            return self._supervisor
        async with self._xattr_lock:
            if not self._has_xattr_server:
                await self._start_xattr_server()
        return self._xattr_server

    async def _start_xattr_server(self) -> None:
        (self._run_dir / "xattrs").mkdir(0o700, exist_ok=True)
        await self._xattr_server.start()
        self._fetcher.spawn(self._xattr_server.run())
        self._has_xattr_server = True

    def _find_roots(self, names: Collection[str]) -> Sequence[Survivor]:
        return list(survivors.find(self._run_dir / "rootfs", names))

    def _note_fault(self, mountpoint: Path, *, is_lost: bool) -> None:
        if is_lost and mountpoint == self._supervisor.mountpoint:
            self.lost_connections += 1
        self._faults.note(self._find_roots(self._roots), mountpoint, is_lost=is_lost)

    def faults(self) -> MountFaults:
        """Return which roots a failure of hostd-fs has harmed, as of this moment."""
        for server in self._servers:
            server.check_connection()
        return self._faults

    def _prepare(self, kept: Sequence[Survivor], spare: Collection[Path]) -> Findings:
        self._sweep(("rootfs", "probe"), spare=[*spare, *(survivor.path for survivor in kept)])
        for name, mode in (("images", 0o700), ("rootfs", 0o711)):
            (self._run_dir / name).mkdir(mode, parents=True, exist_ok=True)
        for scratch in self._scratch_candidates:
            trash = scratch.with_name(TRASH)
            trash.mkdir(0o700, parents=True, exist_ok=True)
            self._discard_all(scratch, trash, spare={survivor.name for survivor in kept})
        place, scratches = self._run_dir / "probe", self._scratch_candidates
        found = probe(place, scratches, wanted=self.mode, may_hide=self._may_hide)
        if found.scratch != scratches[0]:
            log.warning(
                "data_dir cannot hold writable layers, so containers write to run_dir",
                fix=WRITABLE_LAYERS_FIX,
            )
        return found

    def _discard_all(self, scratch: Path, trash: Path, *, spare: Collection[str]) -> None:
        """Empty the scratch directory; what lay there is deleted in the background."""
        scratch.mkdir(0o700, exist_ok=True)
        for path in scratch.iterdir():
            if path.name not in spare and not LayerRecord(path / "upper").exists():
                path.rename(trash / new_id("tr"))
        for path in trash.iterdir():
            self._janitor.remove_later(path)

    def _sweep(
        self,
        names: Sequence[str] = ("rootfs", "images", "probe", "xattrs"),
        *,
        spare: Collection[Path] = (),
    ) -> None:
        """Take away all mounts of roots and images, and their mount points."""
        for name in names:
            mounting.sweep(self._run_dir / name, spare=spare)
            # Only empty directories go: were a mount left, nothing below it may be deleted.
            top = self._run_dir / name
            for path in [*top.glob(f"{VIEWS_PREFIX}*/*"), *top.glob("*")]:
                with contextlib.suppress(OSError):
                    path.rmdir()

    # --- roots -----------------------------------------------------------------------------------

    async def prepare_image(self, image: ImageId) -> None:
        """Find an image's content whole, or fetch what is not, and mount it before it is needed.

        Raises:
            NotFoundError, BlobCorruptError, BlobMissingError, ContainerStartError: as
                ``mount_rootfs``.
        """
        with contextlib.suppress(NotFoundError):
            if self._images.manifest(image).needs_plain_copy:
                return  # Only a copy is mounted, when somebody needs it.
        try:
            way = await self._way([image])
            try:
                await self._ensure(image, way)
            except _RefusedError as error:
                log.warning("an image is served by hostd-fs instead", why=error.text)
                await self._ensure(image, _FUSE_WAY)
        except OSError as error:
            text = f"image {image} cannot be mounted: {error.strerror}"
            raise ContainerStartError(text) from error

    async def have_index(self, image: ImageId, *, is_suspect: bool = False) -> None:
        """Have the names and attributes of an image on this host, for whoever looks into it.

        Raises:
            NotFoundError, BlobCorruptError, BlobMissingError: they cannot be had.
        """
        await have_index(self._images, self._fetcher, image, is_suspect=is_suspect)

    async def complete_image(self, image: ImageId) -> None:
        """Have every blob of an image on this host, for whoever reads them without a mount.

        Raises:
            NotFoundError, BlobCorruptError, BlobMissingError: it cannot be had whole.
        """
        await self.have_index(image)
        is_patched = self._images.manifest(image).patches
        look = self._census.lacking if is_patched else self._images.blob_sizes
        await self._fetcher.fetch_all(await asyncio.to_thread(look, image))

    async def plain_image(self, image: ImageId) -> ImageId:
        """An image that may be patched, as one that can be mounted; see ``Flats.of``."""
        await self.have_index(image)
        return await self._flats.of(image)

    async def remake_plain_image(self, image: ImageId, wanted: Collection[ImageId]) -> None:
        """Have the result of an earlier daemon's ``plain_image``, whose id is among ``wanted``."""
        await self.have_index(image)
        await self._flats.remake(image, wanted)

    async def have_pieces(self, image: ImageId, change: Node | None = None) -> None:
        """Have all that a new index of a patched image needs; errors as ``have_blob``."""
        await have_pieces(self._images, self._fetcher, image, change)

    async def mount_rootfs(  # noqa: PLR0913 - independent options, all of them keywords
        self,
        name: str,
        layers: Sequence[ImageId],
        *,
        is_shifted: bool = False,
        function: str | None = None,
        records: Records = "always",
        owner: Owner | None = None,
        follows: bool = False,
        is_durable: bool = False,
        joins_links: bool = False,
    ) -> RootFS:
        """Make a root from images, top first, with a fresh writable layer of its own.

        Args:
            name: unique; a part of paths.
            layers: the images.
            is_shifted: show it with the owners that a container with a user namespace needs, where
                this host can; ``first_id`` tells.
            function: what will start there. Its first start is traced; for later ones, what that
                start read is fetched before it is asked for.
            records: whether that first start gets a recording root (``tracing.py``).
            owner: all files appear to belong to this account; it replaces ``is_shifted``.
            follows: newer files will be put into it while it is mounted (``following/``).
            is_durable: see ``RootFS``.
            joins_links: hard links of the top image stay one file (``mounts/hard_links.py``).

        Raises:
            NotFoundError: there is no such image. BlobCorruptError, BlobMissingError: an image's
            content is damaged or absent, and no source
                has it.
            StorageFullError: no space for the writable layer, or for a fetched blob.
            ContainerStartError: the mount failed or took too long.
            AlreadyExistsError, InvalidError: the name is taken, or is none.
        """
        root = replace(self._claim(name, layers), is_durable=is_durable)
        try:
            started = time.perf_counter_ns()
            if owner is not None:
                root = await self._with_owner(root, owner)
                layers, is_shifted = root.owned_copies, False
            way = await self._way(layers)
            if is_shifted and not way.is_hidden and await self._can_shift(way.mode):
                root = replace(root, first_id=FIRST_ID)
            mount = partial(
                self._mount_in_way,
                root,
                started,
                function=function,
                records=records,
                follows=follows,
                joins_links=joins_links,
            )
            try:
                root = await mount(way)
            except _RefusedError as error:
                # hostd-fs cannot shift owners, and a failed mount must not weaken a sandbox.
                if way.mode == "fuse" or root.first_id:
                    raise
                log.warning("a root is served by hostd-fs instead", root=name, why=error.text)
                self._tracer.let_go(name)
                root = await mount(_FUSE_WAY)
        except BaseException:
            del self._roots[name]
            self._tracer.let_go(name)
            raise
        self._roots[name] = root
        return root

    async def _mount_in_way(
        self,
        root: RootFS,
        started_ns: int,
        way: _Way,
        *,
        function: str | None,
        records: Records,
        follows: bool,
        joins_links: bool,
    ) -> RootFS:
        """Mount a claimed root in one way, and return it with the times of its phases."""
        layers = root.owned_copies or root.images
        if follows:
            way = way._replace(metacopy=True, has_stubs=bool(way.data))
        with self._ready_layers.pinned(layers, way.mode) as pinned:
            mount_ns = sum([await self._ensure(image, way) for image in layers])
            ensured = time.perf_counter_ns()
            await asyncio.to_thread(self._images.note_use, *layers)
            if joins_links:
                original = self._flats.original_of(layers[0])
                links = await asyncio.to_thread(self._hard_links.find, layers[0], original)
                way = way._replace(links=links, metacopy=way.metacopy or bool(links.files))
            if way.mode != "fuse" and any(layer.needs_check_layer for layer in pinned):
                way = way._replace(data=(self._supervisor.mountpoint / "check", *way.data))
            if function is not None:
                way, pinned = await self._traced(root, function, records, way, pinned)
            await self._mount(root, pinned, way)
        phases = {
            "image_index": (ensured - started_ns - mount_ns) // 1000,
            "mount": mount_ns // 1000,
            "overlay": (time.perf_counter_ns() - ensured) // 1000,
        }
        return replace(
            root,
            phases_us=phases,
            is_served_by_kernel=way.mode != "fuse",
            joined_links=[each.paths[0] for each in way.links.files],
            has_split_links=not way.links.is_complete,
        )

    async def _ensure(self, image: ImageId, way: _Way) -> int:
        try:
            return await self._ready_layers.ensure(image, way.mode)
        except OSError as error:
            if isinstance(error, Error):  # A fetch has failed, which no other way would mend.
                raise
            raise _RefusedError(f"image {image} cannot be mounted: {error.strerror}") from error

    def stat_ahead(self, root: RootFS, directory: Path, *, volume: str) -> None:
        """Look up the files below a directory of a volume's root, in the background."""
        if root.is_served_by_kernel:
            entries = self._images.manifest(root.images[0]).entries
            self._stat_ahead.begin(root.name, directory, volume=volume, entries=entries)

    async def unmount_rootfs(self, rootfs: RootFS, *, keep_upper: bool = False) -> None:
        """Take a root away; its writable layer is deleted in the background, unless it is kept.

        May be repeated; a layer that was kept goes with a second call. A root whose layer has a
        record (``saving/layer_record.py``) stays, and is given to ``on_unsaved``.
        """
        self._stat_ahead.end(rootfs.name)
        if not keep_upper and LayerRecord(rootfs.upper).exists():
            self.on_unsaved(rootfs.upper)
            return
        await self._in_thread(lambda: self._remove(rootfs, keep_upper=keep_upper))
        self._roots.pop(rootfs.name, None)
        self._faults.forget(rootfs.name)
        await self._tracer.finish(rootfs.name)
        self._tracer.let_go(rootfs.name)

    async def changing_directory(self, name: str, owner: Owner | None) -> ChangingDirectory:
        """Return the changing directory of this name, which an earlier daemon may have made."""
        return await asyncio.to_thread(ChangingDirectory, self._run_dir, name, owner)

    async def wait_served(self) -> None:
        """Wait for a hostd-fs that restarts. Raises ContainerStartError if that takes too long."""
        await self._supervisor.wait_ready(SERVER_TIMEOUT_S)

    def fetch_failure(self, *, since: RootFS) -> Error | None:
        """The last blob or chunk that somebody read and that could not be had.

        Args:
            since: only failures after this root was mounted.
        """
        return self._fetcher.last_failure(since.mounted_at_s)

    async def have_blob(self, d: Digest) -> None:
        """Make sure that a blob is on this host, from another one if need be.

        Raises:
            BlobMissingError, BlobCorruptError, HolderAwayError: it cannot be had.
        """
        await self._fetcher.fetch(d)

    async def have_blobs(self, sizes: dict[Digest, int]) -> None:
        """Make sure that many blobs are on this host; errors as ``have_blob``."""
        await self._fetcher.fetch_all(sizes)

    def blob_losses(self) -> int:
        """Return a number that grows whenever a blob of this host is deleted or written to."""
        return self._ready_layers.blob_losses()

    def whole_blobs(self) -> Container[Digest]:
        """Return blobs of recently mounted images that are known to be here and whole."""
        return self._ready_layers.whole_blobs()

    async def forget_image(self, image: ImageId) -> None:
        """Let go of an image that is about to be deleted; roots made from it go on."""
        await self._ready_layers.forget(image)

    async def release_index(self, image: ImageId) -> None:
        """Free the derived index of an image that a build has superseded, unless a root uses it."""
        if image not in self._in_use() and self._layers is not None:
            await self._layers.release(image)

    async def needed(self) -> Needed:
        """What the present roots are made of must not be collected (``GarbageRoots``)."""
        return Needed(cached_images=self._in_use())

    def _in_use(self) -> frozenset[ImageId]:
        roots = list(self._roots.values())  # Other threads ask too.
        return frozenset(image for root in roots for image in (*root.images, *root.owned_copies))

    def expect_deletions(self) -> None:
        """Blobs were deleted on purpose: no reason to look at every image again."""
        self._census.forget()
        self._unwatch()

    async def let_go_of_deleted(self) -> None:
        """Free the space of deleted blobs: an overlay keeps every file that it has looked up."""
        self.expect_deletions()

        def drop_names(paths: Sequence[Path]) -> None:
            for path in paths:
                with contextlib.suppress(OSError):  # It is not mounted yet, or not any more.
                    libc.drop_cached_names(os.fsencode(path))

        paths = [root.path for root in self._roots.values()]
        await self._in_thread(lambda: drop_names(paths))

    def _unwatch(self) -> None:
        if self._layers is not None:
            self._layers.expect_deletions()

    def mounted_images(self) -> list[ImageId]:
        """Those that were used lately."""
        return self._layers.ready() if self._layers else []

    def statistics(self) -> FileSystemStatistics:
        """Counters since the start."""
        return FileSystemStatistics(
            mode=self.mode,
            why=self.why,
            images_mounted=len(self.mounted_images()),
            rootfs=len(self._roots),
            fetch=self._fetcher.statistics(),
            server=self._supervisor.statistics(),
        )

    def _claim(self, name: str, layers: Sequence[ImageId]) -> RootFS:
        if _NAME.fullmatch(name) is None:
            raise InvalidError(f"{name!r} is no name for a root file system")
        if not layers:
            raise InvalidError("a root file system needs at least one image")
        if name in self._roots:
            raise AlreadyExistsError(f"root file system {name} exists already")
        own = self._found.scratch / name
        path = self._run_dir / "rootfs" / name
        root = self._roots[name] = RootFS(
            name=name,
            path=path,
            upper=own / "upper",
            work=own / "work",
            images=tuple(layers),
            mounted_at_s=asyncio.get_running_loop().time(),
            phases_us={},
        )
        return root

    @property
    def _found(self) -> Findings:
        if self._findings is None:
            raise ContainerStartError("the file system service is not started")
        return self._findings

    @property
    def _ready_layers(self) -> ImageLayers:
        if self._layers is None:
            raise ContainerStartError("the file system service is not started")
        return self._layers

    # --- within ----------------------------------------------------------------------------------

    async def _way(self, images: Sequence[ImageId]) -> _Way:
        """How to mount a root of these images."""
        found, depth, served = self._found, len(images), self._supervisor.mountpoint
        disks = await self._cas.disks.readable()
        objects, late = [each.objects for each in disks], [each.late for each in disks]
        data = (*objects, served / "fault", *late, served / "data")
        if found.hidden is not None:
            fits = [await self._ready_layers.can_hide(each, found.hidden) for each in images]
            if all(fits):
                return _Way(found.hidden, data=data, metacopy=True, is_hidden=True)
        if found.mode == "fuse":
            return _FUSE_WAY
        return _Way(found.mode, data=data, metacopy=found.metacopy or depth > 1)

    async def _can_shift(self, mode: FSMode) -> bool:
        """Whether roots can have shifted owners; found out by doing, once."""
        if mode == "fuse":
            return False
        async with self._shift_lock:
            if self._shift is None:
                try:
                    self._shift = await self._in_thread(self._try_shift)
                except OSError as error:
                    log.warning("no user namespaces for sandboxes here", why=str(error))
                    self._shift = False
        return self._shift is not False

    def _try_shift(self) -> Shift:
        """In a thread: mount a small root with shifted owners."""
        shift = Shift()
        try:
            if problem := problem_with_shift(self._run_dir / "probe", self._found, shift):
                raise OSError(errno.EOPNOTSUPP, problem)
            return shift
        except BaseException:
            shift.close()
            raise

    async def _with_owner(self, root: RootFS, owner: Owner) -> RootFS:
        """Make the owned copies of a claimed root's images. Each is in use as soon as it exists."""
        for image in root.images:
            await self.have_index(image)
            self._images.note_use(image)
            copies = (*root.owned_copies, await self._flats.of(image, owner))
            root = self._roots[root.name] = replace(root, owner=owner, owned_copies=copies)
        return root

    async def _traced(
        self, root: RootFS, function: str, records: Records, way: _Way, layers: Sequence[Layer]
    ) -> tuple[_Way, Sequence[Layer]]:
        """Replay what the function's start reads; if that is unknown, have this one noted."""
        if way.mode == "fuse" and layers[-1].path.parents[1] != self._supervisor.mountpoint:
            records = "never"  # Of the other hostd-fs; its images are few.
        if way.mode == "fuse" and root.owner is not None:
            records = "never"  # A recording would be served from the original's index.
        if records == "large" and (way.mode == "fuse" or way.is_hidden):
            records = "never"  # In these ways, a recording root is slower for all of its life.
        image = root.images[-1]
        recording = await self._tracer.begin(
            root.name, image, function, way.mode, records=records, is_cold=layers[-1].may_lack
        )
        if recording is None:
            return way, layers
        if way.mode == "fuse":
            index = self._images.index_path(image)
            path = await self._supervisor.serve_recorded(recording.name, index)
            return way, [*layers[:-1], replace(layers[-1], path=path)]
        noted = self._supervisor.mountpoint / "rec" / recording.name
        return way._replace(data=(noted, *way.data)), layers

    async def _mount(self, root: RootFS, layers: Sequence[Layer], way: _Way) -> None:
        """Make the directories and the overlay; once more when hostd-fs died under it."""
        await self._supervisor.wait_ready(SERVER_TIMEOUT_S)
        try:
            await self._attempt(root, layers, way)
        except _ServerGoneError:
            await self._supervisor.wait_replaced(SERVER_TIMEOUT_S)
            await self._attempt(root, layers, way)

    async def _attempt(self, root: RootFS, layers: Sequence[Layer], way: _Way) -> None:
        try:
            await self._mount_in_thread(root, layers, way)
        except OSError as error:
            if is_disk_full(error):
                raise StorageFullError("no space for a container's files") from error
            kind = _ServerGoneError if error.errno in _GONE else _RefusedError
            text = f"root file system {root.name} cannot be mounted: {error.strerror}"
            raise kind(text) from error

    async def _mount_in_thread(self, root: RootFS, layers: Sequence[Layer], way: _Way) -> None:
        lower = [layer.path for layer in layers]
        work = self._threads.submit(self._make_root, root, lower, way, layers[-1].root)
        waiting = asyncio.wrap_future(work)
        # How a mount ended that nobody waits for any more is nobody's error.
        waiting.add_done_callback(lambda done: done.cancelled() or done.exception())
        try:
            async with asyncio.timeout(MOUNT_TIMEOUT_S):
                await asyncio.shield(waiting)
        except builtins.TimeoutError:
            self._undo_later(work, root)
            text = f"root file system {root.name} was not mounted within {MOUNT_TIMEOUT_S} s"
            raise ContainerStartError(text, hint="hostd-fs hangs; try again") from None
        except asyncio.CancelledError:
            self._undo_later(work, root)
            raise

    def _undo_later(self, work: Future[None], root: RootFS) -> None:
        """Take a root away as soon as the thread that makes it is done with it."""
        work.add_done_callback(lambda _: self._threads.submit(self._remove, root, keep_upper=False))

    def _make_root(self, root: RootFS, lower: Sequence[Path], way: _Way, top: Attributes) -> None:
        """In a thread: directories and overlay; nothing is left when it fails."""
        if way.has_stubs:
            lower = [stubs_of(root.upper).parent, *lower]
        layers = OverlayLayers(
            lower=lower, data=way.data, upper=root.upper, work=root.work, is_durable=root.is_durable
        )
        if way.is_hidden:
            layers = replace(layers, lower=[self._whiteouts, *lower, *way.data], data=())
        try:
            root.upper.parent.mkdir(0o700)
            root.upper.mkdir()
            root.work.mkdir()
            root.path.mkdir()
            if way.has_stubs:
                stubs_of(root.upper).mkdir(parents=True)
                os.mknod(root.upper / STUBS, stat.S_IFCHR)
            way.links.write_to(root.upper)
            # The root directory of an overlay has the attributes of its upper directory.
            os.chown(root.upper, top.uid, top.gid)
            os.chmod(root.upper, stat.S_IMODE(top.mode))
            os.utime(root.upper, ns=(top.mtime_ns, top.mtime_ns))
            if root.first_id:
                assert isinstance(self._shift, Shift)
                self._shift.mount_overlay(root.path, layers, metacopy=way.metacopy)
            else:
                mounting.mount_overlay(root.path, layers, metacopy=way.metacopy)
        except BaseException:
            self._remove(root, keep_upper=False)
            raise

    def _remove(self, root: RootFS, *, keep_upper: bool) -> None:
        """In a thread: the mount goes now, the writable layer when the janitor comes to it."""
        if root.is_durable:
            self.retired.retire(root.path)
        else:
            mounting.unmount_or_detach(root.path)
        with contextlib.suppress(FileNotFoundError):
            root.path.rmdir()
        if keep_upper:
            separate(root.upper, self._cas)
        else:
            self._discard(root.upper.parent)

    def _discard(self, path: Path) -> None:
        """Move a directory aside and delete it in the background."""
        trash = path.parent.with_name(TRASH) / new_id("tr")
        with contextlib.suppress(FileNotFoundError):
            path.rename(trash)
            self._janitor.remove_later(trash)

    async def _in_thread[T](self, call: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._threads, call)
