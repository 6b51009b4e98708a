"""Images: an index, what containers start with, and a few sums, under an id made from all of it.

    root/<image id>.json       the manifest; its BLAKE3 hash is the id, so damage shows
    (CAS)                      the index is a blob like any other, and the kernel mounts that file

The same tree with the same configuration is the same image on every host. A manifest is written
after everything it refers to, so an image that is there is there with its index.

A *patched* image is a plain one with changes (``patches.py``). It is read through
``patching.py``, and mounted through ``flats.py``. An *extended* image is a patched one that a build
step has made (``extending.py``). ``open_index`` and ``tree`` show it as if it were plain.
"""

from __future__ import annotations

import functools
import os
import re
import threading
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryFile
from types import MappingProxyType
from typing import Final, Literal, NamedTuple

import msgspec
from blake3 import blake3

from hostd.errors import BlobCorruptError, InvalidError, NotFoundError, ResourceExhaustedError
from hostd.fs.cas import CAS, PIECE_BYTES
from hostd.fs.chunks import ChunkList, ChunkStore
from hostd.fs.durable import storage_errors, sync_directory
from hostd.fs.erofs import write_index
from hostd.fs.erofs_format import INLINE_MAX, LABEL_OFFSET, label_field, with_label
from hostd.fs.index import IndexReader
from hostd.fs.ownership import Owner
from hostd.fs.tree import (
    Node,
    Tree,
    blob_file,
    check_depth,
    directory,
    further_names,
    merge_layer,
    place,
    small_file,
    symlink,
)
from hostd.fs.versions import index_tasks
from hostd.fs.versions.amending import NotAmendable
from hostd.fs.versions.census import Census
from hostd.fs.versions.derived_indexes import DerivedIndexes
from hostd.fs.versions.patches import Patches, PatchStore
from hostd.fs.versions.summary import Summary, TreeSummary
from hostd.fs.versions.view import View
from hostd.idle.caches import ExpiringCache
from hostd.ids import Digest, ImageId, hex_of, image_id
from hostd.model import ImageConfig
from hostd.pool import budget
from hostd.pool.processes import POOL
from hostd.pool.tasks import Lane

MANIFESTS_MAX: Final = 1024
MANIFEST_BYTES_MAX: Final = 256 << 20
"""A manifest travels between hosts in one message."""
LARGE_IMAGE_BYTES, LARGE_MANIFESTS_MAX = 16 << 30, 8
"""The manifest of a larger image has many chunk hashes, so only a few such stay in memory."""
READERS_MAX: Final = 32
"""Open indexes; each is a mapping of some MiB and the directories that were looked into."""
NODE_BYTES: Final = 500
"""The memory of one name in a tree, besides the content that it has in the index."""
TREE_ENTRIES_MAX: Final = 100_000
"""Of whole trees kept in memory for the next build step, about 1.3 KiB each (measured); the last
one stays even if it is larger."""
ADDED_ENTRIES_MAX: Final = 10_000
"""A volume that grows by more names at once is written as a stream, and its tree is not kept. The
records of earlier trees would save little, and the new ones would enlarge the heap for good."""
HUGE_ENTRIES: Final = 250_000
"""The index of a larger tree is written as a stream, without the records that would speed up the
next one. A directory counts as ``DIRECTORY_ENTRIES`` further names, for its larger records."""
DIRECTORY_ENTRIES: Final = 3
LISTED_BLOBS: Final = range(5_000, 100_000)
LISTED_IMAGES_MAX: Final = 3
"""The last container images with so many blobs keep their lists in memory, at up to 15 MiB each.
A start, the copies and the next build all need such a list, which costs a pass over the index."""
POOLED_INDEX_BYTES: Final = 16 << 20
"""A pass over an index of this size, about 70,000 entries, is worth a process of the pool."""
POOLED_PATCH_BYTES: Final = 1 << 20
"""Shorter patches, of about 8,000 files, are applied sooner than a process starts."""
SOURCE_MTIME_NS: Final = 1_577_836_800_000_000_000
"""2020-01-01: of what comes from clients, so that the same source is the same image; after 1980, so
that zip files can hold it."""
MTIME_SPREAD_HEX: Final = 5
"""Hexadecimal digits of a file's digest that are added as seconds: up to 12 days."""
_ID: Final = re.compile(r"im-[0-9a-z]{26}")

