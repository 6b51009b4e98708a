"""Images as lower directories of overlays: checked once, mounted once, shared by all roots.

Where the kernel serves images, an index is mounted at <run_dir>/images/<id>, as it is (EROFS) or
laid out in a tmpfs; in the FUSE way hostd-fs is told to serve it. Roots of one host may use both.
Before that, every blob of the image is looked at: a blob whose stamp is as it was when it was last
hashed is whole (4 µs), any other is hashed, and what is damaged or missing is fetched, all of it at
the same time. Blobs that the check of another image found whole are skipped until one is touched,
and so are those that it found absent until they arrive.
An extended image whose index was found whole needs only the blobs of its patches checked.
A large image is checked by ``checking/large_images.py`` instead.

Concurrency: on the daemon's loop. Each image has a lock, held while it is checked, mounted or let
go; ``is_ready`` and ``is_checked`` are read without the lock. Who mounts an overlay pins its images
first: an image without pins may be unmounted, since overlays keep what they were mounted from.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import stat
import threading
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Container, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from hostd.errors import BlobCorruptError, BlobError, BlobMissingError, Error, NotFoundError
from hostd.fs import mounting, whiteouts
from hostd.fs.arrival import have_index
from hostd.fs.checking.findings import Finding, hash_slowly
from hostd.fs.checking.large_images import LargeImages, is_large
from hostd.fs.fetch import Fetcher
from hostd.fs.image import ImageStore
from hostd.fs.index import Attributes, IndexReader
from hostd.fs.probe import FSMode, KernelMode, mount_index
from hostd.fs.supervisor import Supervisor
from hostd.fs.watch import BlobWatch
from hostd.ids import Digest, ImageId, hex_of
from hostd.log import get_logger

log = get_logger(__name__)

READY_MAX = 256
"""Images kept mounted. Each is a superblock in the kernel, or a mapping in hostd-fs."""

DERIVED_BYTES_MAX = 512 << 20
"""The derived indexes of mounted images take at most so much of the disk, unless roots use them."""

WHOLE_INDEXES_MAX = 64

AT_ONCE_ENTRIES_MAX = 1_000
"""A root that hostd-fs can serve too waits for the tmpfs of an image with so many (30 ms)."""

WHOLE_BLOBS_MAX = 50_000
"""So many blobs are remembered as whole from one image's check to the next, in about 8 MiB."""

ABSENT_BLOBS_MIN = 1_000
"""From so many on, an image's absent blobs are remembered for the check of its next version."""

LOOKS_ON_LOOP = 1_000
"""The stamps of more blobs are looked up in a thread."""

SERVER_TIMEOUT_S = 10.0
"""How long an image waits for a hostd-fs that restarts (0.3 s)."""

_NO_ATTRIBUTES = Attributes(stat.S_IFDIR | 0o755, 0, 0, 0, 0, 2, 0)


_Key = tuple[ImageId, FSMode]
_MODES: tuple[FSMode, ...] = ("erofs", "tmpfs", "fuse")


