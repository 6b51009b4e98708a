"""The layer cache and the records of images: what was built before, and what is remembered of it.

A layer is an image: the files after a step. Its key (``recipe.py``) leads to it through the store;
images themselves are in the image store. A key whose image is gone or damaged counts as absent, and
is forgotten. The image that a step began with is noted in the same way, under a key made of its
result: that is an image's lineage.
"""

from __future__ import annotations

import asyncio
import contextlib
import posixpath
import re
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from pathlib import Path

from msgspec.structs import replace

from hostd.build.copying import Source
from hostd.build.expiry import kept_key, parent_key, use_key
from hostd.build.steps import PlannedStep
from hostd.clock import Clock
from hostd.errors import BlobError, Error, NotFoundError, PermissionDeniedError
from hostd.fs import CAS, ImageManifest, ImageStore, Node, Tree
from hostd.fs.fetching.away import HolderAwayError
from hostd.fs.image import HUGE_ENTRIES
from hostd.fs.index import IndexReader
from hostd.fs.unpacked.assembly import WrittenIndex
from hostd.fs.versions.extending import Extender
from hostd.fs.versions.scanned_tree import LinkedTree, scanned, with_links
from hostd.fs.versions.view import View
from hostd.ids import Digest, ImageId
from hostd.log import get_logger
from hostd.model import ImageConfig
from hostd.shared.addresses import hide_passwords
from hostd.store import DropLayers, RecordImage, RecordLayer, Store

log = get_logger(__name__)

USE_NOTED_EVERY_US = 86_400 * 1_000_000
_PYTHON = re.compile(rb"python(3\.\d+)")


