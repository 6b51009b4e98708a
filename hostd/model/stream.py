"""The client stream (WebSocket, GET /api/v1/stream).

One binary message = 4 bytes big-endian length of the header | header (JSON) | body. The body is the
concatenation of the payloads whose sizes the header lists. Payloads are opaque: pickles made by the
client and opened in the container, and the other way round.
"""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from hostd.model.base import Record
from hostd.model.containers import LogLine

# One binary message = 4 bytes big-endian length of the header | header (JSON) | body. The body is
# the concatenation of the payloads whose sizes the header lists. Payloads are opaque: pickles made
# by the client and opened in the container, and the other way round.

WINDOW_BYTES_MIN = 2**20
"""The window of a call for arguments until a ``Window`` says more, and its least for results."""
RESULT_OVERHEAD_BYTES = 512
"""What a result takes of a window besides its fields."""


class Attach(Record, frozen=True, kw_only=True, tag_field="t", tag="attach"):
    """Follow an app: its logs come on this stream."""

    app: str
    owns: bool = True
    """It stops when the stream ends."""


class CallOpen(Record, frozen=True, kw_only=True, tag_field="t", tag="call"):
    """Begin a call; may carry its first inputs, and ``last`` when there are no more."""

    call: Annotated[str, Meta(pattern=r"^fc-[0-9a-z]{26}$")]
    function: str
    kind: Literal["unary", "map", "gen"]
    sizes: list[int] = []
    last: bool = False
    parent: str = ""
    """From a container: the id of the input that makes this call."""
    origin: str = ""
    """The id of the call that this one goes on with, after the connection was lost."""
    numbers: list[int] = []
    """Of the inputs, in that call."""
    yielded: Annotated[int, Meta(ge=0)] = 0
    """How many values of that call's generator the client has."""
    is_list: bool = False
    """All inputs of this map exist already, so they need no files that are committed later."""


class Inputs(Record, frozen=True, kw_only=True, tag_field="t", tag="inputs"):
    """More inputs of a map; they count on from the ones before."""

    call: str
    sizes: list[int]
    last: bool = False
    numbers: list[int] = []
    """As in ``CallOpen``."""


class Spawn(Record, frozen=True, kw_only=True, tag_field="t", tag="spawn"):
    """Begin a durable call; ``done`` comes when the cluster has it for certain.

    When its key was used before, an output comes first: the id of the call that had it.
    """

    call: Annotated[str, Meta(pattern=r"^fc-[0-9a-z]{26}$")]
    """The same id twice is the same call: after a broken connection this may be repeated."""
    function: str
    is_map: bool = False
    sizes: list[int] = []
    last: bool = True
    key: Annotated[str, Meta(min_length=1, max_length=256)] | None = None
    """Idempotency key: a second call of the function with the same one is the first one."""
    parent: str | None = None
    """The call whose code does this."""


class SpawnInputs(Record, frozen=True, kw_only=True, tag_field="t", tag="spawn_inputs"):
    """More inputs of a durable call; ``done`` comes when the cluster has them."""

    call: str
    first: Annotated[int, Meta(ge=0)]
    """Position of the first of them."""
    sizes: list[int]
    last: bool = False


class Cancel(Record, frozen=True, kw_only=True, tag_field="t", tag="cancel"):
    """Cancel a call: queued inputs are dropped, running ones interrupted."""

    call: str


class CancelAfter(Record, frozen=True, kw_only=True, tag_field="t", tag="cancel_after"):
    """Cancel the inputs of a map that follow a failed one. They get no answer, and no more come."""

    call: str
    number: Annotated[int, Meta(ge=0)]
    """The failed input has this number."""


class Taken(Record, frozen=True, kw_only=True, tag_field="t", tag="taken"):
    """The client's code has taken further results of a map or generator."""

    call: str
    size_bytes: Annotated[int, Meta(ge=0)]
    """Their fields, and ``RESULT_OVERHEAD_BYTES`` for each."""


class Ping(Record, frozen=True, kw_only=True, tag_field="t", tag="ping"):
    """Answered by pong with the same value."""

    value: int


ClientMessage = (
    Attach | CallOpen | Inputs | Spawn | SpawnInputs | Cancel | CancelAfter | Taken | Ping
)

OutputStatus = Literal["ok", "raised", "failed", "yield", "end"]
"""ok, yield: one pickled value. raised: type name, message, traceback text (all UTF-8), a pickled
dict of the exception (may be empty). failed: a problem in JSON. end: a generator finished.
A yield has an empty second field if the generator can be resumed (``CallOpen.yielded``)."""


class Output(msgspec.Struct, frozen=True, array_like=True):
    """Header entry of one output; its fields lie in the body."""

    index: int
    status: OutputStatus
    sizes: list[int]


class Outputs(msgspec.Struct, frozen=True, kw_only=True, tag_field="t", tag="outputs"):
    """Results of a call, in the order they finished."""

    call: str
    items: list[Output]


class CallDone(msgspec.Struct, frozen=True, kw_only=True, tag_field="t", tag="done"):
    """Every input of the call is answered, or the call was refused or cancelled (problem set)."""

    call: str
    problem: dict[str, object] | None = None
    phases_us: dict[str, int] = {}
    start: str | None = None


class Logs(msgspec.Struct, frozen=True, kw_only=True, tag_field="t", tag="logs"):
    """Log lines of an app's containers."""

    app: str
    lines: list[LogLine]
    lost: int = 0
    """Lines that this client was too slow for."""


class ContainerEvent(msgspec.Struct, frozen=True, kw_only=True, tag_field="t", tag="container"):
    """A container of an app changed its state: for progress displays."""

    app: str
    container: str
    function: str
    state: str
    phases_us: dict[str, int] = {}
    reason: str = ""


class Window(msgspec.Struct, frozen=True, kw_only=True, tag_field="t", tag="window"):
    """The client may send an input of a map while the unanswered ones take fewer bytes than this.

    A client that asks with ``?credit=1`` first gets one without a call. Only a daemon that sends
    it understands ``Taken`` and ``CancelAfter``.
    """

    call: str
    size_bytes: int


class Blocking(msgspec.Struct, frozen=True, kw_only=True, tag_field="t", tag="blocking"):
    """A paused generator keeps another call from running, so its values must be taken."""

    call: str


class Pong(msgspec.Struct, frozen=True, kw_only=True, tag_field="t", tag="pong"):
    """Answer to ping."""

    value: int


class StreamError(msgspec.Struct, frozen=True, kw_only=True, tag_field="t", tag="error"):
    """A message could not be understood; the stream is closed after it."""

    problem: dict[str, object]


ServerMessage = Outputs | CallDone | Logs | ContainerEvent | Window | Blocking | Pong | StreamError
