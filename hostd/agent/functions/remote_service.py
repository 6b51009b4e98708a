"""Runs containers for the leader, which may be another host: the door to this host's launcher."""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any

import msgspec

from hostd.agent.functions.custody import UNSURE_S, Custody
from hostd.agent.functions.events import DECLINED
from hostd.agent.functions.function_container import FunctionContainer
from hostd.agent.functions.remote_wire import (
    CLAIM,
    RUN,
    Acknowledge,
    CancelInput,
    Claim,
    Claimed,
    Ended,
    Exited,
    Kill,
    Launch,
    Line,
    Order,
    Output,
    PauseInput,
    PrintStacks,
    Ready,
    Report,
    Resume,
    Resumed,
    RunStep,
    State,
    Stop,
    Used,
    WithdrawInput,
)
from hostd.errors import (
    ConnectionError,
    DaemonStoppedError,
    Error,
    InvalidError,
    NotFoundError,
    to_problem,
)
from hostd.ids import ContainerId, HostId, ImageId
from hostd.model import HeldInput, InputTimings, OutputStatus, RunnerInput
from hostd.peer import Channel, Cluster, Peers
from hostd.runtime.pressure import Pressure
from hostd.runtime.spec import OutputSink

LOOK_S = 0.02
USED_EVERY_S = 2.0
FIRST_USED_AFTER_S = (0.02, 0.1, 0.2, 0.4)
"""The pauses after a container is ready. The leader starts no more until it has a measurement."""
UNSURE_BYTES_MAX = 16 * 2**20
"""Of older answers that are kept until then, for each container."""
UNSENT_BYTES_MAX = 8 * 2**20
"""A container's generators wait while more than this waits for the network to the leader."""

_encode = msgspec.msgpack.Encoder().encode
# Any: a union is no type that mypy accepts as an argument.
_orders: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(Order)


