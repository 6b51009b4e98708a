"""Restores a backup that is larger than one host, in two steps.

The first host takes the state, all indexes, and as much content as it can hold. Once the other
hosts have joined, the rest is sent through the API like an upload, and so reaches its owners.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import suppress
from typing import Any, Protocol

from hostd.backup.repository import Blob, Contents, Repository, for_each
from hostd.errors import BlobError, NotFoundError
from hostd.fs import ImageStore
from hostd.fs.streaming.reader import SMALL_BYTES, groups
from hostd.ids import Digest, ImageId

BLOBS = "/api/v1/blobs"
ASKED_MAX = 20_000


class API(Protocol):
    """The methods of the SDK's client that a restore needs. They block."""

    def request(self, method: str, path: str, body: object = None) -> Any:
        """Return the answer to a request with JSON."""

    def upload(self, path: str, pieces: Iterator[bytes], size: int, *, method: str = "POST") -> Any:
        """Return the answer to a request with so many bytes."""


async def first_part(
    contents: Contents, images: ImageStore, bring: Callable[[Collection[Digest]], Awaitable[None]]
) -> set[Digest]:
    """Bring the indexes here, and return them with the blobs that fill half of the free space.

    Work needs its images and code to start, so volumes come last, and small trees before large.
    """
    chosen = set(contents.images.values())
    await bring(chosen)
    order: dict[ImageId, tuple[bool, int]] = {}
    for image, text in contents.images.items():
        with suppress(BlobError):  # ``bring`` has noted what is wrong.
            manifest = images.adopt(image, images.cas.read(text))
            chosen.update(manifest.own_blobs())
            order[image] = bool(manifest.volume), manifest.size_bytes
    await bring(chosen := chosen & contents.blobs.keys())
    room, in_trees = images.cas.space().free_bytes // 2, dict[Digest, None]()
    for image in sorted(order, key=order.__getitem__):
        with suppress(BlobError, NotFoundError):
            in_trees.update(dict.fromkeys(images.blobs(image)))
    for blob in (*(contents.blobs.keys() - in_trees.keys()), *in_trees):
        if blob not in chosen and contents.blobs.get(blob, room + 1) <= room:
            chosen.add(blob)
            room -= contents.blobs[blob]
    return chosen


async def send_rest(
    repository: Repository, contents: Contents, api: API, progress: Callable[[int], None]
) -> list[str]:
    """Send the blobs that no host has, and return what was wrong with those that did not go."""
    problems: list[str] = []

    async def send_group(group: Sequence[Blob]) -> None:
        body = bytearray()
        for name, size in group:
            try:
                data = await repository.get((name, size))
            except BlobError as error:
                problems.append(str(error))
            else:
                body += b'{"digest":"%b","size_bytes":%d}\n%b' % (name.encode(), size, data)
        await asyncio.to_thread(api.upload, f"{BLOBS}?restore=1", iter([bytes(body)]), len(body))
        progress(sum(size for _, size in group))

    def send_large(name: Digest, size: int) -> None:
        offset = min(api.request("GET", f"{BLOBS}/{name}/unfinished")["size_bytes"], size)
        path, pieces = (
            f"{BLOBS}/{name}?restore=1&offset={offset}",
            repository.pieces((name, size), offset),
        )
        try:
            api.upload(path, pieces, size - offset, method="PUT")
        except BlobError as error:
            problems.append(str(error))
        progress(size)

    names = list(contents.blobs.keys() - contents.images.values())
    for start in range(0, len(names), ASKED_MAX):
        asked = names[start : start + ASKED_MAX]
        found = await asyncio.to_thread(api.request, "POST", f"{BLOBS}/missing", {"digests": asked})
        missing = [(name, contents.blobs[name]) for name in found["missing"]]
        progress(sum(contents.blobs[name] for name in asked) - sum(size for _, size in missing))
        small = (blob for blob in missing if blob[1] <= SMALL_BYTES)
        await for_each(groups(small, lambda blob: blob[1]), send_group)
        large = (blob for blob in missing if blob[1] > SMALL_BYTES)
        await for_each(large, lambda blob: repository.call(send_large, *blob, size=blob[1]))
    return sorted(problems)
