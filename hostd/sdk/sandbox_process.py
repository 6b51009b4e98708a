"""Commands in a sandbox: their streams, and how they end."""

from __future__ import annotations

import codecs
import enum
import sys
import threading
from contextlib import suppress
from typing import TYPE_CHECKING, Union

from hostd.errors import ConnectionError, Error, InvalidError, TimeoutError
from hostd.sdk.arguments import refusing
from hostd.sdk.asking import ask
from hostd.sdk.options import whole_number
from hostd.sdk.twin import both

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator
    from typing import Any

    from hostd.sdk.client import Client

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


class _Cursor:
    """A place in a stream. Apart from its reader, so that dropping that closes the connection."""

    def __init__(self, client: Client, path: str, kind: StreamType) -> None:
        self._client = client
        self._path = path
        self._kind = kind
        self.taken = 0

    def pieces(self) -> Iterator[bytes]:
        """The bytes as they come; asks again after a long silence, or a restart of the host."""
        losses = 0
        if self._kind != StreamType.PIPE:
            raise InvalidError(
                f"output that goes to {self._kind.name} cannot be read", hint="use StreamType.PIPE"
            )
        while True:
            try:
                for piece in self._client.chunks("GET", f"{self._path}?after={self.taken}"):
                    self.taken += len(piece)
                    yield piece
            except TimeoutError:
                continue
            except ConnectionError:
                losses += 1
                if losses > LOSSES_MAX:
                    raise
                ask(self._client, "GET", self._path.rpartition("/")[0])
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
        self._cursor = _Cursor(client, path, kind)
        self.file_descriptor = 2 if path.endswith("stderr") else 1
        self._text = text
        self._rest = b""
        self._chunks: Iterator[bytes] | None = None

    @both
    def read(self) -> Any:
        """Everything that was not read yet, once the command has ended."""
        self._chunks = None
        return self._shown(b"".join([self._take_rest(), *self._cursor.pieces()]))

    def tell(self) -> int:
        """How many bytes were read."""
        return self._cursor.taken - len(self._rest)

    @both
    def seek(self, offset: int) -> None:
        """Go on reading at this byte."""
        self._cursor.taken = whole_number("offset", offset, 0, 1 << 62)
        self._chunks, self._rest = None, b""

    @both
    def close(self) -> None:
        """Let go of the connection; reading again opens another."""
        self._chunks = None

    async def aclose(self) -> None:
        """The same."""
        self._chunks = None

    async def __anext__(self) -> Any:
        async for line in self._lines():
            return line
        raise StopAsyncIteration

    def __iter__(self) -> StreamReader:
        return self

    def __next__(self) -> Any:
        line = self._line()
        if not line:
            raise StopIteration
        return self._shown(line)

    def __aiter__(self) -> AsyncIterator[Any]:
        return self._lines()

    async def _lines(self) -> AsyncIterator[Any]:
        import asyncio

        loop = asyncio.get_running_loop()
        while line := await loop.run_in_executor(None, self._line):
            yield self._shown(line)

    def _line(self) -> bytes:
        """The next line, or what is left at the end."""
        if self._chunks is None:
            self._chunks = self._cursor.pieces()
        while b"\n" not in self._rest:
            if self._rest and not self._by_line and not (self._text and _is_cut(self._rest)):
                return self._take_rest()
            piece = next(self._chunks, b"")
            if not piece:
                return self._take_rest()
            self._rest += piece
        line, _, self._rest = self._rest.partition(b"\n")
        return line + b"\n"

    def _take_rest(self) -> bytes:
        rest, self._rest = self._rest, b""
        return rest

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

    @both
    def drain(self) -> None:
        """Send what was written, and the end if it was said.

        Raises:
            ConflictError: the command does not read any more.
        """
        data, self._waiting = bytes(self._waiting), bytearray()
        eof = "?eof=1" if self._is_over else ""
        for _ in self._client.chunks("POST", f"{self._path}{eof}", data):
            pass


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
            threading.Thread(target=self._print, args=(name,), daemon=True)
            for name, kind in (("stdout", stdout), ("stderr", stderr))
            if kind == StreamType.STDOUT
        ]
        for printer in self._printers:
            printer.start()

    def _print(self, stream: str) -> None:
        with suppress(Error):  # ``wait`` tells of a host that is gone.
            for line in StreamReader(self._client, f"{self._path}/{stream}", text=True):
                sys.stdout.write(line)
                sys.stdout.flush()

    @property
    def returncode(self) -> int | None:
        """As ``poll`` or ``wait`` found it; None: not known to have ended."""
        return self._returncode

    @both
    def poll(self) -> int | None:
        """Its return code, or None while it runs."""
        return self._ask(0)

    @both
    def wait(self) -> int:
        """Wait for its end: its exit status, 128 + n after signal n, -1 when its time was over."""
        while (returncode := self._ask(WAIT_S)) is None:
            pass
        for printer in self._printers:
            printer.join(WAIT_S)
        return returncode

    def _ask(self, wait_s: int) -> int | None:
        if self._returncode is None:
            info = ask(self._client, "GET", f"{self._path}?wait_s={wait_s}")
            self._returncode = info["returncode"]
        return self._returncode
