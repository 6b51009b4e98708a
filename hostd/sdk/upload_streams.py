"""Sends content to the host: small files in groups, and large ones so that they can be resumed."""

from __future__ import annotations

import io
import threading
from concurrent.futures import ThreadPoolExecutor, as_completed
from functools import partial
from typing import TYPE_CHECKING, NamedTuple, Union

from hostd.errors import (
    BlobCorruptError,
    ConflictError,
    ConnectionError,
    DaemonStoppedError,
    Error,
    InvalidError,
    TimeoutError,
)
from hostd.sdk.asking import repeat
from hostd.sdk.client import UPLOAD_CHUNK_BYTES, exactly
from hostd.sdk.transfer import Transfer

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from typing import Any, BinaryIO

    from hostd.sdk.client import Client
    from hostd.sdk.output import Observer

BLOBS = "/api/v1/blobs"
REQUESTS_AT_ONCE = 4
"""Enough to hide the round trips and the host's waits for its disk."""
SMALL_BYTES = 1 << 20
"""The largest file that the host takes in a group."""
GROUP_BYTES, GROUP_FILES = 32 << 20, 2_000
"""A group is stored as a whole, so this is what an interrupted request loses."""
RESUMABLE_BYTES = 16 << 20


class Source(NamedTuple):
    """Content, or the path of the file that has it."""

    digest: str
    content: Union[str, bytes]
    size_bytes: int


def send_all(
    client: Client, items: Sequence[tuple[str, Union[str, bytes], int]], observer: Observer
) -> None:
    """Upload these sources.

    Raises:
        InvalidError: a file changed or vanished after it was hashed.
    """
    sources = [Source(*each) for each in items]
    transfer = Transfer("upload", len(sources), sum(each.size_bytes for each in sources))
    observer.transferring(transfer)
    upload = _Upload(client, transfer)
    small = [each for each in sources if each.size_bytes <= SMALL_BYTES]
    single = [each for each in sources if each.size_bytes > SMALL_BYTES]
    if len(small) <= REQUESTS_AT_ONCE or upload.try_asking("POST", BLOBS) is None:
        small, single = [], sources
    steps = [partial(upload.send_group, group) for group in _groups(small)]
    steps += [partial(upload.send_one, each) for each in single]
    pool = ThreadPoolExecutor(min(REQUESTS_AT_ONCE, len(steps)))
    try:
        for done in as_completed([pool.submit(step) for step in steps]):
            done.result()
    finally:
        upload.is_stopped.set()  # After an error or Ctrl-C, the other requests end at once.
        pool.shutdown(cancel_futures=True)
    transfer.is_done = True
    observer.transferring(transfer)


def _groups(sources: Sequence[Source]) -> Iterator[Sequence[Source]]:
    start = size = 0
    for end, each in enumerate(sources, 1):
        size += each.size_bytes
        if size >= GROUP_BYTES or end - start == GROUP_FILES or end == len(sources):
            yield sources[start:end]
            start, size = end, 0


class _Upload:
    """The requests of one upload. Its methods run in several threads at once."""

    def __init__(self, client: Client, transfer: Transfer) -> None:
        self._client = client
        self._transfer = transfer
        self.is_stopped = threading.Event()

    def try_asking(self, method: str, path: str) -> Any:
        """Return the answer of a route, or None if a host on the way runs a release without it."""
        try:
            return repeat(self._client, lambda: self._client.request(method, path))
        except (ConnectionError, DaemonStoppedError, TimeoutError):
            raise
        except Error:
            return None  # If the cause is another one, the upload itself reports it.

    def send_group(self, group: Sequence[Source]) -> None:
        """Send small files in one request."""
        lines = [b'{"digest":"%b","size_bytes":%d}\n' % (e.digest.encode(), e[2]) for e in group]
        size = sum(map(len, lines)) + sum(each.size_bytes for each in group)

        def pieces(count: Callable[[int], None]) -> Iterator[bytes]:
            parts, waiting = [], 0
            for line, each in zip(lines, group):
                with _opened(each) as file:
                    parts += [line, *exactly(file, each.size_bytes)]
                if (waiting := waiting + each.size_bytes) >= UPLOAD_CHUNK_BYTES:
                    yield b"".join(parts)
                    count(waiting)
                    parts, waiting = [], 0
            yield b"".join(parts)
            count(waiting)

        self._send(group, lambda count: self._client.upload(BLOBS, pieces(count), size))

    def send_one(self, source: Source) -> None:
        """Send a file, from the byte on at which an earlier try has broken off."""
        route, furthest = f"{BLOBS}/{source.digest}", 0

        def pieces(count: Callable[[int], None], offset: int) -> Iterator[bytes]:
            with _opened(source) as file:
                file.seek(offset)
                for piece in exactly(file, source.size_bytes - offset):
                    yield piece
                    count(len(piece))

        def attempt(count: Callable[..., None]) -> None:
            nonlocal furthest
            is_large = source.size_bytes > RESUMABLE_BYTES
            kept = self.try_asking("GET", f"{route}/unfinished") if is_large else None
            offset = min(kept["size_bytes"], source.size_bytes) if kept else 0
            furthest = max(furthest, offset)
            count(offset, has_moved=False)
            path, left = f"{route}?offset={offset}" if kept else route, source.size_bytes - offset
            try:
                self._client.upload(path, pieces(count, offset), left, method="PUT")
            except ConflictError as error:  # The leader has changed, or another request took over.
                raise ConnectionError(error.text) from error

        self._send([source], attempt, lambda: furthest)

    def _send(
        self,
        sources: Sequence[Source],
        attempt: Callable[[Callable[..., None]], object],
        progress: Callable[[], int] = int,
    ) -> None:
        """Repeat a request until it succeeds, and count only the bytes of its last try."""
        counted = 0

        def count(size: int, *, has_moved: bool = True) -> None:
            nonlocal counted
            if self.is_stopped.is_set():
                raise Error("the upload was stopped")
            counted += size
            self._transfer.add(size, has_moved=has_moved)

        def act() -> None:
            count(-counted, has_moved=False)
            attempt(count)

        try:
            repeat(self._client, act, progress=progress)
        except BlobCorruptError as error:
            name = error.fields.get("digest")
            source = next((each for each in sources if each.digest == name), sources[0])
            if isinstance(source.content, bytes):
                raise
            text = f"file {source.content} changed while it was uploaded: {error}"
            raise InvalidError(text) from error


def _opened(source: Source) -> BinaryIO:
    if isinstance(source.content, bytes):
        return io.BytesIO(source.content)
    try:
        return open(source.content, "rb", buffering=0)
    except OSError as error:
        text = f"file {source.content} changed while it was uploaded: {error.strerror}"
        raise InvalidError(text) from error
