"""Runs a RUN step on the host that the scheduler chooses.

A step on another host uses the channel of containers (``agent/functions/remote_wire.py``).
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Protocol

import msgspec

from hostd.agent.functions.remote_launcher import run_step
from hostd.build.attachments import Granted
from hostd.build.executor import Executor
from hostd.build.image_architectures import ImageArchitectures
from hostd.build.layers import Layers
from hostd.build.order import BaseOrder, StepOrder
from hostd.build.resolution import Bases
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
        architecture: str,
    ) -> contextlib.AbstractAsyncContextManager[Placed]:
        """An allocation that lasts as long as the block."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Dispatcher:
    """Both ends of a step: the leader's ``run``, and the service of the host that runs it."""

    executor: Executor
    bases: Bases
    layers: Layers
    image_architectures: ImageArchitectures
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
        architecture = await self.image_architectures.of(parent)
        for _ in range(ATTEMPTS_MAX):
            placing = self.placer.step(
                requester,
                name=step.text,
                image=parent,
                gpu=work.wishes.gpu if work.wishes else (),
                needs_leader=_needs_leader(work),
                avoid=lost,
                on_wait=note,
                architecture=architecture,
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

    async def make_base(
        self,
        architecture: str,
        requester: Requester,
        output: OutputSink,
        note: Callable[[str], None],
    ) -> Tree:
        """Have a host of another architecture make the files of the base image."""
        async with self.placer.step(
            requester,
            name="FROM debian_slim",
            image=ImageId(""),
            gpu=(),
            needs_leader=False,
            avoid=(),
            on_wait=note,
            architecture=architecture,
        ) as placed:
            assert placed.peers is not None, "this host has another architecture"
            note(f"running on host {placed.host_name}")
            order = msgspec.msgpack.encode(BaseOrder(makes_base=True))
            image = await run_step(placed.peers, placed.host_id, order, output)
        await self.fs.complete_image(image)
        return await asyncio.to_thread(self.images.tree, image)

    async def run_for_leader(self, encoded: bytes, output: OutputSink) -> ImageId:
        """Run a step that the leader has sent, and return the image of its files."""
        await self.swept.wait()
        parent = None
        if msgspec.msgpack.decode(encoded, type=BaseOrder).makes_base:
            tree = await self.bases.debian_tree(
                lambda text: output.line("stdout", text.encode(), time.time_ns() // 1_000)
            )
        else:
            order = msgspec.msgpack.decode(encoded, type=StepOrder)
            if order.volumes:
                await self.store.barrier()  # They may be brand new.
            tree, parent = await self.executor.run(order, output, None), order.parent
        return await self.layers.store(tree, ImageConfig(), parent)


def _needs_leader(work: RunWork) -> bool:
    """SSH agents answer through the build's log, and directories are those of the building host."""
    if any(mount.kind == "ssh" for mount in work.mounts):
        return True
    wishes = work.wishes
    return bool(wishes and not wishes.gpu and any(isinstance(m, HostMount) for m in wishes.mounts))
