"""Which blobs images need, for whoever goes through many versions of one volume.

Versions share their index and most patches. Each of these is walked once; then only those of its
files are looked at again whose blobs the caller does not have yet.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Final

from hostd.fs.tree import Node, Tree, split
from hostd.fs.versions.patches import hides
from hostd.fs.versions.pieces import pieces_of
from hostd.ids import Digest, ImageId

if TYPE_CHECKING:
    from hostd.fs.image import ImageStore

PARTS_MAX: Final = 50_000
_File = tuple[bytes, Digest, int]


class Census:
    """Thread-safe. What ``has`` has affirmed once is not asked for again, until ``forget``."""

    def __init__(self, images: ImageStore, has: Callable[[Digest], bool]) -> None:
        self._images = images
        self._has = has
        self._open: dict[str, list[_File]] = {}

    def forget(self) -> None:
        """The caller may have lost blobs."""
        self._open = {}

    def lacking(
        self, image: ImageId, *, below: bytes = b"", only_patches: bool = False
    ) -> dict[Digest, int]:
        """The blobs of an image that the caller does not have, with their sizes.

        Args:
            below: leave out the files that are not in this directory.
            only_patches: leave out the files of its index.

        Raises:
            NotFoundError, BlobMissingError, BlobCorruptError: its index or a patch is not here.
        """
        files = self.absent_files(image, below=below, only_patches=only_patches)
        images, manifest = self._images, self._images.manifest(image)
        own = {Digest(manifest.index): manifest.index_bytes}
        if patches := manifest.patches:
            own[Digest(patches.base)] = images.cas.size(Digest(patches.base))
            own.update({Digest(each.digest): each.size for each in patches.parts if each.digest})
        found = {name: size for name, size in own.items() if not self._has(name)}
        return found | {name: size for _, name, size in files}

    def absent_files(
        self, image: ImageId, *, below: bytes = b"", only_patches: bool = False
    ) -> list[_File]:
        """Return the path, blob and size of each absent file, in the order of the tree.

        The arguments and errors are those of ``lacking``.
        """
        images, manifest = self._images, self._images.manifest(image)
        base, layers = images.base_of(image), images.patches_of(image)
        parts: list[tuple[str | None, Callable[[], Iterable[_File]]]]
        parts = [(None, list) if only_patches else (manifest.index, partial(self._of_index, base))]
        if patches := manifest.patches:
            for patch, layer in zip(patches.parts, layers, strict=True):
                parts.append((patch.digest, partial(_of_patch, layer)))
        found: list[_File] = []
        if len(self._open) > PARTS_MAX:
            self.forget()
        known = self._open
        for number, (key, walk) in enumerate(parts):
            files = [each for each in (known[key] if key in known else walk()) if self._lacks(each)]
            if key is not None:
                known[key] = files
            if below:
                inside = b"/".join((b"", *split(below), b""))
                files = [each for each in files if each[0].startswith(inside)]
            above = layers[number:]
            found += [file for file in files if not any(hides(each, file[0]) for each in above)]
        return found

    def _lacks(self, file: _File) -> bool:
        return not self._has(file[1])

    def _of_index(self, image: ImageId) -> Iterator[_File]:
        return self._images.open_index(image).paths_with_blobs()


def _of_patch(layer: Node) -> Iterator[_File]:
    for path, node in Tree(layer).walk():
        if node.digest is not None:
            yield from ((path, each.digest, each.size) for each in pieces_of(node) if each.digest)