SourceEntry = tuple[str, Digest | None, int, Literal["file", "dir", "symlink"], str | None]
"""Absolute path, blob, permissions, kind, target."""
Described = Mapping[Digest, int | bytes]
"""What an index needs of blobs that may lie elsewhere: the size, or the content of a tiny one."""
UNDESCRIBED: Final[Described] = MappingProxyType({})


class BigFile(msgspec.Struct, frozen=True, kw_only=True):
    """A file that is worth fetching in pieces."""

    digest: str
    size_bytes: int
    chunks: bytes = b""
    """The BLAKE3 hashes of its 4 MiB chunks, 32 bytes each."""


class OwnedCopy(msgspec.Struct, frozen=True):
    """Marks an image as a host's private copy of another, in which all files have one owner."""

    original: ImageId
    owner: Owner


class ImageManifest(msgspec.Struct, frozen=True, kw_only=True):
    """Everything about an image except its index. Fields only grow, with defaults."""

    index: str
    """Digest of the EROFS file."""
    index_bytes: int
    entries: int
    """Names in the tree, the root not counted."""
    size_bytes: int
    """Sum of the sizes of its regular files; hard links count once."""
    blobs: int
    """Different blobs that the index refers to."""
    big_files: tuple[BigFile, ...] = ()
    xattrs: bool = True
    """Whether any file has extended attributes; True when that was not looked at."""
    config: ImageConfig = ImageConfig()
    python: str | None = None
    """``major.minor`` of the interpreter that functions get, if the image has one."""
    patches: Patches | msgspec.UnsetType = msgspec.UNSET
    """``entries`` and ``size_bytes`` count them; the other fields are those of the image below."""
    volume: str | msgspec.UnsetType = msgspec.UNSET
    """Of which it is, or was, a version."""
    owned_copy: OwnedCopy | msgspec.UnsetType = msgspec.UNSET
    is_extended: bool | msgspec.UnsetType = msgspec.UNSET
    """Its patches hide nothing. ``xattrs``, ``config`` and ``python`` are its own too."""

    @property
    def needs_plain_copy(self) -> bool:
        """Whether it is a patched image that only ``flats.py`` can make fit for a mount."""
        return bool(self.patches) and not self.is_extended

    @property
    def has_derived_index(self) -> bool:
        """Whether each host makes the whole index for itself (``derived_indexes.py``)."""
        return bool(self.patches and self.is_extended)

    def own_blobs(self) -> list[Digest]:
        """The blobs that tell what files it has."""
        names: list[str | None] = [self.index]
        if self.patches:
            names += [self.patches.base, *(each.digest for each in self.patches.parts)]
        return [Digest(name) for name in names if name]


def manifest_text(manifest: ImageManifest) -> bytes:
    """Return the bytes whose hash is the image's id."""
    return msgspec.json.encode(manifest, order="deterministic")


def source_mtime_ns(digest: Digest) -> int:
    """The modification time of a client's file, from its content.

    Python takes a ``.pyc`` for current when the source's size and time are those it was made from,
    so files that differ must not share a time.
    """
    return SOURCE_MTIME_NS + int(hex_of(digest)[:MTIME_SPREAD_HEX], 16) * 10**9


class _CachedTree(NamedTuple):
    tree: Tree
    entries: int
    """Those that it does not share with another tree."""