class ContainerService:
    """Starts containers for whoever opens a channel, and lets leaders follow each other."""

    def __init__(self, custody: Custody, cluster: Cluster) -> None:
        self._custody = custody
        self._cluster = cluster
        self._leader = ""
        """Who claimed the containers last."""
        self._followed: dict[ContainerId, tuple[HostId, _Reporter]] = {}
        self._is_closed = False
        self.run_step: Callable[[bytes, OutputSink], Awaitable[ImageId]] | None = None
        """Runs a build step from its encoded order."""

    def close(self) -> None:
        """Start no more: this host stops, and its connections are the last to go."""
        self._is_closed = True

    def offer(self, peers: Peers) -> None:
        """Register the services."""
        peers.serve(RUN, self._run)
        peers.answer(CLAIM, Claim, self._claim)
        peers.watch(self._connection_changed)

    def _connection_changed(self, host_id: HostId, is_up: bool) -> None:
        if host_id == self._leader and not is_up:
            self._custody.lose_leader()

    async def _claim(self, leader: HostId, claim: Claim) -> Claimed:
        """Take all containers from earlier leaders; what is there for this one."""
        if claim.term < self._cluster.term:
            raise ConnectionError(f"host {leader} leads no more")
        self._cluster.follow(leader, claim.term)
        while self._cluster.leads:  # noqa: ASYNC110 - not for long: it is about to step down
            await asyncio.sleep(LOOK_S)
        if self._is_closed:
            raise DaemonStoppedError("this host stops")
        return self._hand_to(leader)

    def claim_here(self) -> Claimed:
        """Take all containers from earlier leaders: this host leads."""
        return self._hand_to(self._cluster.host_id)

    def _hand_to(self, leader: HostId) -> Claimed:
        self._leader = leader
        for container_id, (host_id, _) in list(self._followed.items()):
            if host_id != leader:
                self._leave(container_id, ConnectionError(f"host {leader} leads now"))
        return self._custody.claim()

    def _leave(self, container_id: ContainerId, why: Error) -> None:
        """Take a container from who follows it, if anybody does."""
        if (followed := self._followed.pop(container_id, None)) is not None:
            reporter = followed[1]
            self._custody.leave(container_id, reporter, reporter.unsure())
            reporter.end(why)

    async def _run(self, channel: Channel) -> None:
        order = _orders.decode(await channel.receive() or b"")
        assert isinstance(order, Launch | Resume | RunStep), order
        if self._is_closed:
            raise DaemonStoppedError("this host stops")
        if isinstance(order, RunStep):
            await self._run_step(order, _Reporter(channel, lambda _: None))
            return
        container_id = order.container_id
        reporter = _Reporter(channel, partial(self._custody.acknowledge, container_id))
        handle = self._begin(channel.host_id, order, reporter)
        self._custody.expect_acknowledgements(container_id)
        self._followed[container_id] = channel.host_id, reporter
        try:
            async with asyncio.TaskGroup() as tasks:
                helpers = [
                    tasks.create_task(_obey(channel, handle, reporter)),
                    tasks.create_task(_tell_usage(channel, handle, reporter)),
                    tasks.create_task(_wait_for_network(channel, handle, reporter)),
                ]
                await reporter.over.wait()
                for helper in helpers:
                    helper.cancel()
        finally:
            # The leader is gone, or lost us.
            self._custody.leave(container_id, reporter, reporter.unsure())
            if self._followed.get(container_id, ("", None))[1] is reporter:
                del self._followed[container_id]

    async def _run_step(self, order: RunStep, reporter: _Reporter) -> None:
        assert self.run_step is not None, "the builder is wired before any host is served"
        try:
            image = await self.run_step(order.order, reporter)
        except Error as error:
            if self._is_closed:  # The stop has killed the step, so the leader must repeat it.
                raise DaemonStoppedError("this host stops") from error
            reporter.tell(Exited(to_problem(error), error.text))
        else:
            reporter.tell(Output(0, "ok", [image.encode()], InputTimings()))
            reporter.tell(Exited(None, ""))

    def _begin(
        self, host_id: HostId, order: Launch | Resume, reporter: _Reporter
    ) -> FunctionContainer:
        container_id = order.container_id
        if isinstance(order, Launch):
            return self._custody.launch(container_id, order.function, reporter, gpus=order.gpus)
        if self._leader not in ("", host_id):
            raise NotFoundError(f"host {self._leader} leads now, and has container {container_id}")
        self._leave(container_id, ConnectionError("the connection was lost"))
        left = self._custody.survivors.get(container_id)
        if left is None:
            raise NotFoundError(f"container {container_id} does not wait for anybody")
        reporter.inputs.update((each.token, each) for each in left.inputs)
        reporter.tell(Resumed([each.token for each in left.inputs]))
        return self._custody.resume_after(container_id, reporter, order.logged_until_us)


async def _obey(channel: Channel, handle: FunctionContainer, reporter: _Reporter) -> None:
    """Do what the leader says, until it is lost."""
    with contextlib.suppress(ConnectionError):
        async for message in channel:
            _do(_orders.decode(message), handle, reporter)
    reporter.over.set()


def _do(order: Order, handle: FunctionContainer, reporter: _Reporter) -> None:
    match order:
        case RunnerInput() as entry:
            _hand_over(entry, handle, reporter)
        case PrintStacks():
            handle.print_stacks()
        case CancelInput(token):
            handle.cancel_input(token)
        case WithdrawInput(token):
            if handle.withdraw_input(token):
                reporter.input_output(handle.id, token, "failed", [DECLINED], InputTimings())
        case PauseInput(token, is_paused):
            handle.pause_input(token, is_paused=is_paused)
        case Stop(grace_s):
            handle.stop(grace_s=grace_s)
        case Kill():
            handle.kill()
        case Acknowledge(until_us):
            reporter.acknowledge(until_us)
        case other:
            raise InvalidError(f"container {handle.id} is launched already, got {other!r:.100}")


def _hand_over(entry: RunnerInput, handle: FunctionContainer, reporter: _Reporter) -> None:
    try:
        handle.send_input(entry)
    except Error as error:
        failed = msgspec.json.encode(to_problem(error))
        reporter.tell(Output(entry.token, "failed", [failed], InputTimings()))
    else:
        reporter.note(handle, entry.token)


