"""Archives that hold images, read in one pass: ``docker save``, OCI layouts, root file systems.

Which of them it is, the first name in it tells. Layers come before or after the manifest
that names them, so each is unpacked as it passes, and the manifest says afterwards how they lie on
each other.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import chain, repeat
from typing import Any

import msgspec

from hostd.build import oci, tar
from hostd.build.archives.assembler import Assembler
from hostd.build.compression import Growth, Pieces, decompressed
from hostd.build.oci import Descriptor
from hostd.build.packing import Sum
from hostd.build.steps import DEFAULT_PATH
from hostd.errors import InvalidError
from hostd.fs.unpacked.assembly import LayerFile
from hostd.memory import PIECE_BYTES
from hostd.model import ImageConfig, architectures
from hostd.shared.limits import (
    ARCHIVE_IMAGES_MAX,
    ARCHIVE_JSON_BYTES_MAX,
    ARCHIVE_MEMBERS_MAX,
    IMAGE_LAYERS_MAX,
    PATH_CHARS_MAX,
)

HEAD_BYTES = 64 * 1024
"""Enough for the first two headers, with their extensions."""
_OF_IMAGES = re.compile(
    rb"(\./)?(manifest\.json|repositories|oci-layout|index\.json|blobs(/.*)?"
    rb"|[0-9a-f]{64}(\.json|\.tar|/.*)?)"
)
_NAME = "org.opencontainers.image.ref.name"
_CONTAINERD_NAME = "io.containerd.image.name"


@dataclass(frozen=True, slots=True, kw_only=True)
class Imported:
    """An image that was in an archive."""

    layers: Sequence[LayerFile]
    config: ImageConfig
    history: tuple[str, ...]
    names: tuple[str, ...] = ()


class _Entry(msgspec.Struct, frozen=True, rename="pascal"):
    """One image in Docker's ``manifest.json``."""

    config: str
    layers: tuple[str, ...]
    repo_tags: tuple[str, ...] | None = None


def read_images(
    pieces: Iterator[bytes], assembler: Assembler, *, is_files: bool = False, architecture: str = ""
) -> Iterator[Imported]:
    """The images of an archive. Blobs are on disk after the next ``CAS.sync``.

    The archive has been read and checked when this returns. The images are decoded one at a time,
    because all of them may have a large configuration.

    Args:
        is_files: it is the files of one image, whatever they are called.
        architecture: is chosen among the images of an index; by default, this machine's.

    Raises:
        InvalidError: it is no archive, or is damaged, cut off or contradicts itself.
        StorageFullError: no space is left.
    """
    source = Pieces(pieces)
    growth = Growth(source)
    plain = decompressed(source, growth)
    if not plain.look(1):
        raise InvalidError("archive is empty", hint="did the program that writes it fail?")
    if is_files or not _holds_images(plain.look(HEAD_BYTES)):
        found = assembler.list_layer(plain, has_whiteouts=False, growth=growth)
        _drain(source)
        if not found.has_end and plain is source:
            # Layers have digests, and compressed data an end of its own; this has nothing else.
            raise InvalidError("archive is cut off", hint="did the program that writes it fail?")
        config = ImageConfig(env={"PATH": DEFAULT_PATH}, cmd=("/bin/sh",))
        return iter([Imported(layers=[found.file], config=config, history=("IMPORT files",))])
    archive = _Archive(architecture or architectures.own(), assembler, growth)
    reader = tar.Reader(plain)
    for number, member in enumerate(reader):
        if number == ARCHIVE_MEMBERS_MAX:
            raise InvalidError(f"archive of images has more than {ARCHIVE_MEMBERS_MAX} members")
        archive.add(member, reader)
    _drain(plain)
    _drain(source)
    for number, _ in enumerate(archive.images()):
        if number == ARCHIVE_IMAGES_MAX:
            raise InvalidError(f"archive has more than {ARCHIVE_IMAGES_MAX:,} images")
    return archive.images()


def _holds_images(head: bytes) -> bool:
    """``tar -C layout -c .`` begins with the directory itself, which tells nothing."""
    names = (member.name for member in tar.Reader(Pieces([head])))
    return _OF_IMAGES.fullmatch(next((n for n in names if n.strip(b"./")), b"")) is not None


def _drain(source: Pieces) -> None:
    while source.read(PIECE_BYTES):
        pass


