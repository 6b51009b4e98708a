"""Calls as they are shown, and the phases of their waterfall."""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from hostd.model.base import Record, Reply

PHASES = (
    "earlier_attempts",
    "queue",
    "place",
    "cloud_launch",
    "template",
    "image_index",
    "mount",
    "overlay",
    "runc_create",
    "boot",
    "connect",
    "fetch_code",
    "import",
    "enter",
    "input_load",
    "run",
    "output_store",
    "deliver",
)
"""The spans of a call's waterfall, in order; absent ones are 0; their sum is the wall time."""


AttemptOutcome = Literal[
    "running", "succeeded", "failed", "timed_out", "cancelled", "lost", "interrupted"
]
"""lost: with its host. interrupted: hostd ended its container. These two use up no retry."""


class AttemptInfo(Reply, frozen=True, kw_only=True):
    """One time that an input ran."""

    input: int
    number: int
    """Among the attempts of that input, from 1."""
    host_id: str
    host: str
    container_id: str
    started_at_us: int
    ended_at_us: int | None = None
    outcome: AttemptOutcome = "running"
    reason: str = ""
    """Why it ended so; of one that runs, that its host is waited for."""
    waits_until_us: int | None = None
    """When it is given up, unless its host is back."""


CallState = Literal["queued", "running", "succeeded", "failed", "cancelled"]


class CallInfo(Reply, frozen=True, kw_only=True):
    """A call as the API shows it; times in microseconds."""

    id: str
    app_id: str
    function_id: str
    function: str
    kind: Literal["unary", "map", "gen"]
    state: CallState
    created_at_us: int
    finished_at_us: int | None = None
    inputs_total: int = 0
    inputs_done: int = 0
    inputs_failed: int = 0
    phases_us: dict[str, int] = {}
    """Of the call's first input: phase to duration."""
    start: Literal["cold", "warm"] | None = None
    container_id: str | None = None
    parent: str = ""
    """The input whose code made this call, or the call that spawned it; empty: a client did."""
    error: dict[str, object] | None = None
    why: str = ""
    """One sentence with numbers: why it waits, was slow, or failed."""
    owner: str = ""
    """Who ran, submitted or deployed it, or its root call; empty: it is everybody's."""
    origin: str = ""
    """The call that this one goes on with after its client lost the leader; mostly empty."""
    app: str = ""
    """The name of its app, if the scheduler has had the call."""
    is_request: bool = False
    """It is an HTTP request to a web endpoint or a served model."""
    failed_at_us: int | None = None
    """When ``error`` happened. A map may go on long after that."""
    failed_input: int | None = None
    """The input that has failed with ``error``."""
    version: int | None = None
    """The version of its deployed app on which it runs, once it has begun."""


class CallbackInfo(Reply, frozen=True, kw_only=True):
    """How far the webhook of a call is."""

    state: Literal["pending", "delivered", "failed"]
    attempts: int
    failure: str
    """Of the last attempt."""


class CallDetails(CallInfo, frozen=True, kw_only=True):
    """A call with what only the store knows of it."""

    callback: CallbackInfo | None = None
    attempts: list[AttemptInfo] = []


InputState = Literal["queued", "running", "succeeded", "failed"]


class CallInputs(Reply, frozen=True, kw_only=True):
    """How each input of a map is, in their order."""

    id: str
    total: int
    runs: list[tuple[InputState, int]]
    """So many inputs after each other that are so. Empty: it ended too long ago."""


class WantedResults(Record, frozen=True, kw_only=True):
    """Which results of a durable call are asked for."""

    call: str
    first: Annotated[int, Meta(ge=0)] = 0
    end: Annotated[int, Meta(ge=0)] | None = None
    """Before this input; None: to the last."""


class RetriedCall(Reply, frozen=True, kw_only=True):
    """A durable call that runs again."""

    id: str
    app_id: str
    inputs: int
    """How many of its inputs had failed or were cancelled."""