async def _tell_usage(channel: Channel, handle: FunctionContainer, reporter: _Reporter) -> None:
    first_pauses_s = iter(FIRST_USED_AFTER_S)
    while True:
        if reporter.ready.is_set():
            await asyncio.sleep(next(first_pauses_s, USED_EVERY_S))
        else:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(USED_EVERY_S):
                    await reporter.ready.wait()
        reporter.forget_arrived()
        if (usage := handle.usage()) is not None:
            pressure = handle.pressure() or Pressure(usage.cpu_s)
            figures = usage.memory_bytes, usage.cpu_s, pressure.runnable, pressure.held_bytes
            channel.send_nowait(_encode(Used(handle.pid, *figures)))


async def _wait_for_network(
    channel: Channel, handle: FunctionContainer, reporter: _Reporter
) -> None:
    while True:
        await reporter.congested.wait()
        try:
            while channel.pending_bytes > UNSENT_BYTES_MAX // 2:
                handle.set_congested(is_congested=True)  # Also for a generator that has just begun.
                await asyncio.sleep(LOOK_S / 4)
        finally:
            handle.set_congested(is_congested=False)
        reporter.congested.clear()


class _Reporter:
    """``ContainerEvents`` that go to the leader."""

    def __init__(self, channel: Channel, acknowledge: Callable[[int], None]) -> None:
        self.acknowledge = acknowledge
        self.over = asyncio.Event()
        """It has exited, or nobody listens."""
        self.ready = asyncio.Event()
        self.congested = asyncio.Event()
        self.inputs: dict[int, HeldInput] = {}
        """Those that it sent and that have no last answer."""
        self._channel = channel
        self._loop = asyncio.get_running_loop()
        self._answers: deque[tuple[float, HeldInput, Output, int]] = deque()
        """The latest, with the time and their size."""
        self._bytes = 0

    def tell(self, report: Report) -> None:
        """Send it; nothing when the channel is lost."""
        self._channel.send_nowait(_encode(report))

    def end(self, why: Error) -> None:
        """Break off the channel."""
        self._channel.reset(why)

    def note(self, handle: FunctionContainer, token: int) -> None:
        """An input was handed over."""
        if (held := handle.held.get(token)) is not None:
            self.inputs[token] = held

    def unsure(self) -> list[tuple[HeldInput, Output]]:
        """Answers that may not have arrived, should the connection be lost."""
        self.forget_arrived()
        return [(held, output) for _, held, output, _ in self._answers]

    def forget_arrived(self) -> None:
        """Drop old answers, and those before the last when they are large."""
        old = self._loop.time() - UNSURE_S
        while self._answers and (
            self._answers[0][0] < old or (self._bytes > UNSURE_BYTES_MAX and len(self._answers) > 1)
        ):
            self._bytes -= self._answers.popleft()[3]

    def container_state(self, _container_id: ContainerId, state: str) -> None:
        self.tell(State(state))

    def container_ready(self, _container_id: ContainerId, phases_us: Mapping[str, int]) -> None:
        self.tell(Ready(dict(phases_us)))
        self.ready.set()

    def input_output(
        self,
        _container_id: ContainerId,
        token: int,
        status: OutputStatus,
        fields: Sequence[bytes],
        timings: InputTimings,
    ) -> None:
        output = Output(token, status, list(fields), timings)
        self.tell(output)
        if status == "yield" and self._channel.pending_bytes > UNSENT_BYTES_MAX:
            self.congested.set()
        if status != "yield" and (held := self.inputs.pop(token, None)) is not None:
            size = sum(map(len, fields))
            self._answers.append((self._loop.time(), held, output, size))
            self._bytes += size
            self.forget_arrived()

    def input_ended(self, _container_id: ContainerId, token: int, timings: InputTimings) -> None:
        self.tell(Ended(token, timings))

    def line(self, stream: str, text: bytes, at_us: int) -> None:
        """Send a line of a build step, which is not kept here."""
        self.tell(Line(stream, text, at_us))

    def container_line(
        self, _container_id: ContainerId, stream: str, text: bytes, at_us: int
    ) -> None:
        self.tell(Line(stream, text, at_us))

    def container_exited(
        self, _container_id: ContainerId, error: Error | None, summary: str
    ) -> None:
        self.tell(Exited(to_problem(error) if error is not None else None, summary))
        self.over.set()
