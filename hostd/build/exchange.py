"""Images that come in as archives and go out as archives or to registries.

What leaves has the form that both ``docker save`` and OCI know: one archive with ``index.json`` and
``manifest.json``. It has a layer for its base and for each step that ran a command, so that images
which begin alike share layers, at the other end too.
"""

from __future__ import annotations

import asyncio
import contextlib
import datetime
import re
from collections import OrderedDict
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Container,
    Iterator,
    Sequence,
)
from dataclasses import dataclass
from functools import partial

import msgspec

from hostd.build import oci, tar
from hostd.build.archives.assembler import Assembler
from hostd.build.http import HTTPClient
from hostd.build.importing import Imported, read_images
from hostd.build.layering import changes, has_lost_content
from hostd.build.layers import Layers
from hostd.build.ownership import Claim, record_claim
from hostd.build.packing import Sum, compressed, pack
from hostd.build.pipe import consume, produce
from hostd.build.pulling import Puller, credentials_for
from hostd.build.registry import Registry
from hostd.build.resolution import Bases
from hostd.clock import Clock
from hostd.errors import BlobError, NotFoundError
from hostd.fs import CAS, FileSystem, Tree
from hostd.fs.fetching.away import HolderAwayError
from hostd.fs.streaming.blocking import BlockingReader
from hostd.fs.streaming.reader import blob_sizes
from hostd.fs.tree import nodes_in
from hostd.fs.versions.scanned_tree import LinkedTree, with_links
from hostd.ids import Digest, ImageId
from hostd.model import PushRequest, architectures
from hostd.store import ImageRow, Store

LAYERS_MAX = 20
"""Of an image that leaves; the lowest ones become one when there are more."""
SENT_MAX = 1_000
"""Layers whose digests are remembered."""
_REPOSITORY = re.compile(r"[a-z0-9][a-z0-9._/:-]*")


@dataclass(frozen=True, slots=True)
class _Layer:
    tree: LinkedTree
    digest: str
    """Of the archive without compression."""
    size: int


