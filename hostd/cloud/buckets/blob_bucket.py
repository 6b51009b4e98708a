"""A bucket of an S3 service as another holder of the cluster's content.

    <prefix>/blobs/ab/<62 hex>      blobs, as in a host's own store
    <prefix>/images/<id>.json       manifests; one is there when all blobs of its image are

The leader brings what the cluster has (``peer.copies``); hosts fetch what no other host has.
Nothing is deleted there, so what one host saw in the bucket is there for good.
"""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final, TypeVar

from hostd.cloud.buckets.bucket import Bucket, BucketError
from hostd.cloud.buckets.bucket_options import BucketOptions
from hostd.errors import BlobMissingError, StorageFullError
from hostd.fs import CAS, ImageStore
from hostd.fs.reclaim.partitions import is_image, partition_of
from hostd.fs.sources import Bytes, Gate, Sink
from hostd.ids import Digest, ImageId, hex_of
from hostd.peer.storage.external import Role

THREADS: Final = 16
"""As many connections: one upload takes some 20 ms, whatever its size."""
PIECE_BYTES: Final = 4 << 20
ADDRESS: Final = "s3://"

T = TypeVar("T")


def options_of(address: str, endpoint: str, environ: Mapping[str, str]) -> BucketOptions:
    """``s3://bucket/prefix``, with the keys that the daemon's environment has."""
    bucket, _, prefix = address.removeprefix(ADDRESS).partition("/")
    return BucketOptions(
        bucket=bucket,
        endpoint_url=endpoint or None,
        key_prefix=f"{prefix.strip('/')}/" if prefix.strip("/") else "",
        force_path_style=bool(endpoint),
        env={key: value for key, value in environ.items() if key.startswith("AWS_")},
    )


class BlobBucket:
    """A ``BlobSource`` that also takes content. Use it from the event loop."""

    def __init__(self, options: BucketOptions, cas: CAS, images: ImageStore) -> None:
        self.name = f"bucket {options.bucket}"
        self._bucket = Bucket(options)
        self._cas = cas
        self._images = images
        self._threads = ThreadPoolExecutor(THREADS, "hostd-bucket")
        self._known: set[str] | None = None
        """Paths of what is there; None: nobody has looked yet."""
        self._looking = asyncio.Lock()

    role: Role = "extra"

    def close(self) -> None:
        """Let its threads end."""
        self._threads.shutdown(wait=False, cancel_futures=True)

    # --- taking ---------------------------------------------------------------------------------

    async def confirm(self, names: Collection[str]) -> set[str]:
        """See ``ExternalStore``."""
        known = await self._look()
        return {
            e
            for e in names
            if (_manifest(ImageId(e)) if is_image(e) else _blob(Digest(e))) in known
        }

    async def listing(self, partition: int) -> set[str]:
        """See ``ExternalStore``."""
        paths = await self._look()
        blobs = {f"blake3:{e[6:8]}{e[9:]}" for e in paths if e.startswith("blobs/")}
        images = {e[7:-5] for e in paths if e.startswith("images/")}
        return {each for each in blobs | images if partition_of(each) == partition}

    async def save(self, names: Collection[str]) -> None:
        """See ``ExternalStore``."""
        try:
            await self._upload_blobs([Digest(each) for each in names if not is_image(each)])
            for image in map(ImageId, filter(is_image, names)):
                text = await self._in_thread(partial(self._images.text, image))
                await self._in_thread(partial(self._bucket.write, _manifest(image), text))
                (await self._look()).add(_manifest(image))
        except OSError as error:
            raise StorageFullError(f"{self.name} does not take content: {error}") from error

    async def _upload_blobs(self, digests: Sequence[Digest]) -> None:
        for start in range(0, len(digests), THREADS):
            await asyncio.gather(*map(self._upload, digests[start : start + THREADS]))

    async def _upload(self, d: Digest) -> None:
        def upload() -> None:
            with self._cas.path(d).open("rb") as file:
                self._bucket.upload(_blob(d), file)

        await self._in_thread(upload)
        (await self._look()).add(_blob(d))

    async def _look(self) -> set[str]:
        """What is there: asked once, with one request for 1,000 blobs."""
        async with self._looking:
            if self._known is None:
                self._known = await self._in_thread(lambda: set(self._bucket.files()))
            return self._known

    # --- giving: BlobSource ---------------------------------------------------------------------

    async def fetch(
        self, d: Digest, sink: Sink, *, offset: int = 0, length: int | None = None
    ) -> None:
        """Read it piece by piece; BlobMissingError when it is not there."""
        gate = Gate()
        try:
            await self._in_thread(lambda: self._copy(d, sink, gate, offset, length))
        finally:
            gate.close()

    def _copy(self, d: Digest, sink: Sink, gate: Gate, offset: int, length: int | None) -> None:
        if length is None:
            found = self._bucket.find(_blob(d))
            if found is None or found.is_directory:
                raise BlobMissingError(f"{self.name} lacks blob {d}")
            length = found.size - offset
        while length > 0:
            piece: Bytes = self._read(_blob(d), offset, min(length, PIECE_BYTES))
            if not piece or not gate.write(sink, piece):
                return
            offset, length = offset + len(piece), length - len(piece)

    def _read(self, path: str, offset: int, length: int) -> bytes:
        try:
            return self._bucket.read(path, offset, length)
        except BucketError as error:
            if error.errno == errno.ENOENT:
                raise BlobMissingError(f"{self.name} lacks {path}") from None
            raise

    async def fetch_batch(
        self, digests: Sequence[Digest], deliver: Callable[[Digest, bytes], None]
    ) -> None:
        """Read them side by side."""

        async def bring(d: Digest) -> None:
            pieces = bytearray()
            try:
                await self._in_thread(lambda: pieces.extend(self._read(_blob(d), 0, 1 << 40)))
            except BlobMissingError:
                return
            deliver(d, bytes(pieces))

        await asyncio.gather(*map(bring, digests))

    async def fetch_manifest(self, image: ImageId) -> bytes:
        """Read it; BlobMissingError when the image is not there."""
        return await self._in_thread(lambda: self._read(_manifest(image), 0, 1 << 40))

    async def _in_thread(self, call: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._threads, call)


def _blob(d: Digest) -> str:
    digits = hex_of(d)
    return f"blobs/{digits[:2]}/{digits[2:]}"


def _manifest(image: ImageId) -> str:
    return f"images/{image}.json"
