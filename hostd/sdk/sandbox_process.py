"""Commands in a sandbox: their streams, and how they end."""

from __future__ import annotations

import codecs
import enum
import functools
import os
import sys
import threading
import time
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Union

from hostd.errors import (
    ConnectionError,
    DaemonStoppedError,
    Error,
    InvalidError,
    OutputLostError,
    TimeoutError,
)
from hostd.ids import new_id
from hostd.sdk.arguments import refusing
from hostd.sdk.asking import ask_sandbox_steps, request_id, sandbox_steps
from hostd.sdk.interrupting import End, if_unwanted, in_steps, is_final, is_interrupted
from hostd.sdk.options import whole_number
from hostd.sdk.platform.streams import write_text
from hostd.sdk.twin import both, both_waiting
from hostd.sdk.waiting import Wait, consume, finish, pause

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop
    from collections.abc import Iterator
    from concurrent.futures import Future
    from typing import Any

    from hostd.sdk.client import Client
    from hostd.sdk.waiting import Steps, Stream

WAIT_S = 50
"""Of one request; the host answers after 55 s at the latest."""
LOSSES_MAX = 100
"""Of connections while one stream is read; the host answered in between each time."""
Text = Union[str, bytes]


class StreamType(enum.IntEnum):
    """What becomes of a command's output; the values are those of ``subprocess``."""

    PIPE = -1
    """It is kept to be read."""
    STDOUT = -2
    """It is printed to this program's standard output."""
    DEVNULL = -3
    """It is dropped."""


class _Subscriptable:
    """Annotations written for Modal say ``ContainerProcess[str]``."""

    def __class_getitem__(cls, _: object) -> type:
        return cls


def start_steps(client: Client, path: str, request: dict[str, object]) -> Steps[dict[str, Any]]:
    """Start a command, and return its record. It runs once, however often the request is sent."""
    named = {**request, "id": new_id("pr")}
    info = yield from sandbox_steps(client, lambda: client.answer_steps("POST", path, named))
    return dict(info)


def _pieces(client: Client, path: str, after: int) -> Stream[bytes]:
    """Yield the bytes as they come. Asks again after a long silence, or a restart of the host."""
    losses = 0
    while True:
        try:
            for piece in client.chunk_steps("GET", f"{path}?after={after}"):
                after += 0 if isinstance(piece, Wait) else len(piece)
                yield piece
        except TimeoutError:
            continue
        except (ConnectionError, DaemonStoppedError) as error:
            losses += 1
            if losses > LOSSES_MAX or is_final(error):
                raise
            yield from ask_sandbox_steps(client, "GET", path.rpartition("/")[0], follows=True)
            continue
        return


class StreamReader(_Subscriptable):
    """What a command writes on one stream: text, or bytes for commands with ``text=False``.

    Iterating gives lines as they come, with their newline; without ``by_line`` also the beginning
    of one, such as a prompt. ``read`` waits for the end.
    """

    def __init__(
        self,
        client: Client,
        path: str,
        *,
        text: bool,
        kind: StreamType = StreamType.PIPE,
        by_line: bool = True,
    ) -> None:
        self._by_line = by_line
        self._client = client
        self._path = path
        self._kind = kind
        self.file_descriptor = 2 if path.endswith("stderr") else 1
        self._text = text
        self._taken = 0
        """The bytes that have arrived, with those in ``_rest``."""
        self._rest = bytearray()
        self._searched = 0
        """So many bytes of ``_rest`` have no newline."""
        self._chunks: Stream[bytes] | None = None

    @both_waiting
    def read(self) -> Steps[Any]:
        """Everything that was not read yet, once the command has ended.

        Raises:
            OutputLostError: the host has not kept all of it. Reading again gives the rest.
        """
        self._chunks, pieces = None, []
        with self._skipping_what_is_lost():
            for piece in self._open():
                if isinstance(piece, Wait):
                    yield piece
                else:
                    pieces.append(piece)
        if is_interrupted():
            return None  # The task was cancelled, so the next read gets these bytes.
        if_unwanted(functools.partial(self.seek, self.tell()))
        self._taken += sum(map(len, pieces))
        return self._shown(b"".join([self._take(len(self._rest)), *pieces]))

    def tell(self) -> int:
        """How many bytes were read."""
        return self._taken - len(self._rest)

    @both
    def seek(self, offset: int) -> None:
        """Go on reading at this byte."""
        self._taken = whole_number("offset", offset, 0, 1 << 62)
        self._chunks = None
        self._take(len(self._rest))

    @both
    def close(self) -> None:
        """Let go of the connection; reading again opens another."""
        self._chunks = None

    async def aclose(self) -> None:
        """The same."""
        self._chunks = None

    def __aiter__(self) -> StreamReader:
        return self

    async def __anext__(self) -> Any:
        while not (line := self._whole_line()):
            # A generator that was cancelled or has failed is not used again.
            chunks, self._chunks = self._chunks or self._open(), None
            with self._skipping_what_is_lost():
                piece = await in_steps(chunks)
            if isinstance(piece, End):
                if not self._rest:
                    raise StopAsyncIteration
                return self._shown(self._take(len(self._rest)))
            self._add(chunks, piece)
        return self._shown(line)

    def __iter__(self) -> StreamReader:
        return self

    def __next__(self) -> Any:
        while not (line := self._whole_line()):
            chunks, self._chunks = self._chunks or self._open(), None
            with self._skipping_what_is_lost():
                piece = next((each for each in chunks if not isinstance(each, Wait)), None)
            if piece is None:
                if not self._rest:
                    raise StopIteration
                return self._shown(self._take(len(self._rest)))
            self._add(chunks, piece)
        return self._shown(line)

    def _open(self) -> Stream[bytes]:
        if self._kind != StreamType.PIPE:
            raise InvalidError(
                f"output that goes to {self._kind.name} cannot be read", hint="use StreamType.PIPE"
            )
        return _pieces(self._client, self._path, self._taken)

    @contextmanager
    def _skipping_what_is_lost(self) -> Iterator[None]:
        try:
            yield
        except OutputLostError as error:
            self.seek(error.fields["kept_from"])
            raise

    def _add(self, chunks: Stream[bytes], piece: bytes) -> None:
        self._chunks = chunks
        self._taken += len(piece)
        self._rest += piece

    def _whole_line(self) -> bytes:
        """Take the next line out of what has arrived; empty if more must arrive first."""
        if end := self._rest.find(b"\n", self._searched) + 1:
            return self._take(end)
        self._searched = len(self._rest)
        is_enough = not self._by_line and not (self._text and _is_cut(bytes(self._rest)))
        return self._take(len(self._rest)) if is_enough else b""

    def _take(self, count: int) -> bytes:
        taken, self._searched = bytes(self._rest[:count]), 0
        del self._rest[:count]
        return taken

    def _shown(self, data: bytes) -> Text:
        return data.decode("utf-8", "replace") if self._text else data