class ImageStore:
    """The images of a host. Synchronous and thread-safe."""

    def __init__(self, cas: CAS, root: Path) -> None:
        self.cas = cas
        self.chunks = ChunkStore(cas)
        self.patches = PatchStore(cas, self.chunks)
        self.checked: set[str] = set()
        """Patches, and images below them, that were found to be in our form."""
        self.is_recorded: Callable[[ImageId], Awaitable[bool]] | None = None
        """This says whether the lab's state has an image, whose index then needs no validation."""
        self.root = root
        root.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.derived = DerivedIndexes(cas, root / "derived", names_max=TREE_ENTRIES_MAX)
        self._lock = threading.Lock()
        self._manifests: OrderedDict[ImageId, ImageManifest] = OrderedDict()
        self._readers = ExpiringCache[ImageId, IndexReader](self._lock)
        # These two go by the index, which images with different configurations share.
        self._trees = ExpiringCache[str, _CachedTree](self._lock)
        self._blob_lists: OrderedDict[str, dict[Digest, int]] = OrderedDict()

    def save(
        self,
        tree: Tree,
        config: ImageConfig,
        *,
        python: str | None = None,
        sync: bool = True,
        volume: str = "",
        label: bytes = b"",
        shared_entries: int = 0,
    ) -> ImageId:
        """Store an image whose blobs are stored already. The tree must not be changed any more.

        Args:
            python: version of the interpreter, for the manifest.
            sync: the image is on disk when this returns; False leaves that to a later
                ``CAS.sync``, for steps on the way to an image. A power failure may then cost the
                image (``manifest`` or ``open_index`` say so), but gives no wrong one.
            volume: of which it is a version.
            label: up to 15 bytes for its index; no other host takes such a one.
            shared_entries: so many of its nodes are those of another tree, and need no memory.

        Raises:
            InvalidError: the tree cannot be an image.
            StorageFullError: no space is left.
        """
        if _is_huge(tree):
            index, size, summary = self._stream_index(tree, label, further_names(tree), sync=sync)
        else:
            data = with_label(write_index(tree), label) if label else write_index(tree)
            index, size, summary = self.cas.put_bytes(data, sync=sync), len(data), TreeSummary(tree)
        manifest = self._describe(summary, index, size, config, python)
        manifest = msgspec.structs.replace(manifest, volume=volume or msgspec.UNSET)
        name = self.save_manifest(manifest, sync=sync)
        if isinstance(summary, TreeSummary):
            self._remember_blobs(manifest, summary.blob_sizes)
        if not label:  # The tree from which the next one is made shall stay.
            # The other tree may be freed first, so at least half of the nodes count.
            own_entries = max(manifest.entries - shared_entries, manifest.entries // 2)
            self._remember_tree(index, tree, own_entries)
        return name

    def save_index(
        self,
        path: Path,
        summary: Summary,
        config: ImageConfig,
        *,
        python: str | None,
        volume: str = "",
    ) -> ImageId:
        """As ``save``, for a tree whose index has been written to a file."""
        with path.open("rb") as file, self.cas.writer() as blob:
            while piece := file.read(PIECE_BYTES):
                blob.write(piece)
            index = blob.commit()
        manifest = self._describe(summary, index, blob.size, config, python)
        return self.save_manifest(msgspec.structs.replace(manifest, volume=volume or msgspec.UNSET))

    def save_streamed(
        self, tree: Tree, config: ImageConfig, *, sync: bool, volume: str, label: bytes
    ) -> ImageId:
        """As ``save``, for a tree without hard links whose nodes are read on demand (``View``).

        The memory that this needs depends on the largest directory, and little on the rest.
        """
        index, size, summary = self._stream_index(tree, label, {}, sync=sync)
        manifest = self._describe(summary, index, size, config, None)
        manifest = msgspec.structs.replace(manifest, volume=volume or msgspec.UNSET)
        return self.save_manifest(manifest, sync=sync)

    def _stream_index(
        self, tree: Tree, label: bytes, linked: Mapping[Node, int], *, sync: bool
    ) -> tuple[Digest, int, Summary]:
        """Store a tree's index by way of a file, and return its digest, its size and the sums.

        ``linked`` is the result of ``further_names``.
        """
        scratch = os.path.dirname(self.cas.scratch_name())
        with storage_errors(), TemporaryFile(dir=scratch) as file:
            summary = index_tasks.write_streamed(tree, linked, file, scratch)
            file.seek(LABEL_OFFSET)
            file.write(label_field(label))
            file.seek(0)
            with self.cas.writer(sync=sync) as blob:
                while piece := file.read(PIECE_BYTES):
                    blob.write(piece)
                index = blob.commit()
        return index, blob.size, summary

    def is_streamed(self, name: ImageId, added: int = 0) -> bool:
        """Whether a plain image has no hard links, and is too large to be read as a whole.

        ``added`` is the number of names by which it is about to grow.
        """
        entries = self.manifest(name).entries
        is_large = entries + max(added, 0) > TREE_ENTRIES_MAX or added > ADDED_ENTRIES_MAX
        return is_large and self.open_index(name).inodes == entries + 1

    def check_index(self, name: ImageId) -> None:
        """Raise BlobCorruptError unless a plain image's index is just as hostd would write it."""
        reader = self.open_index(name)
        manifest = self.manifest(name)
        validate = functools.partial(
            index_tasks.validate,
            hex_of(Digest(manifest.index)),
            os.path.dirname(self.cas.scratch_name()),
            is_streamed=self.is_streamed(name),
        )
        with storage_errors(), reader.path.open("rb") as file:
            if reader.size_bytes < POOLED_INDEX_BYTES:
                validate(file.fileno())
            else:
                lane = Lane("validating an index", manifest.volume or "")
                POOL.submit(validate, lane, descriptors=[file.fileno()]).result()

    def save_manifest(self, manifest: ImageManifest, *, sync: bool = True) -> ImageId:
        """Store an image of which all else is stored already; StorageFullError."""
        text = manifest_text(manifest)
        if len(text) > MANIFEST_BYTES_MAX:
            raise ResourceExhaustedError(
                f"{manifest.size_bytes / 2**40:.1f} TiB of large files are more than one volume,"
                " job or image can hold",
                hint="divide the files among several volumes",
            )
        name = image_id(blake3(text).digest())
        if _content_of(self._path(name)) == text:
            os.utime(self._path(name))  # It is wanted again: see ``saved_at_ns``.
        else:
            self._write(name, text, sync=sync)
        self._remember_manifest(name, manifest)
        return name

    def adopt(self, name: ImageId, text: bytes) -> ImageManifest:
        """Take over an image of another host, whose manifest this is; its blobs may be absent.

        Raises:
            BlobCorruptError: it is not the manifest of this image.
        """
        if image_id(blake3(text).digest()) != name:
            raise BlobCorruptError(f"this is not the manifest of image {name}")
        manifest = msgspec.json.decode(text, type=ImageManifest)
        for big in manifest.big_files:
            self.chunks.keep(Digest(big.digest), ChunkList(big.size_bytes, big.chunks))
        self._write(name, text, sync=False)
        return manifest

    def manifest(self, name: ImageId) -> ImageManifest:
        """What an image is.

        Raises:
            NotFoundError: there is no such image.
            BlobCorruptError: its manifest was damaged, and is in quarantine now.
        """
        known = self._manifests.get(name)
        if known is None:
            known = self._read(name)
            self._remember_manifest(name, known)
        return known

    def text(self, name: ImageId) -> bytes:
        """The manifest in the very bytes that the id is the hash of: what ``adopt`` takes.

        Raises:
            NotFoundError: there is no such image.
        """
        text = _content_of(self._path(name))
        if text is None:
            raise NotFoundError(f"image {name} is not on this host")
        return text

    def base_of(self, name: ImageId) -> ImageId:
        """The plain image below the patches of an image; a plain one itself.

        Raises:
            NotFoundError, BlobMissingError, BlobCorruptError: its manifest is not here.
        """
        manifest = self.manifest(name)
        if not manifest.patches:
            return name
        text = Digest(manifest.patches.base)
        base = image_id(bytes.fromhex(hex_of(text)))
        with suppress(NotFoundError, BlobCorruptError):  # A power cut can tear an adopted one.
            self.manifest(base)
        if not self._path(base).exists():
            self.adopt(base, self.cas.read(text))
            os.utime(self._path(base), ns=(1, 1))  # Its replaced files are not wanted again.
        if self.manifest(base).patches or self.manifest(base).index != manifest.index:
            raise BlobCorruptError(f"image {name} does not fit the image below it")
        return base

    def patches_of(self, name: ImageId) -> Sequence[Node]:
        """The patches of an image as layers, oldest first; errors as ``open_index``."""
        patches = self.manifest(name).patches
        return [self.patches.layer(each) for each in patches.parts] if patches else []

    def index_path(self, name: ImageId) -> Path:
        """The EROFS file of an image, for mount(2). A derived one exists after ``open_index``."""
        manifest = self.manifest(name)
        if manifest.has_derived_index:
            return self.derived.directory / name
        return self.cas.path(Digest(manifest.index))

    def open_index(self, name: ImageId) -> IndexReader:
        """A reader of the image's index, shared with other callers.

        Raises:
            NotFoundError: there is no such image.
            BlobMissingError: its index is gone.
            BlobCorruptError: its index is damaged, and is in quarantine now.
            StorageFullError: no space is left for a derived index.
        """
        manifest = self._mountable(name)
        if manifest.has_derived_index:
            write = functools.partial(self._write_derived, name)
            return self.derived.open(name, manifest.index_bytes, write)
        index = Digest(manifest.index)
        with self._lock:
            if (reader := self._readers.get(name)) is not None:
                self._readers.move_to_end(name)
        # The reader maps the file: what happens to the file happens to the reader.
        if reader is not None and reader.is_current and self.cas.is_verified(index):
            return reader
        os.close(self.cas.open(index))
        reader = IndexReader(self.index_path(name), names_max=TREE_ENTRIES_MAX)
        with self._lock:
            _remember(self._readers, name, reader, READERS_MAX)
        return reader

    def _mountable(self, name: ImageId) -> ImageManifest:
        manifest = self.manifest(name)
        if manifest.needs_plain_copy:
            raise InvalidError(f"image {name} is a version of a volume or of a job's files")
        return manifest

    def _write_derived(self, name: ImageId, target: int) -> None:
        manifest, base = self.manifest(name), self.manifest(self.base_of(name))
        assert manifest.patches, name
        self.patches_of(name)  # This stores the chunk lists of their big files.
        rows = [self.patches.rows(each) for each in manifest.patches.parts]
        added_entries = manifest.entries - base.entries
        write = functools.partial(index_tasks.write_amended, rows, added_entries, b"")
        source = self.cas.open(Digest(manifest.index))
        try:
            if sum(map(len, rows)) < POOLED_PATCH_BYTES:
                write(source, target)
            else:
                lane = Lane("writing an index")
                POOL.submit(write, lane, descriptors=(source, target)).result()
        except NotAmendable:
            raise BlobCorruptError(f"image {name} has a patch that hides files") from None
        finally:
            os.close(source)

    def tree(self, name: ImageId) -> Tree:
        """The whole tree of an image; the caller must not change it.

        Raises:
            InvalidError: it has too many files for this host's memory.
        """
        manifest = self._mountable(name)
        with self._lock:
            if (cached := self._trees.get(manifest.index)) is not None:
                self._trees.move_to_end(manifest.index)
        if cached is not None:
            tree = cached.tree
        else:
            if manifest.entries * NODE_BYTES + manifest.index_bytes > budget.task_bytes_max():
                raise InvalidError(
                    f"this step works on all {manifest.entries:,} files of {name}, which needs more"
                    f" memory than the limit of {budget.task_bytes_max() >> 20:,} MiB",
                    hint="pack small files into archives, or use a host with more memory",
                )
            base = self.base_of(name)
            tree = self.open_index(base).to_tree()
            self._remember_tree(manifest.index, tree, self.manifest(base).entries)
        for patch in self.patches_of(name):
            tree = merge_layer(tree, Tree(patch))
        return tree

    def tree_on_demand(self, name: ImageId) -> Tree:
        """Return an image's tree for a few lookups, which read only the nodes on their way."""
        self._mountable(name)
        return View(self.open_index(self.base_of(name)), self.patches_of(name)).tree

    def blobs(self, name: ImageId, census: Census | None = None) -> Iterator[Digest]:
        """Every blob an image needs, its index first; for ``CAS.invalid``, prefetch, clean-up.

        With a census, those that its caller has may be left out.
        """
        manifest = self.manifest(name)
        yield Digest(manifest.index)
        if manifest.patches and census is not None:
            yield from census.lacking(name)
        elif manifest.patches or _is_listed(manifest):
            yield from self.blob_sizes(name)
        else:
            yield from self.open_index(name).digests()

    def blob_sizes(self, name: ImageId) -> dict[Digest, int]:
        """The blobs of its files, with their sizes."""
        manifest = self.manifest(name)
        if manifest.has_derived_index:
            return self.blob_sizes(self.base_of(name)) | self.patch_blob_sizes(name)
        if manifest.patches:
            return Census(self, lambda _: False).lacking(name)
        reader = self.open_index(name)  # This raises if the index is gone or damaged.
        sizes = self._blob_lists.get(manifest.index)
        if sizes is None:
            sizes = {blob: size for blob, size, _ in reader.files_with_blobs()}
        self._remember_blobs(manifest, sizes)
        return dict(sizes) if _is_listed(manifest) else sizes

    def patch_blob_sizes(self, name: ImageId) -> dict[Digest, int]:
        """Return the blobs of a patched image, without those of the files in its index."""
        return Census(self, lambda _: False).lacking(name, only_patches=True)

    def saved_at_ns(self, name: ImageId) -> int:
        """When the image was last saved or used here (wall clock); 0 when it is not here."""
        try:
            return self._path(name).stat().st_mtime_ns
        except FileNotFoundError:
            return 0

    def note_use(self, *names: ImageId) -> None:
        """Remember on disk that the images are used, for whoever must make room."""
        for name in names:
            with suppress(FileNotFoundError):
                os.utime(self._path(name))

    def summary_path(self, name: ImageId) -> Path:
        """Return the place for a file that is derived from an image, and is deleted with it."""
        return self._path(name).with_suffix(".summary")

    def delete(self, name: ImageId) -> None:
        """Forget an image, if it is there. Its blobs stay until garbage is collected."""
        self.summary_path(name).unlink(missing_ok=True)
        self._path(name).unlink(missing_ok=True)
        self.derived.drop(name)
        with self._lock:
            self._readers.pop(name, None)
            if (manifest := self._manifests.pop(name, None)) and not manifest.patches:
                self._trees.pop(manifest.index, None)
                self._blob_lists.pop(manifest.index, None)

    def free_if_large(self, name: ImageId) -> None:
        """Free what was read of a large image that a newer one has replaced. It stays stored."""
        if (manifest := self.manifest(name)).entries >= TREE_ENTRIES_MAX:
            self.patches.forget(manifest.patches.parts if manifest.patches else ())
            base = self.base_of(name)
            with self._lock:
                self._readers.pop(base, None)
                self._trees.pop(manifest.index, None)

    def file_node(
        self,
        name: Digest,
        mode: int = 0o644,
        described: Described = UNDESCRIBED,
        *,
        mtime_ns: int,
        uid: int = 0,
        gid: int = 0,
    ) -> Node:
        """The node of a regular file whose content is a stored blob; small ones are read inline.

        Raises:
            BlobMissingError: the blob is neither here nor described.
            BlobCorruptError: the blob was damaged.
        """
        size = described[name] if name in described else self.cas.size(name)
        if isinstance(size, bytes):
            return small_file(size, mode, mtime_ns=mtime_ns, uid=uid, gid=gid)
        if size <= INLINE_MAX:
            return small_file(self.cas.read(name), mode, mtime_ns=mtime_ns, uid=uid, gid=gid)
        return blob_file(name, size, mode, mtime_ns=mtime_ns, uid=uid, gid=gid)

    def source_index(
        self,
        files: Sequence[SourceEntry],
        described: Described = UNDESCRIBED,
        *,
        base: ImageId | None = None,
    ) -> ImageId:
        """An image with these files only, for an overlay's upper layers on top of an image.

        ``base`` and the errors are those of ``source_node`` and ``save_source``.
        """
        nodes = ((each[0], self.source_node(each, described)) for each in files)
        return self.save_source(nodes, base=base)

    def source_node(
        self, entry: SourceEntry, described: Described = UNDESCRIBED, **attributes: int
    ) -> Node:
        """Return the node of a client's file, which may have a ``uid``, ``gid`` or ``mtime_ns``.

        Raises:
            BlobMissingError, BlobCorruptError: the file's blob.
        """
        _, digest, mode, kind, target = entry
        if kind == "dir":
            return directory(mode, mtime_ns=SOURCE_MTIME_NS).replace(**attributes)
        if kind == "symlink":
            link = symlink(os.fsencode(target or ""), mtime_ns=SOURCE_MTIME_NS)
            return link.replace(**attributes)
        if digest is None:
            raise InvalidError("a source file has no digest")
        if "mtime_ns" not in attributes:
            attributes["mtime_ns"] = source_mtime_ns(digest)
        return self.file_node(digest, mode, described, **attributes)

    def save_source(
        self,
        nodes: Iterable[tuple[str, Node]],
        *,
        base: ImageId | None = None,
        earlier: ImageId | None = None,
    ) -> ImageId:
        """Store a layer with these nodes at their paths.

        Args:
            nodes: in any order; directories on the way need not be listed. A directory that has
                children must come before all else in it.
            base: the image below. Links in its directories are followed, and directories that it
                has keep their attributes; without it they become 0755 and root's, which
                would hide, say, the permissions of ``/tmp``.
            earlier: a layer that was made of many of the same nodes, which saves time.

        Raises:
            InvalidError: a path is not absolute, or leads through a file.
        """
        below = Tree() if base is None else self.tree_on_demand(base)
        root = directory(implicit=True)
        resolve = functools.cache(lambda above: below.resolve(above).rstrip(b"/") + b"/")
        latest: bytes | None = None
        siblings: dict[bytes, Node] = {}
        for path, node in nodes:
            if not path.startswith("/"):
                raise InvalidError(f"path {path!r} of a source file is not absolute")
            above, _, last = os.fsencode(path).rstrip(b"/").rpartition(b"/")
            if above == latest and not node.is_dir and last not in (b"", b".", b".."):
                siblings[last] = node  # Most files lie beside the one before.
                continue
            check_depth(resolve(above) + last, node)
            place(root, resolve(above) + last, node)
            parent = Tree(root).lookup(resolve(above)) if last not in (b"", b".", b"..") else None
            latest, siblings = (None, {}) if parent is None else (above, parent.children)
        known = self._manifests.get(earlier) if earlier is not None else None
        similar = self._trees.get(known.index) if known is not None else None
        root = _settled(
            root, None if base is None else below.root, similar.tree.root if similar else None
        )
        return self.save(Tree(root), ImageConfig())

    def list(self) -> Sequence[ImageId]:
        """The ids of all images, sorted."""
        return sorted(
            ImageId(path.stem) for path in self.root.glob("im-*.json") if _ID.fullmatch(path.stem)
        )

    def _describe(
        self, summary: Summary, index: Digest, size: int, config: ImageConfig, python: str | None
    ) -> ImageManifest:
        return ImageManifest(
            index=index,
            index_bytes=size,
            entries=summary.entries,
            size_bytes=summary.size_bytes,
            blobs=summary.count_blobs(),
            big_files=tuple(
                BigFile(digest=name, size_bytes=size_bytes, chunks=self.chunks.of(name).hashes)
                for name, size_bytes in sorted(summary.big_blobs.items())
            ),
            xattrs=summary.has_xattrs,
            config=config,
            python=python,
        )

    def _remember_manifest(self, name: ImageId, manifest: ImageManifest) -> None:
        def is_large(each: ImageManifest) -> bool:
            return bool(each.big_files) and each.size_bytes > LARGE_IMAGE_BYTES

        with self._lock:
            _remember(self._manifests, name, manifest, MANIFESTS_MAX)
            if is_large(manifest):
                large = [other for other, each in self._manifests.items() if is_large(each)]
                for other in large[:-LARGE_MANIFESTS_MAX]:
                    del self._manifests[other]

    def _remember_blobs(self, manifest: ImageManifest, sizes: dict[Digest, int]) -> None:
        if _is_listed(manifest):
            with self._lock:
                _remember(self._blob_lists, manifest.index, sizes, LISTED_IMAGES_MAX)

    def _remember_tree(self, index: str, tree: Tree, entries: int) -> None:
        with self._lock:
            _remember(self._trees, index, _CachedTree(tree, entries), MANIFESTS_MAX)
            room = TREE_ENTRIES_MAX
            for other, cached in reversed(list(self._trees.items())):
                room -= cached.entries
                if room < 0 and other != index:
                    del self._trees[other]

    def _path(self, name: ImageId) -> Path:
        if _ID.fullmatch(name) is None:
            raise NotFoundError(f"image {name!r} is not an id of an image")
        return self.root / f"{name}.json"

    def _write(self, name: ImageId, text: bytes, *, sync: bool) -> None:
        temporary = self.cas.scratch_name()
        with storage_errors():
            fd = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
            try:
                while text:  # A disk that fills takes only a part.
                    text = text[os.write(fd, text) :]
                if sync:
                    os.fdatasync(fd)
                os.rename(temporary, self._path(name))
            except OSError:
                with suppress(FileNotFoundError):
                    os.unlink(temporary)
                raise
            finally:
                os.close(fd)
            if sync:
                sync_directory(str(self.root))

    def _read(self, name: ImageId) -> ImageManifest:
        path = self._path(name)
        text = _content_of(path)
        if text is None:
            raise NotFoundError(f"image {name} is not on this host")
        if image_id(blake3(text).digest()) != name:
            path.replace(self.root / f"{name}.damaged")
            raise BlobCorruptError(
                f"the manifest of image {name} is not what its id says; it is set aside",
                hint="build the image again",
            )
        return msgspec.json.decode(text, type=ImageManifest)


def _is_huge(tree: Tree) -> bool:
    entries, directories = 0, [tree.root]
    while directories and entries <= HUGE_ENTRIES:
        children = directories.pop().children
        entries += DIRECTORY_ENTRIES + len(children)
        directories += [each for each in children.values() if each.children]
    return entries > HUGE_ENTRIES


def _is_listed(manifest: ImageManifest) -> bool:
    return manifest.blobs in LISTED_BLOBS and not manifest.volume


def _content_of(path: Path) -> bytes | None:
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return None


def _remember[K, V](cache: OrderedDict[K, V], name: K, value: V, limit: int) -> None:
    cache[name] = value
    cache.move_to_end(name)
    while len(cache) > limit:
        cache.popitem(last=False)


def _settled(node: Node, below: Node | None, earlier: Node | None) -> Node:
    """A layer's directory as an image has it: implicit ones look like what they cover.

    It gets the ``packed`` listing of the same directory in an earlier layer, which may still fit.
    """
    children = {
        name: _settled(
            child, below and below.children.get(name), earlier and earlier.children.get(name)
        )
        if child.is_dir
        else child
        for name, child in node.children.items()
    }
    if node.implicit and below is not None and below.is_dir:
        node = below
    elif node.implicit:
        node = node.replace(implicit=False, mtime_ns=SOURCE_MTIME_NS, children={})
    return node.replace(children=children, packed=earlier and earlier.packed)