class ResultsRequest(Record, frozen=True, kw_only=True):
    """Ask for results of durable calls; the reply comes as soon as one is there."""

    wanted: Annotated[list[WantedResults], Meta(min_length=1, max_length=1_000)]
    wait_s: Annotated[float, Meta(ge=0, le=55)] = 0
    least: Annotated[int, Meta(ge=1)] = 1
    """Answer when so many are there; a failure is told at once."""
    parent: str = ""
    """From code in a container: its input, which leaves its place while it waits."""


class DurableCall(Reply, frozen=True, kw_only=True):
    """How far a durable call is."""

    id: str
    inputs: int
    is_last: bool
    """No more inputs will come."""
    answered: int
    has_ended: bool
    is_expired: bool = False
    problem: dict[str, object] | None = None
    """Why it ended before its inputs were answered."""


class RunnerInput(msgspec.Struct, frozen=True, array_like=True, tag="input"):
    """An input on its way from the scheduler into a container."""

    token: int
    """Names this attempt."""
    payload: bytes
    call_id: str = ""
    input_id: str = ""
    """The same for every attempt, also after the scheduler began anew."""
    method: str = ""
    """Of the class that the container serves."""
    goes_on: bool = False
    """The next input belongs to the same batch."""
    floors: dict[str, int] | None = None
    """The version of each volume, by its id, that the input must see."""


class HeldInput(msgspec.Struct, frozen=True, array_like=True):
    """An input that a container has, as far as its next scheduler must know."""

    token: int
    input_id: str
    """Empty: nobody waits for it any more."""
    sent_us: int
    """On the monotonic clock of its host."""
    is_request: bool = False
    """It is a web request, whose client may be connected to it without any leader."""


class ResultsHeader(Reply, frozen=True, kw_only=True):
    """First part of the reply; the fields of all items follow, joined."""

    calls: list[DurableCall]
    """In the order they were asked for."""
    items: list[tuple[int, int, str, tuple[int, ...]]]
    """Place of the call in the request, input, status, sizes of its fields."""


class CallNode(Reply, frozen=True, kw_only=True):
    """A call and those that its code made."""

    id: str
    function: str
    state: Literal["open", "succeeded", "failed", "cancelled"]
    inputs_total: int
    inputs_done: int
    children: list[CallNode] = []
    parent: str = ""
    """As in CallInfo."""
    is_truncated: bool = False
    """Of the root: the graph is larger or deeper than a reply may be."""


class RunRow(Reply, frozen=True, kw_only=True):
    """One call of a run, or many calls of one function that are summed up."""

    call_id: str
    """Of several calls, this is the first that has failed, or else the first."""
    function: str
    depth: int
    """The calls of the nearest row above with a smaller depth have made this row's calls."""
    calls: int
    state: CallState
    created_at_us: int
    finished_at_us: int | None
    inputs_total: int
    inputs_done: int
    inputs_failed: int


class RunFailure(Reply, frozen=True, kw_only=True):
    """The earliest failure in a run."""

    call_id: str
    function: str
    input: int | None
    """The number of the failed input, if the call is a map."""
    at_us: int
    error: dict[str, object] | None
    """It is None if the call is not shared with who asks, or if its record has expired."""


class CallRun(Reply, frozen=True, kw_only=True):
    """A call and the calls that are nested in it, summed up for people."""

    id: str
    rows: list[RunRow]
    """The first row is the call itself."""
    first_failure: RunFailure | None
    until_us: int
    """The end of the last call, or the present time while a call is open."""
    is_truncated: bool


class Explanation(Reply, frozen=True, kw_only=True):
    """Why something waits, is slow or failed: one sentence, then lines of detail."""

    id: str
    sentence: str
    lines: list[str] = []
    phases_us: dict[str, int] = {}
    wall_us: int = 0
    attempts: list[AttemptInfo] = []