@dataclass(slots=True)
class Layer:
    """What this daemon knows of an image: nothing, or that it is whole and served."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    is_checked: bool = False
    is_ready: bool = False
    findings: Sequence[Finding] = ()
    absent: list[Digest] | None = None
    """Blobs that were not here at the check; some may have come since. None: not listed."""
    fits_whiteouts: bool | None = None
    """Whether ``whiteouts.py`` can show it as it is; None: nobody asked."""
    is_coming: bool = False
    """It is being laid out in the background."""
    is_superseded: bool = False
    """It was released while it was being laid out."""
    derived_bytes: int = 0
    """The size of its derived index, if it has one."""
    pins: int = 0
    """Overlays that are being mounted from it just now."""
    path: Path = Path()
    """What overlays name as a lower directory."""
    root: Attributes = _NO_ATTRIBUTES
    """Of its root directory."""

    @property
    def needs_check_layer(self) -> bool:
        """Whether its roots must have each blob verified at its first use (``checkfs.py``)."""
        return any(each.needs_check_layer for each in self.findings)

    @property
    def may_lack(self) -> bool:
        """Whether some of its blobs may be absent."""
        if self.absent is None:
            return any(each.may_lack for each in self.findings)
        return bool(self.absent)


class ImageLayers:
    """The images of this host that are ready to be mounted from."""

    def __init__(
        self,
        images: ImageStore,
        fetcher: Fetcher,
        server_for: Callable[[ImageId], Awaitable[Supervisor]],
        *,
        directory: Path,
        in_thread: Callable[[Callable[[], None]], Awaitable[None]],
        original_of: Callable[[ImageId], ImageId],
        is_server_new: bool,
    ) -> None:
        self._original_of = original_of
        self._images = images
        self._cas = images.cas
        self._fetcher = fetcher
        self._server_for = server_for
        self._directory = directory
        self._in_thread = in_thread
        self._layers: OrderedDict[_Key, Layer] = OrderedDict()
        self._mount_lock = threading.Lock()
        self._watch = BlobWatch([each.objects for each in images.cas.disks.all])
        self._large = LargeImages(images, fetcher, self._watch, is_server_new=is_server_new)
        self.finish_checks = self._large.finish_checks
        self._whole: set[Digest] = set()
        """Blobs that a check found whole and hashed. Touching any blob replaces this set."""
        self._whole_indexes: dict[str, tuple[int, Sequence[Finding]]] = {}
        """The indexes whose blobs were all here, each with ``blob_losses`` before its check."""
        self._absent: frozenset[Digest] = frozenset()
        """The blobs that the last check with many absent ones did not find."""

    def adopt(self, mode: FSMode) -> None:
        """In a thread, before anything else: go on with the mounts of an earlier daemon."""
        for entry in mounting.mounts_below(self._directory):
            image = ImageId(entry.path.name)
            is_wanted = entry.fstype == mode and image != whiteouts.NAME
            try:
                reader = self._images.open_index(image) if is_wanted else None
            except Error, OSError:
                reader = None
            if reader is None:
                self._unmount(image)
                continue
            root = reader.stat(reader.root_nid)
            self._layers[image, mode] = Layer(
                is_ready=True, path=entry.path, root=root, derived_bytes=self._derived_bytes(reader)
            )

    def _derived_bytes(self, index: IndexReader) -> int:
        return index.size_bytes if index.path.parent == self._images.derived.directory else 0

    def holds(self, image: ImageId) -> bool:
        """Return whether an image is mounted or served, or is about to be. Any thread may ask."""
        layers = (self._layers.get((image, mode)) for mode in _MODES)
        return any(each and (each.is_ready or each.lock.locked()) for each in layers)

    async def release(self, image: ImageId) -> None:
        """Unmount an image that has a derived index, and delete that index."""
        for mode in _MODES:
            if (layer := self._layers.get((image, mode))) is None:
                continue
            layer.is_superseded = layer.is_coming
            if layer.derived_bytes and not layer.is_coming:
                async with layer.lock:
                    if layer.pins == 0:
                        await self._withdraw((image, mode), layer)
        await asyncio.to_thread(self._images.derived.drop, image)

    def ready(self) -> list[ImageId]:
        """The images that are mounted or served."""
        return [image for (image, _), layer in self._layers.items() if layer.is_ready]

    @contextlib.contextmanager
    def pinned(self, images: Sequence[ImageId], mode: FSMode) -> Iterator[Sequence[Layer]]:
        """Keep images mounted until an overlay holds them itself."""
        layers = [self._layers.setdefault((image, mode), Layer()) for image in images]
        for layer in layers:
            layer.pins += 1
        try:
            yield layers
        finally:
            for layer in layers:
                layer.pins -= 1

    async def ensure(self, image: ImageId, mode: FSMode) -> int:
        """Make an image ready to be a layer; returns the nanoseconds that its mount took.

        Raises:
            NotFoundError: there is no such image.
            BlobCorruptError, BlobMissingError: its content is damaged or absent, and no source has
                it.
            ContainerStartError, OSError: it cannot be mounted.
        """
        key = (image, mode)
        layer = self._layers.setdefault(key, Layer())
        self._layers.move_to_end(key)
        self._look_for_touched_blobs()
        # ``is_checked`` is already set while the check runs, which holds the lock.
        if layer.is_ready and layer.is_checked and not layer.lock.locked():
            return 0
        async with layer.lock:
            mount_ns = await self._prepare(key, layer)
        await self._evict()
        return mount_ns

    async def can_hide(self, image: ImageId, mode: KernelMode) -> bool:
        """Whether an image can be served as ``whiteouts.py`` says; errors as ``ensure``.

        A large one that needs a tmpfs can once that is laid out, for which nobody waits.
        """
        layer = self._layers.setdefault((image, mode), Layer())
        if mode == "tmpfs" and not layer.is_ready:
            await self._have_index(image)
            if self._images.manifest(image).entries > AT_ONCE_ENTRIES_MAX:
                if not layer.is_coming and layer.fits_whiteouts is not False:
                    layer.is_coming = self._fetcher.spawn(self._lay_out(image, layer)) is not None
                return False
        return await self._is_here_and_fits(image, mode, layer)

    async def _lay_out(self, image: ImageId, layer: Layer) -> None:
        try:
            if await self._is_here_and_fits(image, "tmpfs", layer):
                await self.ensure(image, "tmpfs")
        except OSError as error:
            if not isinstance(error, Error):  # A fetch that took too long may succeed next time.
                layer.fits_whiteouts = False
            log.warning("image stays with hostd-fs", image=image, why=str(error))
        finally:
            layer.is_coming = False
        if layer.is_superseded:
            await self.release(image)

    async def _is_here_and_fits(self, image: ImageId, mode: KernelMode, layer: Layer) -> bool:
        self._look_for_touched_blobs()
        async with layer.lock:
            await self._have_checked(image, layer)
            if layer.fits_whiteouts is None:
                layer.fits_whiteouts = await asyncio.to_thread(self._fits_whiteouts, image, mode)
            if layer.absent is None and layer.may_lack:
                layer.absent = await self._large.absent(image)
            if layer.absent:
                await asyncio.to_thread(self._drop_arrived, layer.absent)
        return layer.fits_whiteouts and not layer.absent

    def _fits_whiteouts(self, image: ImageId, mode: KernelMode) -> bool:
        if mode == "tmpfs" and self._images.manifest(image).xattrs:
            return False  # Before Linux 6.6 it takes only some of them.
        return not whiteouts.would_hide(self._images.open_index(image))

    def _drop_arrived(self, absent: list[Digest]) -> None:
        while absent and self._cas.has(absent[-1]):
            absent.pop()

    async def _have_checked(self, image: ImageId, layer: Layer) -> None:
        """Under the lock."""
        while not layer.is_checked:
            # Set before the check: a change that is noticed meanwhile takes it back.
            layer.is_checked = True
            try:
                layer.absent, layer.findings = await self._check(image)
            except BaseException:
                layer.is_checked = False
                raise

    async def _prepare(self, key: _Key, layer: Layer) -> int:
        """Under the lock: check and mount, unless another caller just did."""
        await self._have_checked(key[0], layer)
        if layer.is_ready:
            return 0
        started = time.perf_counter_ns()
        await self._offer(key, layer)
        layer.is_ready = True
        return time.perf_counter_ns() - started

    def may_lack(self, image: ImageId) -> bool:
        """Return False if the check of an image has found all of its blobs here."""
        layers = [layer for (each, _), layer in self._layers.items() if each == image]
        return not layers or any(each.may_lack or not each.is_checked for each in layers)

    def whole_blobs(self) -> Container[Digest]:
        """Return blobs that are known to be here and whole without a look at their files."""
        self._look_for_touched_blobs()
        return self._whole

    def blob_losses(self) -> int:
        """Return ``BlobWatch.losses`` as of this moment."""
        self._look_for_touched_blobs()
        return self._watch.losses

    def expect_deletions(self) -> None:
        """Blobs were deleted on purpose: they are no reason to check images again."""
        deleted = self._watch.take_deletions()
        if deleted is None:
            self._check_all_again()
        else:  # A check that is under way adds to the old set.
            self._whole = self._whole - deleted if deleted else set()

    def close(self) -> None:
        """Stop watching the blobs. May be repeated."""
        self._watch.close()

    def _look_for_touched_blobs(self) -> None:
        """If somebody touched blobs, check every image once more before its next root."""
        if self._watch.touched():
            log.warning("blobs were touched, images are checked again")
            self._check_all_again()

    def _check_all_again(self) -> None:
        self._whole = set()
        self._absent = frozenset()
        self._whole_indexes = {}
        for layer in self._layers.values():
            layer.is_checked = False

    async def forget(self, image: ImageId) -> None:
        """Let go of an image that is about to be deleted; it is checked again if it comes back."""
        for key, layer in list(self._layers.items()):
            if key[0] == image:
                async with layer.lock:
                    layer.is_checked = False
                    await self._withdraw(key, layer)

    async def _evict(self) -> None:
        """Let go of the images that were not used for longest."""
        ready = [key for key, layer in self._layers.items() if layer.is_ready]
        surplus, room = [], DERIVED_BYTES_MAX
        for newer, key in enumerate(reversed(ready)):
            size = self._layers[key].derived_bytes
            room -= size
            if newer >= READY_MAX or (newer and size and room < 0):
                surplus.append(key)
        for key in surplus:
            layer = self._layers[key]
            async with layer.lock:
                if layer.pins == 0:
                    await self._withdraw(key, layer)
            await asyncio.to_thread(self._images.derived.drop, key[0])

    async def _withdraw(self, key: _Key, layer: Layer) -> None:
        """Under the lock: no overlay can be made from the image until it is ready again."""
        layer.is_ready = False
        image, mode = key
        if mode == "fuse":
            (await self._server_for(image)).drop_image(image)
        else:
            await self._in_thread(functools.partial(self._unmount, image))

    # --- content ---------------------------------------------------------------------------------

    async def _check(self, image: ImageId) -> tuple[list[Digest] | None, Sequence[Finding]]:
        """Have the index, and no damaged blob. Absent ones are fetched when they are read.

        Returns:
            The absent ones, unless the image is large, and the findings.
        """
        await self._have_index(image)
        manifest = self._images.manifest(image)
        if is_large(manifest):
            with contextlib.suppress(NotFoundError, BlobError):  # A copy can outlast its original.
                return None, await self._large.check(self._original_of(image))
            return None, await self._large.check(image)
        losses, indexes = self.blob_losses(), self._whole_indexes
        checked_at, findings = indexes.get(manifest.index, (None, ()))
        if manifest.has_derived_index and checked_at == losses and not self._cas.disks.silent():
            added = await asyncio.to_thread(self._images.patch_blob_sizes, image)
            absent, finding = await self._check_blobs(image, added)
            return absent, [*findings, finding]
        absent, finding = await self._check_blobs(image, self._images.blobs(image))
        if not absent and not manifest.needs_plain_copy:
            indexes.pop(manifest.index, None)
            indexes[manifest.index] = losses, [finding]
            if len(indexes) > WHOLE_INDEXES_MAX:
                del indexes[next(iter(indexes))]
        return absent, [finding]

    async def _check_blobs(
        self, image: ImageId, blobs: Iterable[Digest]
    ) -> tuple[list[Digest], Finding]:
        whole = self._whole  # A job's files are mostly those of the job before.
        digests = await asyncio.to_thread(lambda: [each for each in blobs if each not in whole])
        invalid = await asyncio.to_thread(self._invalid, digests)
        if len(invalid) >= ABSENT_BLOBS_MIN and whole is self._whole:  # No blob was touched.
            self._absent = frozenset(invalid)
        if invalid and not (self._fetcher.sources or self._cas.disks.silent()):
            raise self._explained(image, invalid)
        if invalid:
            log.info("image is served while it arrives", image=image, absent=len(invalid))
        here = set(digests).difference(invalid)
        if len(here) <= LOOKS_ON_LOOP:
            unhashed = self._cas.unhashed(here)
        else:
            unhashed = await asyncio.to_thread(self._cas.unhashed, here)
        if len(here) <= WHOLE_BLOBS_MAX:
            if len(whole) + len(here) > WHOLE_BLOBS_MAX:
                whole.clear()
            whole.update(here.difference(unhashed))
        finding = Finding(needs_check_layer=bool(unhashed))
        if unhashed:
            self._fetcher.spawn(hash_slowly(self._cas, self._fetcher, finding, unhashed))
        return list(invalid), finding

    def _invalid(self, digests: list[Digest]) -> list[Digest]:
        """In a thread: do ``CAS.invalid``, without a look for blobs that are still absent."""
        # The store hashes every blob that it takes in. Only an added disk brings unhashed ones.
        if not self._absent or not self._fetcher.sources or self._cas.disks.added:
            return self._cas.invalid(digests, is_wanted=False)
        absent = set(self._cas.unhashed(self._absent.intersection(digests)))
        others = (each for each in digests if each not in absent)
        return [*self._cas.invalid(others, is_wanted=False), *absent]

    async def _have_index(self, image: ImageId) -> None:
        try:
            await have_index(self._images, self._fetcher, image)
        except BlobMissingError:
            if self._fetcher.sources:
                raise
            index = Digest((await asyncio.to_thread(self._images.manifest, image)).index)
            raise self._explained(image, [index]) from None

    def _explained(
        self, image: ImageId, invalid: Sequence[Digest]
    ) -> BlobCorruptError | BlobMissingError:
        """That no source has these blobs, in terms of the image."""
        aside = {path.name for path in self._cas.quarantined()}
        damaged = [d for d in invalid if hex_of(d) in aside]
        blobs = damaged or invalid
        kind = BlobCorruptError if damaged else BlobMissingError
        what = "damaged" if damaged else "missing"
        return kind(
            f"image {image} has {len(blobs)} {what} blobs ({blobs[0]}), and no source has them",
            hint="build the image again",
            image=image,
            blob=blobs[0],
        )

    # --- mounts ----------------------------------------------------------------------------------

    async def _offer(self, key: _Key, layer: Layer) -> None:
        """Mount the image's index, or have hostd-fs serve it."""
        image, mode = key
        reader = await asyncio.to_thread(self._images.open_index, image)
        layer.root, layer.derived_bytes = reader.stat(reader.root_nid), self._derived_bytes(reader)
        index = self._images.index_path(image)
        if mode == "fuse":
            server = await self._server_for(image)
            await server.wait_ready(SERVER_TIMEOUT_S)
            await server.serve_image(image, index)
            layer.path = server.mountpoint / "img" / image
        else:
            layer.path = self._directory / image
            await self._in_thread(functools.partial(self._mount, index, layer.path, mode))

    def _mount(self, index: Path, target: Path, mode: KernelMode) -> None:
        """In a thread, maybe in two: when a caller was cancelled and came again."""
        with self._mount_lock:
            if mounting.mounts_below(target):
                return
            target.mkdir(0o700, exist_ok=True)
            try:
                mount_index(index, target, mode)
            except OSError as error:
                if mode != "erofs":
                    raise
                log.warning("an image is laid out in a tmpfs", image=target.name, why=str(error))
                mount_index(index, target, "tmpfs")

    def _unmount(self, image: ImageId) -> None:
        with self._mount_lock:
            target = self._directory / image
            mounting.unmount_or_detach(target)
            # Without its directory an overlay that wants it fails; on an empty one it would not.
            with contextlib.suppress(FileNotFoundError):
                target.rmdir()