class Layers:
    """Looks up, saves and forgets layers."""

    def __init__(
        self,
        *,
        cas: CAS,
        images: ImageStore,
        store: Store,
        clock: Clock,
        bring: Callable[[ImageId], Awaitable[None]] | None = None,
        fetch: Callable[[dict[Digest, int]], Awaitable[None]] | None = None,
        release: Callable[[ImageId], Awaitable[None]] | None = None,
    ) -> None:
        """``bring`` gets an image that another host has, and ``fetch`` blobs of these sizes.

        ``release`` frees what this host has derived from an image that a newer one supersedes.
        """
        self._release = release
        self._extender = Extender(images)
        self._fetch = fetch
        self._bring = bring
        self._cas = cas
        self._images = images
        self._store = store
        self._clock = clock
        self._locks: dict[str, asyncio.Lock] = {}
        self._waiting: dict[str, int] = defaultdict(int)
        self.handed_out: set[ImageId] = set()
        """What builds have found or made since none was running."""

    @contextlib.asynccontextmanager
    async def making(self, key: str) -> AsyncIterator[None]:
        """Hold a layer while it is made: another build that wants the same one waits for it."""
        lock = self._locks.setdefault(key, asyncio.Lock())
        self._waiting[key] += 1
        try:
            async with lock:
                yield
        finally:
            self._waiting[key] -= 1
            if not self._waiting[key]:
                del self._waiting[key], self._locks[key]

    async def find(self, key: str) -> ImageId | None:
        """The image with the files after this step, if it was made and is there."""
        if (found := await self._store.images.layer_with_time(key)) is None:
            return None
        image, at_us = found
        self.handed_out.add(image)
        try:
            if await self._have(image):
                await self._refresh(image, key, at_us)
                return image
        except HolderAwayError as error:
            log.warning("cached layer is away, its step runs again", image=image, why=error.text)
            return None
        except Error as error:
            log.info("cached layer cannot be fetched", image=image, why=error.text)
        log.warning("cached layer is gone, its step runs again", image=image)
        await self.forget(image)
        return None

    async def cache_key_of(self, owner: str) -> str:
        """Return the name of a person's package cache."""
        return await self._store.user_names.cache_key(owner)

    async def note_use(self, image: ImageId, owner: str) -> None:
        """Record that a user has built or run an image, which keeps it from expiring."""
        key = use_key(image, owner)
        found = await self._store.images.layer_with_time(key)
        await self._refresh(image, key, found[1] if found is not None else 0)

    async def _refresh(self, image: ImageId, key: str, at_us: int) -> None:
        if self._clock.wall_us() - at_us > USE_NOTED_EVERY_US:
            with contextlib.suppress(Error):  # The disk is full: the work goes on.
                await self.note(image, [key])

    async def _have(self, image: ImageId) -> bool:
        """Whether this host has an image, which it may get from another one for that."""
        is_there = await asyncio.to_thread(self._is_there, image)
        if not is_there and self._bring is not None:
            await self._bring(image)
            return True
        return is_there

    def _is_there(self, image: ImageId) -> bool:
        try:
            return all(map(self._cas.has, self._images.manifest(image).own_blobs()))
        except NotFoundError, BlobError:
            return False

    async def forget(self, image: ImageId) -> None:
        """No step leads to this image any more: its content is damaged or gone."""
        await self._store.propose(DropLayers(image_id=image, at_us=self._clock.wall_us()))

    async def save(
        self, tree: Tree, config: ImageConfig, keys: Iterable[str], *, parent: ImageId | None = None
    ) -> ImageId:
        """Store a tree as an image and note the steps that lead to it.

        Args:
            parent: the image that it was made from.

        Raises:
            InvalidError: the tree cannot be an image.
            StorageFullError: no space is left.
        """
        image = await self.store(tree, config, parent)
        return await self._noted(image, keys, parent)

    async def _noted(self, image: ImageId, keys: Iterable[str], parent: ImageId | None) -> ImageId:
        self.handed_out.add(image)
        noted = [self.note(image, keys)]
        if parent is not None and parent != image:
            noted.append(self.note(parent, [parent_key(image)]))
        await asyncio.gather(*noted)  # Together they are one write to the disk.
        return image

    async def save_written(
        self,
        index: WrittenIndex,
        config: ImageConfig,
        keys: Iterable[str],
        *,
        parent: ImageId | None = None,
    ) -> ImageId:
        """As ``save``, for a tree whose index the pool has written."""

        def save() -> ImageId:
            path = Path(index.path)
            python = python_of(View(IndexReader(path), ()).tree, config)
            return self._images.save_index(path, index.summary, config, python=python)

        return await self._noted(await asyncio.to_thread(save), keys, parent)

    async def index_path(self, image: ImageId) -> str:
        """Return the file with the index of an image that ``save_written`` has stored."""
        return str((await asyncio.to_thread(self._images.open_index, image)).path)

    async def ancestors(self, image: ImageId) -> list[ImageId]:
        """The images that this one was made from, as far as they are known; the lowest first."""
        line = [image]
        while (parent := await self._store.images.layer(parent_key(line[-1]))) is not None:
            if parent in line:  # A later step undid an earlier one.
                break
            line.append(parent)
        return line[:0:-1]

    async def note(self, image: ImageId, keys: Iterable[str]) -> None:
        """Steps with these keys lead to this image."""
        for key in keys:
            at_us = self._clock.wall_us()
            await self._store.propose(RecordLayer(key=key, image_id=image, at_us=at_us))

    async def store(self, tree: Tree, config: ImageConfig, parent: ImageId | None) -> ImageId:
        """Store a tree as an image that no key leads to. It costs what its parent lacks."""
        python = python_of(tree, config)
        if parent is None:
            return await asyncio.to_thread(self._images.save, tree, config, python=python)
        saved = await asyncio.to_thread(self._extender.save, tree, config, parent, python=python)
        if self._release is not None and saved.origin != saved.image:
            await self._release(saved.origin)
        return saved.image

    async def config(self, image: ImageId) -> ImageConfig:
        """The configuration of an image, which another host may have made.

        Raises:
            NotFoundError, BlobMissingError: it is nowhere.
        """
        await self._have(image)
        return (await asyncio.to_thread(self._images.manifest, image)).config

    async def tree(self, image: ImageId) -> Tree:
        """The tree of an image, which another host may have made; errors as ``config``."""
        await self._have(image)
        return await asyncio.to_thread(self._images.tree, image)

    async def linked_tree(self, image: ImageId) -> LinkedTree:
        """As ``tree``, for an export. The tree of a huge image is not held in memory."""
        await self._have(image)

        def read() -> LinkedTree:
            if self._images.manifest(image).entries > HUGE_ENTRIES:
                return scanned(self._images.open_index(image))
            return with_links(self._images.tree(image))

        return await asyncio.to_thread(read)

    async def fetch_files(self, files: Iterable[Node]) -> None:
        """Bring the content of regular files to this host."""
        if self._fetch is not None:
            await self._fetch({each.digest: each.size for each in files if each.digest})

    def content(self, file: Node) -> bytes:
        """Return the bytes of a regular file that this host has. It blocks."""
        return self._cas.read(file.digest) if file.digest else file.inline or b""

    def with_content(self, file: Node, data: bytes) -> Node:
        """Return a regular file with other bytes, which are stored. It blocks."""
        new = self._images.file_node(self._cas.put_bytes(data), mtime_ns=file.mtime_ns)
        return file.replace(digest=new.digest, inline=new.inline, size=new.size)

    async def record(
        self,
        image: ImageId,
        history: Sequence[str],
        *,
        owner: str,
        expires_at_us: int | None = None,
    ) -> None:
        """Make an image known to the cluster. One command records its owner too, if it has one."""
        manifest = await asyncio.to_thread(self._images.manifest, image)
        command = _record(image, manifest, history, self._clock.wall_us(), expires_at_us)
        await self._store.propose(replace(command, owner=owner))

    async def keep(self, image: ImageId) -> None:
        """Exempt a snapshot or an import from expiry, in case a step has made the same files."""
        with contextlib.suppress(PermissionDeniedError):  # A guest may record no key.
            await self.note(image, [kept_key(image)])

    async def uploaded(self, steps: Sequence[PlannedStep]) -> dict[str, Digest]:
        """For every file that these steps copy, the blob that a client sent; it is fetched.

        Raises:
            NotFoundError: a file was not sent; it names its path.
        """
        wanted: dict[str, str] = {}
        sizes: dict[str, int] = {}
        for step in steps:
            for source in step.sources:
                assert isinstance(source, Source), "sources are bound before they are wanted"
                for entry in source.entries:
                    if entry.digest is not None:
                        wanted[entry.digest] = posixpath.join(source.name, entry.path)
                        sizes[entry.digest] = entry.size_bytes
        found = await self._store.images.uploads(d for d in wanted if d.startswith("sha256:"))
        found |= {d: Digest(d) for d in wanted if d.startswith("blake3:")}
        lacking = set(await asyncio.to_thread(self._cas.unproved, found.values()))
        absent = {blob: sizes[name] for name, blob in found.items() if blob in lacking}
        if absent and self._fetch is not None:
            with contextlib.suppress(BlobError):  # The error below names the file.
                await self._fetch(absent | await self._store.images.upload_sizes(absent))
        for digest, path in wanted.items():
            if digest not in found or not self._cas.has(found[digest]):
                raise NotFoundError(
                    f"file {path.rstrip('/')} ({digest[:19]}…) was not uploaded", path=path
                )
        return found


def _record(
    image: ImageId,
    manifest: ImageManifest,
    history: Sequence[str],
    at_us: int,
    expires_at_us: int | None,
) -> RecordImage:
    return RecordImage(
        id=image,
        index=Digest(manifest.index),
        index_bytes=manifest.index_bytes,
        entries=manifest.entries,
        size_bytes=manifest.size_bytes,
        blobs=manifest.blobs,
        config=manifest.config,
        history=tuple(map(hide_passwords, history)),
        python=manifest.python,
        expires_at_us=expires_at_us,
        at_us=at_us,
    )


def python_of(tree: Tree, config: ImageConfig) -> str | None:
    """``major.minor`` of the ``python3`` that the image's PATH finds first."""
    for place in config.env.get("PATH", "").split(":"):
        if not place.startswith("/"):
            continue
        path = tree.resolve(posixpath.join(place, "python3").encode())
        found = _PYTHON.fullmatch(path.rpartition(b"/")[2])
        if found is not None and tree.lookup(path) is not None:
            return found[1].decode()
    return None
