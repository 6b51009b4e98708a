"""Finds the objects and files to which lost blobs belong."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Final

from hostd.errors import Error
from hostd.fs import ImageStore
from hostd.fs.reclaim import image_parts
from hostd.fs.reclaim.partitions import is_image
from hostd.fs.versions.patches import hides
from hostd.ids import ImageId
from hostd.model.copies import LostObject
from hostd.shared.file_names import spell

PATHS_MAX: Final = 100


def paths_of_lost(
    images: ImageStore, names: Collection[str], lost: Collection[str]
) -> dict[str, list[bytes]]:
    """Return those of the images and blobs that lack something, with the lost paths. Blocks.

    Args:
        lost: blobs, and images whose files cannot be listed.
    """
    by_part: dict[image_parts.Part, list[bytes]] = {}

    def lost_paths(image: ImageId) -> list[bytes]:
        layers, paths = images.patches_of(image), list[bytes]()
        for number, part in enumerate(image_parts.parts_of(images, image)):
            if part not in by_part:
                files = image_parts.visible_files(images, part, ())
                by_part[part] = [at for at, blobs in files if any(e in lost for e, _ in blobs)]
            paths += (at for at in by_part[part] if not any(hides(e, at) for e in layers[number:]))
        return paths

    found: dict[str, list[bytes]] = {}
    has_blobs = not all(map(is_image, lost))
    for name in names:
        try:
            is_listed = has_blobs and is_image(name) and name not in lost
            paths = lost_paths(ImageId(name)) if is_listed else []
        except Error:  # The state has named it since the count.
            continue
        if paths or name in lost:
            found[name] = paths
    return found


def lost_objects(
    holders: Mapping[str, Sequence[str]], lost: Mapping[str, Sequence[bytes]]
) -> list[LostObject]:
    """Return the objects that need something of ``paths_of_lost``, in the order of ``holders``."""
    found: dict[str, set[bytes]] = {}
    for name, objects in holders.items():
        for each in objects:
            found.setdefault(each, set()).update(lost[name])
    return [
        LostObject(
            name=name,
            count=len(paths),
            paths=[spell(each) for each in sorted(paths)[:PATHS_MAX]],
        )
        for name, paths in found.items()
    ]