def _is_cut(data: bytes) -> bool:
    """Whether UTF-8 ends inside a character."""
    return codecs.utf_8_decode(data, "replace", False)[1] < len(data)


class StreamWriter:
    """The input of a command. What is written goes out with ``drain`` or ``write_eof``."""

    def __init__(self, client: Client, path: str) -> None:
        self._client = client
        self._path = path
        self._waiting = bytearray()
        self._is_over = False

    def write(self, data: Text) -> None:
        """Put text or bytes into the input."""
        if not isinstance(data, (str, bytes, bytearray, memoryview)):
            raise InvalidError(f"write was given {data!r:.80}, expected a text or bytes")
        self._waiting += data.encode() if isinstance(data, str) else data

    def write_eof(self) -> None:
        """End the input, after what was written."""
        self._is_over = True

    @both_waiting
    def drain(self) -> Steps[None]:
        """Send what was written, and the end if it was said.

        Raises:
            ConflictError: the command does not read any more.
        """
        data, self._waiting = bytes(self._waiting), bytearray()
        path = f"{self._path}?key={request_id()}{'&eof=1' if self._is_over else ''}"
        doubts: list[bool] = []

        def send() -> Steps[None]:
            if not doubts or (yield from self._wants_input_again()):
                yield from consume(self._client.chunk_steps("POST", path, data), len)

        yield from sandbox_steps(self._client, send, on_doubt=lambda: doubts.append(True))

    def _wants_input_again(self) -> Steps[bool]:
        """Return False if the command has ended, which the input may have made it do."""
        info = yield from self._client.answer_steps("GET", self._path.rpartition("/")[0])
        return info["returncode"] is None


@refusing("attach")
class ContainerProcess(_Subscriptable):
    """A command that runs in a sandbox."""

    def __init__(
        self,
        client: Client,
        path: str,
        *,
        text: bool = True,
        returncode: int | None = None,
        stdout: StreamType = StreamType.PIPE,
        stderr: StreamType = StreamType.PIPE,
        by_line: bool = True,
    ) -> None:
        self._client = client
        self._path = path
        self.object_id = path.rpartition("/")[2]
        self._returncode = returncode
        self.stdout = StreamReader(
            client, f"{path}/stdout", text=text, kind=stdout, by_line=by_line
        )
        self.stderr = StreamReader(
            client, f"{path}/stderr", text=text, kind=stderr, by_line=by_line
        )
        self.stdin = StreamWriter(client, f"{path}/stdin")
        self._printers = [
            _print_in_background(StreamReader(client, f"{path}/{name}", text=True))
            for name, kind in (("stdout", stdout), ("stderr", stderr))
            if kind == StreamType.STDOUT
        ]

    @property
    def returncode(self) -> int | None:
        """As ``poll`` or ``wait`` found it; None: not known to have ended."""
        return self._returncode

    @both
    def poll(self) -> int | None:
        """Its return code, or None while it runs."""
        return finish(self._ask(0))

    @both_waiting
    def wait(self) -> Steps[int]:
        """Wait for its end: its exit status, 128 + n after signal n, -1 when its time was over."""
        while (returncode := (yield from self._ask(WAIT_S))) is None:
            pass
        until_s = time.monotonic() + WAIT_S
        while not all(each.done() for each in self._printers) and time.monotonic() < until_s:
            yield from pause(0.002)
        return returncode

    def _ask(self, wait_s: int) -> Steps[int | None]:
        if self._returncode is None:
            info = yield from ask_sandbox_steps(
                self._client, "GET", f"{self._path}?wait_s={wait_s}", follows=wait_s > 0
            )
            self._returncode = info["returncode"]
        return self._returncode


def _print_in_background(reader: StreamReader) -> Future[None]:
    """Copy a stream to standard output. One thread serves all streams of the program."""
    import asyncio

    async def copy() -> None:
        with suppress(Error):  # ``wait`` tells of a host that is gone.
            while True:
                try:
                    async for line in reader:
                        write_text(sys.stdout, line)
                        sys.stdout.flush()
                    return
                except OutputLostError as error:
                    sys.stdout.write(f"hostd: {error.text}\n")

    return asyncio.run_coroutine_threadsafe(copy(), _printing_loop(os.getpid()))


@functools.cache
def _printing_loop(_pid: int) -> AbstractEventLoop:
    import asyncio

    loop = asyncio.SelectorEventLoop()
    threading.Thread(target=loop.run_forever, name="hostd-print", daemon=True).start()
    return loop
