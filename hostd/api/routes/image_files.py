"""Routes into images: their trees, with what of them is ever read."""

from __future__ import annotations

import asyncio
import stat
import threading
from typing import Literal

from aiohttp import web

from hostd.api.auth.names import readable_image
from hostd.api.route import route
from hostd.api.routes.sandbox_files import absolute_path
from hostd.errors import InvalidError, NotFoundError
from hostd.fs import FileSystem, ImageStore, Total, sums_of
from hostd.idle.caches import ExpiringCache
from hostd.ids import ImageId
from hostd.model import ImageFile
from hostd.shared.file_names import spell, unspell
from hostd.store import Store

KINDS: dict[int, Literal["file", "dir", "symlink"]] = {
    stat.S_IFREG: "file",
    stat.S_IFDIR: "dir",
    stat.S_IFLNK: "symlink",
}
KEPT = 4
"""Images whose sums are remembered: 20 MB each with 100,000 files."""


class ImageTotals:
    """Sums of the images that were looked into last. Used from threads; a race costs a sum more."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._kept = ExpiringCache[tuple[ImageId, int], dict[int, Total]](self._lock)

    def of(self, images: ImageStore, image: ImageId, read: frozenset[int]) -> dict[int, Total]:
        """By nid."""
        key = (image, len(read))
        found = self._kept.get(key) or sums_of(images.open_index(image), read)
        with self._lock:
            self._kept[key] = found
            self._kept.move_to_end(key)
            while len(self._kept) > KEPT:
                self._kept.popitem(last=False)
        return found


TOTALS: web.AppKey[ImageTotals] = web.AppKey("image_totals", ImageTotals)


@route(
    "GET /images/{ref}/tree", public=False, grows=True, query=(("path", "absolute, in the image"),)
)
async def list_image_directory(
    store: Store, images: ImageStore, fs: FileSystem, request: web.Request, ref: str
) -> list[ImageFile]:
    """List a directory of an image, and what of it starts of functions read.

    The largest entries come first.
    """
    image = await readable_image(store, fs, request, ref)
    rows = await store.traces.of(image)
    read = frozenset(nid for row in rows for nid in row.reads)
    path = absolute_path(request)
    known = request.app[TOTALS]
    return await asyncio.to_thread(_list, images, known, image, path, read)


def _list(
    images: ImageStore, known: ImageTotals, image: ImageId, path: str, read: frozenset[int]
) -> list[ImageFile]:
    reader = images.open_index(image)
    directory = reader.resolve(unspell(path))
    if directory is None:
        raise NotFoundError(f"the image has no {path}")
    if not stat.S_ISDIR(reader.stat(directory).mode):
        raise InvalidError(f"{path} is no directory")
    sums, nothing = known.of(images, image, read), Total(0, 0, 0, 0)
    found = []
    for name, nid, kind in reader.readdir(directory):
        total = sums.get(nid, nothing)
        digest = reader.digest(nid) if kind == stat.S_IFREG else None
        found.append(
            ImageFile(
                name=spell(name),
                path=f"{path.rstrip('/')}/{spell(name)}",
                kind=KINDS.get(kind, "other"),
                digest=digest or "",
                **total._asdict(),
            )
        )
    return sorted(found, key=lambda each: (-each.size_bytes, each.name))
