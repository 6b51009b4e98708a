"""Sends content to the host: small files in groups, and large ones so that they can be resumed."""

from __future__ import annotations

import io
import threading
from functools import partial
from typing import TYPE_CHECKING, NamedTuple, Union

from hostd.errors import BlobCorruptError, ConflictError, ConnectionError, Error, InvalidError
from hostd.memory import PIECE_BYTES
from hostd.sdk.asking import repeat
from hostd.sdk.client import exactly
from hostd.sdk.platform.waits import SLICE_S
from hostd.sdk.upload import GROUP_BYTES, GROUP_FILES

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from concurrent.futures import Future, ThreadPoolExecutor
    from typing import BinaryIO

    from hostd.sdk.client import Client
    from hostd.sdk.transfer import Transfer
    from hostd.sdk.upload import Source as Item

BLOBS = "/api/v1/blobs"
REQUESTS_AT_ONCE = 4
"""Enough to hide the round trips and the host's waits for its disk."""
SMALL_BYTES = 1 << 20
"""The largest file that the host takes in a group."""
SINGLE_FILES_MAX = 8
"""So few files go one by one: after a group, the host waits for all writes to its disk."""
RESUMABLE_BYTES = 16 << 20


class Source(NamedTuple):
    """Content, or the path of the file that has it."""

    digest: str
    content: Union[str, bytes]
    size_bytes: int


class Sender:
    """Runs a few requests at once, in threads. Only one thread may call its methods.

    Its methods raise the first error of any request, such as InvalidError for a file that changed
    or vanished after it was hashed.
    """

    def __init__(self, client: Client, transfer: Transfer) -> None:
        self._requests = _Requests(client, transfer)
        self._pool: ThreadPoolExecutor | None = None
        self._under_way: set[Future[None]] = set()

    def send(self, items: Sequence[Item]) -> None:
        """Begin to upload content that the host lacks."""
        steps = self._requests.steps_for(items)
        if len(items) == 1 and Source(*items[0]).size_bytes <= SMALL_BYTES:
            steps.pop()()  # As after most edits. The pool's imports would take longer than this.
        for step in steps:
            self._begin(step)

    def send_missing(
        self, items: Sequence[Item], missing: Callable[[Sequence[Item]], Sequence[Item]]
    ) -> None:
        """Begin to ask the host which of these it lacks, and to upload them.

        Waits for earlier requests first, which bounds the content that lies in memory.
        """

        def ask_and_send() -> None:
            for step in self._requests.steps_for(missing(items)):
                step()

        self.wait(left=REQUESTS_AT_ONCE)
        self._begin(ask_and_send)

    def wait(self, left: int = 0) -> None:
        """Wait until at most so many requests are under way."""
        while len(self._under_way) > left:
            from concurrent.futures import FIRST_COMPLETED, wait

            done, self._under_way = wait(self._under_way, SLICE_S, return_when=FIRST_COMPLETED)
            for each in done:
                each.result()

    def close(self) -> None:
        """End all requests at once."""
        self._requests.is_stopped.set()
        if self._pool is not None:
            self._pool.shutdown(cancel_futures=True)

    def _begin(self, step: Callable[[], None]) -> None:
        from concurrent.futures import ThreadPoolExecutor

        self._pool = self._pool or ThreadPoolExecutor(REQUESTS_AT_ONCE)
        self._under_way.add(self._pool.submit(step))


def _groups(sources: Sequence[Source]) -> Iterator[Sequence[Source]]:
    start = size = 0
    for end, each in enumerate(sources, 1):
        size += each.size_bytes
        if size >= GROUP_BYTES or end - start == GROUP_FILES or end == len(sources):
            yield sources[start:end]
            start, size = end, 0


class _Requests:
    """The requests of one upload. Its methods run in several threads at once."""

    def __init__(self, client: Client, transfer: Transfer) -> None:
        self._client = client
        self._transfer = transfer
        self.is_stopped = threading.Event()

    def steps_for(self, items: Sequence[Item]) -> list[Callable[[], None]]:
        """Return the requests that send this content."""
        sources = [Source(*each) for each in items]
        small = [each for each in sources if each.size_bytes <= SMALL_BYTES]
        single = [each for each in sources if each.size_bytes > SMALL_BYTES]
        if len(small) <= SINGLE_FILES_MAX:
            small, single = [], sources
        return [
            *(partial(self.send_group, group) for group in _groups(small)),
            *(partial(self.send_one, each) for each in single),
        ]

    def send_group(self, group: Sequence[Source]) -> None:
        """Send small files in one request."""
        lines = [b'{"digest":"%b","size_bytes":%d}\n' % (e.digest.encode(), e[2]) for e in group]
        size = sum(map(len, lines)) + sum(each.size_bytes for each in group)

        def pieces(count: Callable[[int], None]) -> Iterator[bytes]:
            parts, waiting = [], 0
            for line, each in zip(lines, group):
                if isinstance(each.content, bytes):
                    parts += [line, each.content]
                else:
                    with _opened(each) as file:
                        parts += [line, *exactly(file, each.size_bytes)]
                if (waiting := waiting + each.size_bytes) >= PIECE_BYTES:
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
            path, offset = route, 0
            if source.size_bytes > RESUMABLE_BYTES:
                ask = partial(self._client.request, "GET", f"{route}/unfinished")
                offset = min(repeat(self._client, ask)["size_bytes"], source.size_bytes)
                path = f"{route}?offset={offset}"
            furthest = max(furthest, offset)
            count(offset, has_moved=False)
            left = source.size_bytes - offset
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
        counted = peak = 0

        def count(size: int, *, has_moved: bool = True) -> None:
            nonlocal counted, peak
            if self.is_stopped.is_set():
                raise Error("the upload was stopped")
            counted += size
            peak = max(peak, counted)
            self._transfer.add(size, has_moved=has_moved)

        def act() -> None:
            count(-counted, has_moved=False)
            attempt(count)

        try:
            repeat(self._client, act, progress=lambda: peak + progress())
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
