"""Runs a RUN step on the host that the scheduler chooses.

For another host the step is one channel: the leader sends a ``StepOrder``; lines of output come
back, then the result as an image, or the error. A channel that breaks ends the step's container.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Protocol

import msgspec

from hostd.build.attachments import Granted
from hostd.build.executor import Executor
from hostd.build.order import StepOrder
from hostd.build.steps import PlannedStep, RunWork
from hostd.errors import ConnectionError, Error, NoCapacityError, from_problem, to_problem
from hostd.fs import FileSystem, ImageStore, Tree
from hostd.ids import HostId, ImageId
from hostd.model import HostMount, ImageConfig
from hostd.peer import Channel, Peers
from hostd.runtime import OutputSink
from hostd.runtime.placed import Placed, Requester
from hostd.store import Store

STEP = "build.step"
ATTEMPTS_MAX = 3
"""Of a step whose host is lost while it runs."""


class StepPlacer(Protocol):
    """Gets allocations for steps; called on the event loop, for several at once."""

    def step(
        self,
        requester: Requester,
        *,
        name: str,
        image: ImageId,
        gpu: tuple[str, ...],
        needs_leader: bool,
        avoid: Collection[HostId],
        on_wait: Callable[[str], None],
    ) -> contextlib.AbstractAsyncContextManager[Placed]:
        """An allocation that lasts as long as the block."""


class Line(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """A line of the step's output."""

    stream: str
    text: bytes
    at_us: int


class Done(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """The files after the step."""

    image: ImageId


class Failed(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """The step's error. With its last lines it may be too long for a channel's reset."""

    problem: dict[str, object]


_ANSWERS: msgspec.msgpack.Decoder[Line | Done | Failed] = msgspec.msgpack.Decoder(
    Line | Done | Failed
)


@dataclass(frozen=True, slots=True)
class _Sender:
    """An output sink that sends to the leader; ``runtime/logs/output.py`` bounds what it gets."""

    channel: Channel

    def line(self, stream: str, text: bytes, at_us: int) -> None:
        self.channel.send_nowait(msgspec.msgpack.encode(Line(stream, text, at_us)))


@dataclass(frozen=True, slots=True, kw_only=True)
class Dispatcher:
    """Both ends of a step: the leader's ``run``, and the service of the host that runs it."""

    executor: Executor
    placer: StepPlacer
    images: ImageStore
    fs: FileSystem
    store: Store
    swept: asyncio.Event
    """Set when what the steps of an earlier daemon left is gone."""

    async def run(
        self,
        step: PlannedStep,
        parent: ImageId,
        *,
        requester: Requester,
        granted: Granted,
        output: OutputSink,
        note: Callable[[str], None],
    ) -> Tree:
        """Wait for an allocation and run the step there; errors as ``Executor.run``.

        Args:
            note: takes hostd's own lines for the step's output.
        """
        work = step.work
        assert isinstance(work, RunWork), step.text
        lost: dict[HostId, ConnectionError] = {}
        for _ in range(ATTEMPTS_MAX):
            placing = self.placer.step(
                requester,
                name=step.text,
                image=parent,
                gpu=work.wishes.gpu if work.wishes else (),
                needs_leader=_needs_leader(work),
                avoid=lost,
                on_wait=note,
            )
            try:
                async with placing as placed:
                    order = await self.executor.order(step, parent, placed.held, granted)
                    if placed.peers is None:
                        return await self.executor.run(order, output, granted.agents)
                    note(f"running on host {placed.host_name}")
                    try:
                        image = await _run_there(placed.peers, placed.host_id, order, output)
                    except ConnectionError as error:
                        note(f"host {placed.host_name} was lost; the step begins again")
                        lost[placed.host_id] = error
                        continue
            except NoCapacityError:
                if not lost:
                    raise
                break
            await self.fs.complete_image(image)
            return await asyncio.to_thread(self.images.tree, image)
        _, last = lost.popitem()
        raise ConnectionError(f"{step.text} lost its host: {last.text}", hint="build again")

    def offer(self, peers: Peers) -> None:
        """Let the leader run steps on this host."""
        peers.serve(STEP, self._serve)

    async def _serve(self, channel: Channel) -> None:
        order = msgspec.msgpack.decode(await channel.receive() or b"", type=StepOrder)
        await self.swept.wait()
        answer: Done | Failed
        try:
            if order.volumes:
                await self.store.barrier()  # They may be brand new.
            tree = await self.executor.run(order, _Sender(channel), None)
            answer = Done(await asyncio.to_thread(self.images.save, tree, ImageConfig()))
        except Error as error:
            answer = Failed(to_problem(error))
        channel.send_nowait(msgspec.msgpack.encode(answer))


async def _run_there(
    peers: Peers, host_id: HostId, order: StepOrder, output: OutputSink
) -> ImageId:
    channel = peers.open(host_id, STEP)
    try:
        channel.send_nowait(msgspec.msgpack.encode(order))
        channel.end()
        async for message in channel:
            match _ANSWERS.decode(message):
                case Line(stream, text, at_us):
                    output.line(stream, text, at_us)
                case Done(image):
                    return image
                case Failed(problem):
                    raise from_problem(problem)
    finally:
        channel.reset()
    raise ConnectionError(f"host {host_id} gave no result")


def _needs_leader(work: RunWork) -> bool:
    """SSH agents answer through the build's log, and directories are those of the building host."""
    if any(mount.kind == "ssh" for mount in work.mounts):
        return True
    wishes = work.wishes
    return bool(wishes and not wishes.gpu and any(isinstance(m, HostMount) for m in wishes.mounts))