class Exchange:
    """Imports, exports and pushes; one instance, on the event loop."""

    def __init__(  # noqa: PLR0913 - it wires all these parts
        self,
        *,
        cas: CAS,
        fs: FileSystem,
        store: Store,
        layers: Layers,
        bases: Bases,
        puller: Puller,
        clock: Clock,
        secure: Callable[[ImageId], Awaitable[None]],
        architecture_of: Callable[[ImageId], Awaitable[str]],
    ) -> None:
        """``secure`` returns when enough hosts have an image."""
        self._secure = secure
        self._architecture_of = architecture_of
        self._cas = cas
        self._fs = fs
        self._store = store
        self._layers = layers
        self._bases = bases
        self._threads = puller.threads
        self._clock = clock
        self._sent: OrderedDict[tuple[ImageId | None, ImageId, str], _Sent] = OrderedDict()
        """Layers that were sent, so that they need not be packed to know their digest."""

    # --- in ---------------------------------------------------------------------------------------

    async def read(
        self,
        pieces: AsyncIterator[bytes],
        *,
        name: str | None,
        is_files: bool = False,
        owner: str = "",
        architecture: str = "",
    ) -> list[ImageId]:
        """Take in an archive of images or of files.

        Args:
            name: for the image, beside the names that the archive gives; the first one's, if there
                are several.
            is_files: it is the files of one image, whatever they are called.
            architecture: as for ``read_images``.

        Raises:
            InvalidError: it is none, or is damaged.
            StorageFullError: no space is left.
        """
        images: list[ImageId] = []
        async with Assembler(self._cas, owner) as assembler:
            work = partial(
                read_images, assembler=assembler, is_files=is_files, architecture=architecture
            )
            found = await consume(pieces, work, self._threads)
            await asyncio.to_thread(self._cas.sync)
            while (image := await asyncio.to_thread(next, found, None)) is not None:
                own = (name,) if name is not None and not images else ()
                claim = Claim(owner, (*image.names, *own))
                images.append(await self._save(image, assembler, claim))
        return images

    async def _save(self, found: Imported, assembler: Assembler, claim: Claim) -> ImageId:
        (index,) = await assembler.merge(found.layers)
        image = await self._layers.save_written(index, found.config, [])
        await self._layers.record(image, found.history, owner=claim.owner)
        await self._layers.keep(image)
        await self._secure(image)
        await record_claim(self._store, image, claim, self._clock.wall_us())
        return image

    # --- out --------------------------------------------------------------------------------------

    async def files(self, row: ImageRow) -> AsyncGenerator[bytes]:
        """The files of an image as a plain archive."""
        await self._fs.have_index(row.id)
        tree, reader = await self._layers.linked_tree(row.id), BlockingReader(self._fs.reader)
        async with contextlib.aclosing(
            produce(lambda: pack(tree.tree, reader, tree.links), self._threads)
        ) as pieces:
            async for piece in pieces:
                yield piece

    async def archive(self, row: ImageRow) -> AsyncGenerator[bytes]:
        """An image as an archive that docker, podman and skopeo take."""
        parts, reader = await self._split(row), BlockingReader(self._fs.reader)
        layers = [await asyncio.to_thread(self._measured, part.tree, reader) for part in parts]
        config = await self._config(row, [layer.digest for layer in layers])
        async with contextlib.aclosing(
            produce(lambda: self._archived(row, config, layers, reader), self._threads)
        ) as pieces:
            async for piece in pieces:
                yield piece

    async def _config(self, row: ImageRow, diff_ids: Sequence[str]) -> bytes:
        at = datetime.datetime.fromtimestamp(row.created_at_us // 10**6, datetime.UTC)
        return oci.to_oci(
            row.config,
            diff_ids=diff_ids,
            history=row.history,
            created=at.strftime("%Y-%m-%dT%H:%M:%SZ"),
            architecture=await self._architecture_of(row.id) or architectures.own(),
        )

    def _measured(self, tree: LinkedTree, reader: BlockingReader) -> _Layer:
        total = Sum()
        for piece in _packed(tree, reader):
            total.add(piece)
        return _Layer(tree, total.digest, total.size)

    def _archived(
        self, row: ImageRow, config: bytes, layers: Sequence[_Layer], reader: BlockingReader
    ) -> Iterator[bytes]:
        described = [
            oci.Descriptor(media_type=oci.OCI_LAYER, digest=layer.digest, size=layer.size)
            for layer in layers
        ]
        manifest = _manifest(config, described)
        names = [_tagged(name) for name in row.names if _REPOSITORY.fullmatch(name)]
        yield _file("oci-layout", b'{"imageLayoutVersion":"1.0.0"}')
        yield _file("index.json", _index(manifest, names))
        yield _file("manifest.json", _docker_manifest(config, layers, names))
        for data in (config, manifest):
            yield _file(_path(_sum(data)), data)
        for layer in {layer.digest: layer for layer in layers}.values():
            yield tar.header(tar.Member(name=_path(layer.digest).encode(), size=layer.size))
            yield from _packed(layer.tree, reader)
            yield b"\0" * (-layer.size % tar.BLOCK)
        yield tar.END

    async def push(self, row: ImageRow, request: PushRequest, line: Callable[[str], None]) -> None:
        """Send an image to a registry; layers that it has are not sent again.

        Raises:
            AuthError, RegistryError: the registry does not take it.
        """
        reference = self._bases.reference(request.reference)
        chosen = await credentials_for(reference, request.registry_auth)
        parts = await self._split(row)
        async with HTTPClient(await self._bases.site()) as client:
            registry = Registry(client, reference, chosen)
            sent = [await self._send(registry, part, request.compression, line) for part in parts]
            config = await self._config(row, [each.diff_id for each in sent])
            await registry.put_blob(config)
            manifest = _manifest(config, [each.layer for each in sent])
            digest = await registry.put_manifest(manifest, oci.OCI_MANIFEST)
        line(f"{reference} is {digest}")

    async def _send(
        self, registry: Registry, part: _Part, kind: str, line: Callable[[str], None]
    ) -> _Sent:
        key = (part.below, part.image, kind)
        known = self._sent.get(key)
        if known is not None and await registry.has_blob(known.layer.digest):
            line(f"{known.layer.digest[7:19]} is there already")
            return known
        plain, reader = Sum(), BlockingReader(self._fs.reader)

        def packed() -> Iterator[bytes]:
            nonlocal plain
            plain = Sum()  # Each attempt begins anew.
            return compressed(plain.over(_packed(part.tree, reader)), kind)

        stored = await registry.put_stream(lambda: produce(packed, self._threads))
        layer = msgspec.structs.replace(stored, media_type=f"{oci.OCI_LAYER}+{kind}")
        sent = self._sent[key] = _Sent(plain.digest, layer)
        while len(self._sent) > SENT_MAX:
            self._sent.popitem(last=False)
        line(f"{layer.digest[7:19]} sent, {layer.size / 1e6:.1f} MB")
        return sent

    # --- layers -----------------------------------------------------------------------------------

    async def _split(self, row: ImageRow) -> list[_Part]:
        """The image as what each image that it was made from added to the one below.

        A step whose files a later one has deleted or replaced gets no layer of its own, because
        they may be secret. Only the base stays as it is, so that images can share its layer.
        """
        await self._fs.have_index(row.id)
        parts: list[_Part] = []
        below, tree = None, with_links(Tree())
        final, line = await self._layers.linked_tree(row.id), await self._layers.ancestors(row.id)
        for image in [*await self._readable(line[-LAYERS_MAX + 1 :], row.id), row.id]:
            above = final if image == row.id else await self._layers.linked_tree(image)
            part = await asyncio.to_thread(changes, tree, above) if below else above
            if part is not None:
                is_step = image not in (row.id, *line[:1])
                root = part.tree.root
                if is_step and await asyncio.to_thread(has_lost_content, root, final.tree.root):
                    continue
                parts.append(_Part(below, image, part))
            below, tree = image, above
        return parts

    async def _readable(self, ancestors: Sequence[ImageId], image: ImageId) -> list[ImageId]:
        """Return the ancestors whose files can all be read. The others get no layer."""
        found, known = [], await self._blobs_of(image, ())
        for ancestor in ancestors:
            with contextlib.suppress(BlobError, HolderAwayError, NotFoundError):
                blobs = await self._blobs_of(ancestor, known)
                await self._fs.reader.check(blobs)
                known |= blobs
                found.append(ancestor)
        return found

    async def _blobs_of(self, image: ImageId, known: Container[Digest | None]) -> dict[Digest, int]:
        """Return the blobs of an image's files with their sizes, except for the known ones."""
        tree = (await self._layers.linked_tree(image)).tree
        files = (node for node in nodes_in(tree.root) if node.digest not in known)
        return await asyncio.to_thread(blob_sizes, files)


def _packed(part: LinkedTree, reader: BlockingReader) -> Iterator[bytes]:
    return pack(part.tree, reader, part.links, is_layer=True)


@dataclass(frozen=True, slots=True)
class _Part:
    """What an image added to the one below it."""

    below: ImageId | None
    image: ImageId
    tree: LinkedTree


@dataclass(frozen=True, slots=True)
class _Sent:
    diff_id: str
    """Digest of the archive without compression."""
    layer: oci.Descriptor


# --- documents ------------------------------------------------------------------------------------


def _manifest(config: bytes, layers: Sequence[oci.Descriptor]) -> bytes:
    manifest = oci.Manifest(
        schema_version=2,
        media_type=oci.OCI_MANIFEST,
        config=_descriptor(oci.OCI_CONFIG, config),
        layers=tuple(layers),
    )
    return msgspec.json.encode(manifest)


def _index(manifest: bytes, names: Sequence[str]) -> bytes:
    described = _descriptor(oci.OCI_MANIFEST, manifest)
    entries = [
        msgspec.structs.replace(described, annotations={"org.opencontainers.image.ref.name": name})
        for name in names
    ]
    return msgspec.json.encode({"schemaVersion": 2, "manifests": entries or [described]})


def _docker_manifest(config: bytes, layers: Sequence[_Layer], names: Sequence[str]) -> bytes:
    entry = {
        "Config": _path(_sum(config)),
        "RepoTags": names,
        "Layers": [_path(layer.digest) for layer in layers],
    }
    return msgspec.json.encode([entry])


def _descriptor(media_type: str, data: bytes) -> oci.Descriptor:
    return oci.Descriptor(media_type=media_type, digest=_sum(data), size=len(data))


def _sum(data: bytes) -> str:
    total = Sum()
    total.add(data)
    return total.digest


def _path(digest: str) -> str:
    return f"blobs/{digest.replace(':', '/')}"


def _tagged(name: str) -> str:
    return name if ":" in name.rpartition("/")[2] else f"{name}:latest"


def _file(name: str, data: bytes) -> bytes:
    return tar.header(tar.Member(name=name.encode(), size=len(data))) + tar.padded(data)