@dataclass(slots=True)
class _Archive:
    """What was met in an archive of images, by name."""

    architecture: str
    assembler: Assembler
    growth: Growth
    text_bytes: int = 0
    texts: dict[str, bytes] = field(default_factory=dict)
    layers: dict[str, LayerFile] = field(default_factory=dict)
    diff_ids: dict[str, str] = field(default_factory=dict)
    """Digests of the layers that were not compressed; the others have checksums of their own."""
    links: dict[str, str] = field(default_factory=dict)

    def add(self, member: tar.Member, reader: tar.Reader) -> None:
        if max(len(member.name), len(member.target)) > PATH_CHARS_MAX:
            raise InvalidError(f"archive of images has a path of over {PATH_CHARS_MAX:,} bytes")
        name = posixpath.normpath(member.name.decode("utf-8", "replace"))
        if member.kind in (tar.SYMLINK, tar.HARD_LINK):
            # Docker saves equal layers as links to one of them.
            base = posixpath.dirname(name) if member.kind == tar.SYMLINK else ""
            target = member.target.decode("utf-8", "replace")
            self.links[name] = posixpath.normpath(posixpath.join(base, target))
            return
        if member.kind != tar.FILE or not member.size:
            return
        total = Sum()
        data = Pieces(total.over(reader.pieces(PIECE_BYTES)))
        if data.look(1) in (b"{", b"["):
            if member.size > oci.MANIFEST_BYTES_MAX:
                return  # A bill of materials, as BuildKit puts it beside an image.
            self.text_bytes += member.size
            if self.text_bytes > ARCHIVE_JSON_BYTES_MAX:
                raise InvalidError(
                    f"archive has more than {ARCHIVE_JSON_BYTES_MAX >> 20} MiB of manifests and"
                    " configurations"
                )
            text = b""
            while piece := data.read(PIECE_BYTES):
                text += piece
            self.texts[name] = text
        elif name.startswith("blobs/") or name.endswith(".tar"):
            plain = decompressed(data, self.growth)
            self.layers[name] = self.assembler.list_layer(plain, growth=self.growth).file
            _drain(data)
            if plain is data:
                self.diff_ids[name] = total.digest
        folder, _, stated = name.rpartition("/")
        if folder == "blobs/sha256" and total.digest != f"sha256:{stated}":
            raise InvalidError(f"archive has {name} with the digest {total.digest}")

    def images(self) -> Iterator[Imported]:
        if "manifest.json" in self.texts:
            return map(self._of_docker, self._decode("manifest.json", list[_Entry]))
        if "index.json" not in self.texts:
            raise InvalidError(
                "archive has neither manifest.json nor index.json",
                hint="if it is the files of a system, say --files",
            )
        index = self._decode("index.json", oci.Manifest)
        if not index.manifests:
            raise InvalidError("archive has an index without images")
        return map(self._of_oci, self._manifests(index.manifests))

    def _manifests(self, listed: tuple[Descriptor, ...]) -> Iterator[Descriptor]:
        """The images of an index; an index in it stands for that of the wanted architecture."""
        for each in listed:
            if each.media_type in (oci.OCI_INDEX, oci.DOCKER_INDEX):
                below = oci.decode_manifest(self._text(_blob(each.digest)))
                chosen = oci.choose(below.manifests, self.architecture)
                yield msgspec.structs.replace(chosen, annotations=each.annotations)
            else:
                yield each

    def _of_oci(self, wanted: Descriptor) -> Imported:
        manifest = oci.decode_manifest(self._text(_blob(wanted.digest)))
        if manifest.config is None:
            raise InvalidError("archive has an index of indexes")
        layers = [_blob(layer.digest) for layer in manifest.layers]
        notes = wanted.annotations
        name = notes.get(_CONTAINERD_NAME) or notes.get(_NAME, "")
        return self._image(_blob(manifest.config.digest), layers, (name,) if name else ())

    def _of_docker(self, entry: _Entry) -> Imported:
        return self._image(entry.config, entry.layers, entry.repo_tags or ())

    def _image(self, config: str, layers: Sequence[str], names: tuple[str, ...]) -> Imported:
        found = oci.decode_config(self._text(config))
        if len(layers) > IMAGE_LAYERS_MAX:
            raise InvalidError(f"the image has {len(layers)} layers, at most {IMAGE_LAYERS_MAX}")
        pairs = zip(layers, chain(found.rootfs.diff_ids, repeat("")), strict=False)
        files = [self._layer(layer, diff_id) for layer, diff_id in pairs]
        return Imported(
            layers=files, config=oci.from_oci(found), history=oci.history_of(found), names=names
        )

    def _layer(self, name: str, diff_id: str) -> LayerFile:
        path = posixpath.normpath(name)
        path = self.links.get(path, path)
        if path not in self.layers:
            raise InvalidError(f"archive lacks layer {name[:100]}")
        if diff_id.startswith("sha256:") and self.diff_ids.get(path, diff_id) != diff_id:
            raise InvalidError(f"archive is damaged: layer {name[:100]} is not {diff_id[:80]}")
        return self.layers[path]

    def _text(self, name: str) -> bytes:
        path = posixpath.normpath(name)
        path = self.links.get(path, path)
        if path not in self.texts:
            raise InvalidError(f"archive lacks {name[:100]}")
        return self.texts[path]

    def _decode(self, name: str, kind: Any) -> Any:
        try:
            return msgspec.json.decode(self.texts[name], type=kind)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise InvalidError(f"{name} of the archive cannot be read: {error}") from error


def _blob(digest: str) -> str:
    return f"blobs/{digest.replace(':', '/', 1)}"
