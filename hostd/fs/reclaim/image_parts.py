"""Lists the blobs of an image part by part, because versions share their index and most patches."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from hostd.fs.image import ImageStore
from hostd.fs.reclaim.partitions import paced
from hostd.fs.tree import Node
from hostd.fs.versions.patches import Patch, hides
from hostd.fs.versions.pieces import pieces_of
from hostd.fs.versions.view import View
from hostd.ids import Digest, ImageId

Part = ImageId | Patch
"""The index of a plain image, or a patch."""
Blob = tuple[Digest, int]
"""A blob and its size."""


class Difference(NamedTuple):
    """What an image has changed. Either side may list blobs that both images have."""

    added: dict[Digest, int]
    removed: dict[Digest, int]


def parts_of(images: ImageStore, image: ImageId) -> list[Part]:
    """Return an image's parts, the lowest first."""
    patches = images.manifest(image).patches
    return [images.base_of(image), *(patches.parts if patches else ())]


def own_blobs(images: ImageStore, image: ImageId) -> list[Blob]:
    """Return the blobs that hold an image's index and patches."""
    manifest = images.manifest(image)
    found = [(Digest(manifest.index), manifest.index_bytes)]
    if patches := manifest.patches:
        found.append((Digest(patches.base), len(images.text(images.base_of(image)))))
        found += [(Digest(each.digest), each.size) for each in patches.parts if each.digest]
    return found


def blobs_of(images: ImageStore, part: Part) -> Iterator[Blob]:
    """Yield the blobs of all files of a part, once for each name that a file has."""
    if isinstance(part, Patch):
        for _, blobs in paced(_files(images.patches.layer(part), b"")):
            yield from blobs
        return
    for name, size, _ in paced(images.open_index(part).files_with_blobs()):
        yield name, size


def hidden_files(images: ImageStore, part: Part, above: Sequence[Node]) -> dict[bytes, list[Blob]]:
    """Return the files of a part that patches remove or replace, at the cost of these patches."""
    if not above:
        return {}
    root = _root_of(images, part)
    return {path: blobs for layer in above for path, blobs in paced(_covered(root, layer, b""))}


def visible_files(
    images: ImageStore, part: Part, above: Sequence[Node]
) -> Iterator[tuple[bytes, list[Blob]]]:
    """Yield the paths and blobs of those files of a part that no patch hides."""
    for path, blobs in paced(_files(_root_of(images, part), b"")):
        if not any(hides(layer, path) for layer in above):
            yield path, blobs


def difference(images: ImageStore, image: ImageId, earlier: ImageId | None) -> Difference:
    """Compare an image with an earlier one, without reading the parts that they share."""
    if earlier is None:
        return Difference(_unshared(images, image, 0)[0], {})
    pairs = list(zip(parts_of(images, image), parts_of(images, earlier), strict=False))
    shared = next((number for number, (a, b) in enumerate(pairs) if a != b), len(pairs))
    new, hidden = _unshared(images, image, shared)
    old, hidden_before = _unshared(images, earlier, shared)
    added = {name: size for name, size in new.items() if name not in old}
    removed = {name: size for name, size in old.items() if name not in new}
    added.update(blob for key in hidden_before.keys() - hidden for blob in hidden_before[key])
    removed.update(blob for key in hidden.keys() - hidden_before for blob in hidden[key])
    return Difference(added, removed)


def _unshared(
    images: ImageStore, image: ImageId, shared: int
) -> tuple[dict[Digest, int], dict[tuple[int, bytes], list[Blob]]]:
    """Return the blobs of the parts above the shared ones, and the shared files that they hide."""
    layers, found = images.patches_of(image), dict(own_blobs(images, image))
    if not shared and images.manifest(image).has_derived_index:  # Its patches hide nothing.
        return found | images.blob_sizes(image), {}
    hidden = {}
    for number, part in enumerate(parts_of(images, image)):
        if number < shared:
            between = layers[number : shared - 1]
            for path, blobs in hidden_files(images, part, layers[shared - 1 :]).items():
                if not any(hides(layer, path) for layer in between):
                    hidden[number, path] = blobs
        elif above := layers[number:]:
            found.update(each for _, blobs in visible_files(images, part, above) for each in blobs)
        elif isinstance(part, Patch) or images.manifest(part).volume:
            found.update(blobs_of(images, part))
        else:
            found.update(images.blob_sizes(part))  # The build has just left this list in memory.
    return found, hidden


def _root_of(images: ImageStore, part: Part) -> Node:
    if isinstance(part, Patch):
        return images.patches.layer(part)
    return View(images.open_index(part), ()).tree.root


def _files(root: Node, root_path: bytes) -> Iterator[tuple[bytes, list[Blob]]]:
    rest = [(root_path, root)]
    while rest:
        path, node = rest.pop()
        if node.is_dir:
            rest.extend((path + b"/" + name, child) for name, child in node.children.items())
        elif node.digest is not None:
            yield path, [(each.digest, each.size) for each in pieces_of(node) if each.digest]


def _covered(lower: Node, upper: Node, path: bytes) -> Iterator[tuple[bytes, list[Blob]]]:
    if upper.opaque or not (upper.is_dir and lower.is_dir):
        yield from _files(lower, path)
        return
    for name, child in upper.children.items():
        if (below := lower.children.get(name)) is not None:
            yield from _covered(below, child, path + b"/" + name)
