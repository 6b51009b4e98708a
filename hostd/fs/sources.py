"""Who may have the blobs that this host lacks: the protocol, and a directory as its simplest form.

Three questions are asked: for (a part of) one blob, for many small ones in one request and for the
manifest of an image. Nothing that a source delivers is
trusted: blobs, chunks and manifests are hashed by whoever asked. A source only has to be quick to
say "not here".
"""

from __future__ import annotations

import asyncio
import errno
import os
import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol, runtime_checkable

from hostd.errors import BlobMissingError, Error
from hostd.fs.fetching.progress import Watch, current_watch
from hostd.idle.threads import ShrinkingThreads
from hostd.ids import Digest, ImageId, hex_of
from hostd.memory import PIECE_BYTES

if TYPE_CHECKING:
    from hostd.fs.chunks import ChunkList

BATCH_BLOBS_MAX: Final = 64
BATCH_BYTES_MAX: Final = 8 << 20
"""Of one ``fetch_batch``; larger blobs are asked for one by one."""

THREADS: Final = 8
"""Of each source. Their own: the loop's may all wait for us, and a network mount that hangs must
not take the threads of others."""


Bytes = bytes | bytearray | memoryview


def may_return(error: Error) -> bool:
    """Return whether a fetch is worth repeating, as it is while a holder is away."""
    return bool(error.fields.get("may_return"))


class Sink(Protocol):
    """Takes the bytes of a blob in order; a ``BlobWriter`` is one."""

    def write(self, data: Bytes) -> object:
        """Take the next bytes; they may be overwritten afterwards.

        Local and short: may be called on the event loop, and in any other thread.
        """
        ...


def announce_size(sink: Sink, size: int) -> None:
    """Tell a sink the size of a whole blob before its bytes. It may raise to refuse a big one."""
    if (expect := getattr(sink, "expect", None)) is not None:
        expect(size)


class BlobSource(Protocol):
    """Somebody who may have blobs.

    All methods are called on the event loop, many at the same time, and must not block it. They are
    cancelled when nobody wants the answer any more or they fall silent. Each write to a sink is
    progress; ``fetching.progress.current_watch`` takes reports in between. An OSError or BlobError
    means that this source could not do it: the next one is asked.
    """

    name: str
    """For logs."""

    async def fetch(
        self, d: Digest, sink: Sink, *, offset: int = 0, length: int | None = None
    ) -> None:
        """Write a blob, or ``length`` bytes of it from ``offset`` on, to the sink.

        A source that has only a part of the blob may serve ranges within that part.

        Raises:
            BlobMissingError: this source does not have it.
            HolderAwayError: one of the holders that it stands for has not answered.
        """
        ...

    async def fetch_batch(
        self, digests: Sequence[Digest], deliver: Callable[[Digest, bytes], None]
    ) -> None:
        """Deliver whole small blobs in any order, with one request; absent ones are left out.

        At most BATCH_BLOBS_MAX blobs with BATCH_BYTES_MAX in all, or one larger one.
        What was delivered before an error counts.
        """
        ...

    async def fetch_manifest(self, image: ImageId) -> bytes:
        """The manifest of an image: the very bytes that its id is the hash of.

        Raises:
            BlobMissingError: this source does not have the image.
        """
        ...


@runtime_checkable
class HasCopies(Protocol):
    """A source that stands for several holders, of whom one may have a damaged copy."""

    async def reject(self, d: Digest, offset: int) -> bool:
        """What the last ``fetch`` from this offset gave was wrong: its sender is asked last now.

        The sender is also told to hash its copy, so that a damaged one no longer counts.

        Returns:
            Whether a holder is left whose copy was not rejected. After False all count as good.
        """
        ...

    def copies(self) -> Sequence[BlobSource]:
        """Return a source for each of the holders that this one stands for."""
        ...

    async def chunk_list(self, d: Digest, timeout_s: float) -> ChunkList | None:
        """Return a holder's chunk list of the blob. Each holder may be silent for ``timeout_s``."""
        ...


@runtime_checkable
class MayRot(Protocol):
    """A source that is a single holder, whose copies the lab counts."""

    async def suspect(self, d: Digest) -> None:
        """Check a blob of which it has sent wrong bytes, so that a damaged copy stops counting."""
        ...


class DirectorySource:
    """A directory with blobs as ``ab/<62 hex>``: another host's ``cas/objects``, a network mount.

    Manifests are looked for where that host has them, in ``images`` beside ``cas``.
    """

    def __init__(self, directory: Path) -> None:
        self.name = f"directory {directory}"
        self._directory = directory
        self._images = directory.parent.parent / "images"
        self._threads = ShrinkingThreads(THREADS, "hostd-source")

    async def fetch(
        self, d: Digest, sink: Sink, *, offset: int = 0, length: int | None = None
    ) -> None:
        """Copy the bytes in a thread; BlobMissingError when there is no such file."""
        gate = Gate()
        try:
            await self._in_thread(lambda: self._copy(d, sink, gate, offset, length))
        finally:
            gate.close()

    async def fetch_batch(
        self, digests: Sequence[Digest], deliver: Callable[[Digest, bytes], None]
    ) -> None:
        """Read the files in a thread."""
        watch = current_watch()
        for d, data in await self._in_thread(lambda: self._read(digests, watch)):
            deliver(d, data)

    async def fetch_manifest(self, image: ImageId) -> bytes:
        """Read the file; BlobMissingError when there is none."""
        path = self._images / f"{image}.json"
        try:
            return await self._in_thread(path.read_bytes)
        except FileNotFoundError:
            raise BlobMissingError(f"{self.name} lacks image {image}") from None

    async def _in_thread[T](self, call: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._threads, call)

    def _open(self, d: Digest) -> int:
        digits = hex_of(d)
        path = self._directory / digits[:2] / digits[2:]
        try:
            return os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC)
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.ELOOP):
                raise
            raise BlobMissingError(f"{self.name} lacks blob {d}") from None

    def _copy(self, d: Digest, sink: Sink, gate: Gate, offset: int, length: int | None) -> None:
        with os.fdopen(self._open(d), "rb", buffering=0) as file:
            file.seek(offset)
            left = os.fstat(file.fileno()).st_size if length is None else length
            if length is None:
                announce_size(sink, left)
            while left > 0 and (piece := file.read(min(left, PIECE_BYTES))):
                left -= len(piece)
                if not gate.write(sink, piece):
                    return

    def _read(self, digests: Sequence[Digest], watch: Watch) -> list[tuple[Digest, bytes]]:
        found = []
        for d in digests:
            try:
                with os.fdopen(self._open(d), "rb", buffering=0) as file:
                    pieces = []
                    while piece := file.read(PIECE_BYTES):
                        pieces.append(piece)
                        watch.note()
                    found.append((d, b"".join(pieces)))
            except BlobMissingError:
                continue
        return found


class Gate:
    """Lets one thread write until the fetch is over.

    A thread cannot be cancelled: without the gate it could write to a descriptor that was closed,
    and reused, after its fetch timed out.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._open = True

    def write(self, sink: Sink, piece: Bytes) -> bool:
        """Pass the piece on; False when the fetch is over."""
        with self._lock:
            if self._open:
                sink.write(piece)
            return self._open

    def close(self) -> None:
        """Let nothing more pass; waits for the write under way, which is local and short."""
        self._open = False
        with self._lock:
            pass
