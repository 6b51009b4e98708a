"""Runs a RUN step on the host that the scheduler chooses.

A step on another host uses the channel of containers (``agent/functions/remote_wire.py``).
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Protocol

import msgspec

from hostd.agent.functions.remote_launcher import run_step
from hostd.build.attachments import Granted
from hostd.build.executor import Executor
from hostd.build.order import StepOrder
from hostd.build.steps import PlannedStep, RunWork
from hostd.errors import ConnectionError, NoCapacityError
from hostd.fs import FileSystem, ImageStore, Tree
from hostd.ids import HostId, ImageId
from hostd.model import HostMount, ImageConfig
from hostd.runtime import OutputSink
from hostd.runtime.placed import Placed, Requester
from hostd.store import Store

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
                    encoded = msgspec.msgpack.encode(order)
                    note(f"running on host {placed.host_name}")
                    try:
                        image = await run_step(placed.peers, placed.host_id, encoded, output)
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

    async def run_for_leader(self, encoded: bytes, output: OutputSink) -> ImageId:
        """Run a step that the leader has sent, and return the image of its files."""
        order = msgspec.msgpack.decode(encoded, type=StepOrder)
        await self.swept.wait()
        if order.volumes:
            await self.store.barrier()  # They may be brand new.
        tree = await self.executor.run(order, output, None)
        return await asyncio.to_thread(self.images.save, tree, ImageConfig())


def _needs_leader(work: RunWork) -> bool:
    """SSH agents answer through the build's log, and directories are those of the building host."""
    if any(mount.kind == "ssh" for mount in work.mounts):
        return True
    wishes = work.wishes
    return bool(wishes and not wishes.gpu and any(isinstance(m, HostMount) for m in wishes.mounts))
