"""What the host that a web client has reached asks of the leader, which may be itself.

The leader admits each request and places its call. The bodies never pass through it: the key of a
request names the host that carries it, and the container's host connects to that one
(``agent/functions/remote_web.py``). So a request needs no leader once it has its container.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Any

import msgspec

from hostd.control.lifecycle import Lifecycle
from hostd.errors import (
    ConnectionError,
    DaemonStoppedError,
    Error,
    ResourceExhaustedError,
    to_problem,
)
from hostd.functions import Scheduler
from hostd.functions.calls import PageRole
from hostd.functions.ports import CallSink
from hostd.ids import CallId, FunctionId, HostId
from hostd.model import OutputStatus
from hostd.peer import Channel, Cluster, Peers
from hostd.peer.cluster import LEADER_WAIT_S

CALL = "web.call"
WAITING_MAX = 1_000
"""Requests of one function that wait for a container."""
PERSON_WAITING_MAX = 4_000
"""So many requests of each person may wait for a served model."""
LEADERS_MAX = 4
"""So many leaders are asked for a container, if each is lost before it has found one."""
ANSWER_TIMEOUT_S = 60.0
"""A new leader answers when it has brought back all apps."""
POLL_S = 0.05


class LeaderLostError(ConnectionError):
    """The leader was lost before any container had seen a request, so it may be made again."""


class Asker(msgspec.Struct, frozen=True):
    """Who asks a served model."""

    person: str
    container_id: str = ""
    """The request comes from this container, or from none that is known."""


class WebCall(msgspec.Struct, frozen=True):
    """The call of a web request."""

    id: CallId
    reference: FunctionId
    payload: bytes
    session: str
    asker: Asker | None = None
    page: PageRole = ""


class _Output(msgspec.Struct, frozen=True, tag="output"):
    status: OutputStatus
    fields: list[bytes]


class _Done(msgspec.Struct, frozen=True, tag="done"):
    problem: dict[str, object] | None


# Any: a union is no type that mypy accepts as an argument.
_reports: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(_Output | _Done)


class _Packed(msgspec.Struct, frozen=True):
    """A record as ASCII. Paths and headers may hold bytes that are not UTF-8, unlike msgpack."""

    text: str

    @classmethod
    def of(cls, record: object) -> _Packed:
        return cls(json.dumps(msgspec.to_builtins(record)))

    def opened(self, kind: Any) -> Any:
        return msgspec.convert(json.loads(self.text), kind)


@dataclass(frozen=True)
class Question[Q, A]:
    """Something that only the leader can answer."""

    service: str
    asked: type[Q]
    answered: Any
    """The type of the answer, which may be a union."""
    answer: Callable[[Q], Awaitable[A]]
    """Runs on the leader."""


class WebLeader:
    """Both ends of the questions and calls."""

    def __init__(self, cluster: Cluster, lifecycle: Lifecycle, scheduler: Scheduler) -> None:
        self._cluster = cluster
        self._lifecycle = lifecycle
        self._scheduler = scheduler
        self._followed: dict[CallId, asyncio.Task[None]] = {}
        """The calls that this host has made on another one."""
        cluster.offer(lambda peers: peers.serve(CALL, self._serve_call))

    @property
    def _is_here(self) -> bool:
        return self._cluster.leads and self._lifecycle.restored.is_set()

    # --- questions -----------------------------------------------------------------------------

    def offer[Q, A](self, question: Question[Q, A]) -> None:
        """Answer a question for other hosts whenever this one leads."""

        async def answer(_asker: HostId, packed: _Packed) -> _Packed:
            return _Packed.of(await self._answer(question, packed.opened(question.asked)))

        def register(peers: Peers) -> None:
            peers.answer(question.service, _Packed, answer)

        self._cluster.offer(register)

    async def _answer[Q, A](self, question: Question[Q, A], asked: Q) -> A:
        while not self._is_here:
            if not self._cluster.leads:
                raise ConnectionError("the leader has changed")
            await asyncio.sleep(POLL_S)
        return await question.answer(asked)

    async def ask[Q, A](self, question: Question[Q, A], asked: Q) -> A:
        """Return the leader's answer. If the leader is lost meanwhile, ask the next one.

        Raises:
            ConnectionError, TimeoutError: no leader has answered.
        """
        if self._is_here:
            return await question.answer(asked)
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + ANSWER_TIMEOUT_S
        while True:
            await self._cluster.wait_leader()
            try:
                return await self.ask_once(question, asked, timeout_s=ANSWER_TIMEOUT_S)
            except ConnectionError, DaemonStoppedError:
                deadline_s = min(deadline_s, loop.time() + LEADER_WAIT_S)
                if loop.time() > deadline_s:
                    raise
            await asyncio.sleep(POLL_S)

    async def ask_once[Q, A](self, question: Question[Q, A], asked: Q, *, timeout_s: float) -> A:
        """Return the answer of the present leader; ConnectionError if there is none."""
        if self._cluster.leads:
            return await self._answer(question, asked)
        peers, leader = self._other_leader()
        packed = await peers.request(
            leader, question.service, _Packed.of(asked), _Packed, timeout_s=timeout_s
        )
        answer: A = packed.opened(question.answered)
        return answer

    def _other_leader(self) -> tuple[Peers, HostId]:
        peers, leader = self._cluster.peers, self._cluster.leader()
        if peers is None or leader is None or leader not in peers.connected:
            raise LeaderLostError("the leader has changed")
        return peers, leader

    # --- calls ---------------------------------------------------------------------------------

    def call(self, call: WebCall, sink: CallSink, on_lost: Callable[[], None]) -> None:
        """Make a call. Either its sink hears of its end, or ``on_lost`` of that of its leader.

        Raises:
            Error: it is refused, or there is no leader now.
        """
        if self._is_here:
            self._lifecycle.led[call.id] = on_lost
            try:
                self._open(call, sink)
            except Error:
                self.forget(call.id)
                raise
            return
        peers, leader = self._other_leader()
        channel = peers.open(leader, CALL)
        channel.send_nowait(msgspec.msgpack.encode(call))
        task = asyncio.get_running_loop().create_task(_follow(channel, call.id, sink, on_lost))
        self._followed[call.id] = task

        def close(_: object) -> None:
            del self._followed[call.id]
            channel.reset()  # If the call is still open, this cancels it.

        task.add_done_callback(close)

    def _open(self, call: WebCall, sink: CallSink) -> None:
        scheduler, asker = self._scheduler, call.asker or Asker("")
        if asker.person and (
            scheduler.requests_waiting(call.reference, asker.person) >= PERSON_WAITING_MAX
        ):
            text = f"{PERSON_WAITING_MAX:,} of your requests wait already"
            raise ResourceExhaustedError(text, waiting_max=PERSON_WAITING_MAX)
        scheduler.open_call(
            call.id,
            call.reference,
            "unary",
            sink,
            session=call.session,
            page=call.page,
            person=asker.person,
            asked_from=asker.container_id,
        )
        try:
            scheduler.add_inputs(call.id, [call.payload], last=True)
        except Error as error:
            scheduler.cancel_call(call.id, error.text)
            raise

    def forget(self, call_id: CallId) -> None:
        """Note that a call has ended."""
        self._lifecycle.led.pop(call_id, None)

    def cancel(self, call_id: CallId, reason: str) -> None:
        """End a call; nothing if it has ended."""
        if (task := self._followed.get(call_id)) is not None:
            task.cancel()
        else:
            self._scheduler.cancel_call(call_id, reason)

    async def close(self) -> None:
        """Cancel the calls that this host has made on another one."""
        if tasks := list(self._followed.values()):
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)

    async def _serve_call(self, channel: Channel) -> None:
        call = msgspec.msgpack.decode(await channel.receive() or b"", type=WebCall)
        if not self._is_here:
            raise ConnectionError("the leader has changed")
        # Many requests may have been admitted before the first of their calls has arrived.
        backlog = self._scheduler.function_stats(call.reference).backlog
        if call.asker is None and backlog >= WAITING_MAX:
            text = f"{WAITING_MAX} requests wait for this function already"
            raise ResourceExhaustedError(text, waiting_max=WAITING_MAX)
        reporter = _Reporter(channel)
        try:
            self.call(call, reporter, reporter.over.set)
            await reporter.over.wait()
        finally:
            self.forget(call.id)
            self._scheduler.cancel_call(call.id, "the client has gone")


class _Reporter:
    """The sink of a call that another host has made."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self.over = asyncio.Event()

    def outputs(
        self, _call_id: CallId, _index: int, status: OutputStatus, fields: Sequence[bytes]
    ) -> None:
        if status in ("raised", "failed"):  # The response itself takes the connection.
            report = _Output(status, [bytes(each) for each in fields[:2]])
            self._channel.send_nowait(msgspec.msgpack.encode(report))

    def done(
        self,
        _call_id: CallId,
        problem: dict[str, object] | None,
        _phases_us: dict[str, int],
        _start: str | None,
    ) -> None:
        self._channel.send_nowait(msgspec.msgpack.encode(_Done(problem)))
        self.over.set()


async def _follow(
    channel: Channel, call_id: CallId, sink: CallSink, on_lost: Callable[[], None]
) -> None:
    """Tell a sink what the leader reports of its call."""
    try:
        async for message in channel:
            report = _reports.decode(message)
            if isinstance(report, _Output):
                sink.outputs(call_id, 0, report.status, report.fields)
            else:
                sink.done(call_id, report.problem, {}, None)
                return
    except ConnectionError, DaemonStoppedError:
        pass
    except Error as error:
        sink.done(call_id, to_problem(error), {}, None)
        return
    on_lost()
