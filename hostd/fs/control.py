"""What the daemon and hostd-fs say to each other: typed records, a JSON line each, on a socket.

hostd-fs connects and says Ready; from then on both sides speak when they want. Requests carry a
token that the answer repeats. When the connection ends, hostd-fs calls again until a daemon
answers, and asks anew for what it had asked for.

    daemon -> hostd-fs   Serve, Drop, Collect, Briefed, Ping, FetchDone, Stop
    hostd-fs -> daemon   Ready, Served, Pong, Fetch, Released

This module does no I/O: the daemon reads with asyncio, hostd-fs with trio.
"""

from __future__ import annotations

import msgspec

LINE_BYTES_MAX = 64 * 1024
"""The longest line: a path (4 KiB), escaped, has room."""
THREAD_SHIFT = 40
"""The bits of a fetch's token from this one on name the thread that waits, or are 0."""


class Message(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One line."""


class Ready(Message, frozen=True, tag_field="t", tag="ready"):
    """The file system is mounted and answers."""

    pid: int


class Serve(Message, frozen=True, tag_field="t", tag="serve"):
    """Offer an image as /img/<name>; answered by Served."""

    token: int
    image: str
    path: str
    slot: int
    """Part of its inode numbers: the same in every hostd-fs."""
    recorded: bool = False
    """Note which files are read, for Collect."""


class Collect(Message, frozen=True, tag_field="t", tag="collect"):
    """Write the blobs that were read to a file, a digest each line; answered by Served.

    The name is that of a recorded image, or a number below /rec; its recording ends.
    """

    token: int
    name: str
    path: str


class Served(Message, frozen=True, tag_field="t", tag="served"):
    """It is done, or why not."""

    token: int
    problem: str = ""


class Drop(Message, frozen=True, tag_field="t", tag="drop"):
    """Forget an image; what has it open keeps it."""

    image: str


class Briefed(Message, frozen=True, tag_field="t", tag="briefed"):
    """All images that were served before are named: requests for them may be answered."""


class Ping(Message, frozen=True, tag_field="t", tag="ping"):
    """Answered by Pong with the same value: the loop is alive."""

    value: int


class Pong(Message, frozen=True, tag_field="t", tag="pong"):
    """The answer, with the requests served so far by kind."""

    value: int
    requests: dict[str, int] = {}


class Fetch(Message, frozen=True, tag_field="t", tag="fetch"):
    """A blob is missing: get it, and link it into ``late``; answered by FetchDone."""

    token: int
    blob: str
    chunk: int | None = None
    """Of a big blob: get this chunk of it."""


class Released(Message, frozen=True, tag_field="t", tag="released"):
    """Nobody has this big blob open any more."""

    blob: str


class FetchDone(Message, frozen=True, tag_field="t", tag="fetched"):
    """The blob is there, or why not."""

    token: int
    problem: str = ""


class Stop(Message, frozen=True, tag_field="t", tag="stop"):
    """End: the daemon does, and leaves nothing that is mounted."""


ToServer = Serve | Drop | Collect | Briefed | Ping | FetchDone | Stop
ToDaemon = Ready | Served | Pong | Fetch | Released

_to_server: msgspec.json.Decoder[ToServer] = msgspec.json.Decoder(ToServer)
_to_daemon: msgspec.json.Decoder[ToDaemon] = msgspec.json.Decoder(ToDaemon)


def encode(message: Message) -> bytes:
    """A message as the line that carries it."""
    return msgspec.json.encode(message) + b"\n"


def decode_to_server(line: bytes) -> ToServer:
    """Read a line of the daemon.

    Raises:
        msgspec.DecodeError: the line is none.
    """
    return _to_server.decode(line)


def decode_to_daemon(line: bytes) -> ToDaemon:
    """Read a line of hostd-fs.

    Raises:
        msgspec.DecodeError: the line is none.
    """
    return _to_daemon.decode(line)
