"""Starts sandboxes: the leader waits for an allocation, writes the attempt, and asks its host.

A client repeats its request when a daemon restarts or the leader changes. The attempt is written
together with the request's id, so any later leader finds the sandbox and makes no second one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

import msgspec

from hostd.agent.agent import Agent
from hostd.agent.entry.interactive import CREATOR_LEFT
from hostd.allocations.single_attempts import SingleAttempts
from hostd.clock import Clock
from hostd.control.work.placer import Placer
from hostd.control.work.sandbox_makers import Creation, SandboxMakers
from hostd.control.work.sandboxes import check_place
from hostd.errors import (
    AlreadyExistsError,
    CancelledError,
    ConnectionError,
    ResourceExhaustedError,
    TimeoutError,
)
from hostd.ids import HostId
from hostd.runtime.placed import Placed, Requester
from hostd.sandbox import Sandbox, SandboxOrder
from hostd.scheduler.monitor import HostMonitor
from hostd.store import Store
from hostd.store.work.job_records import JobAttemptRow


class Answers[T](Protocol):
    """The ways in which a client gets its answer."""

    async def here(self, sandbox: Sandbox) -> T:
        """Let a sandbox of this host start, and answer when it runs."""

    async def ask(self, host_id: HostId, query: Mapping[str, str | Sequence[str]]) -> T:
        """Pass the client's request on to the chosen host, with this query."""

    async def from_state(self, sandbox_id: str) -> T:
        """Answer with what the state knows of a sandbox."""


@dataclass(frozen=True)
class SandboxStarter:
    """Places new sandboxes. It is used while this host leads."""

    store: Store
    clock: Clock
    monitor: HostMonitor
    placer: Placer
    single_attempts: SingleAttempts
    agent: Agent
    makers: SandboxMakers

    async def start[T](self, order: SandboxOrder, creation: Creation, answers: Answers[T]) -> T:
        """Wait in the queue, and return the answer of the host that gets the sandbox."""
        with self.makers.during(creation):
            while (earlier := await self._made_for(creation.request_id)) is not None:
                if not earlier.ended_at_us:
                    return await self._claim(earlier.container_id, earlier.host_id, answers)
                if not _may_replace(earlier, order):
                    return await answers.from_state(earlier.container_id)
                creation.request_id = f"in place of {earlier.container_id}"
            try:
                return await self._place(order, creation, answers)
            except ResourceExhaustedError as error:
                if "gpu_id" not in error.fields:
                    raise
            # Its GPU has just gone out of use, so it waits for another.
            self.monitor.refresh_here()
            if await self._made_for(creation.request_id) is not None:
                creation.request_id = f"in place of {creation.sandbox_id}"
            return await self._place(order, creation, answers)

    async def _made_for(self, request_id: str) -> JobAttemptRow | None:
        """Return the attempt that an earlier try of a request has written."""
        if not request_id:
            return None
        answer = await self.store.answers.find(request_id, self.clock.wall_us())
        if answer is None:
            return None
        return await self.store.jobs.attempt(msgspec.json.decode(answer, type=str))

    async def _claim[T](self, sandbox_id: str, host_id: HostId, answers: Answers[T]) -> T:
        if host_id == self.placer.cluster.host_id:
            return await answers.here(await self.agent.wait_for(sandbox_id, Sandbox))
        return await answers.ask(host_id, {"attempt": sandbox_id})

    async def _place[T](self, order: SandboxOrder, creation: Creation, answers: Answers[T]) -> T:
        def note_id(sandbox_id: str) -> None:
            _check_wanted(creation)
            creation.sandbox_id = sandbox_id

        placing = self.placer.sandbox(
            Requester(creation.owner, creation.parent, note_id),
            order.request,
            order.image,
            order.origin.host_id if order.origin is not None else None,
            waited_s=creation.waited_s,
            has_colleagues=await self.store.users.has_other_than(creation.owner),
        )
        async with placing as placed:
            held, host_id = placed.held, placed.host_id
            check_place(placed, order.request)
            try:
                await self._write(order, creation, placed)
                if creation.stop_reason:
                    self.single_attempts.abandon(held.id, creation.stop_reason)
                    _check_wanted(creation)
                return await self._claim(held.id, host_id, answers)
            except asyncio.CancelledError, ConnectionError, TimeoutError:
                if creation.request_id:  # The client may be back. If not, the host ends it.
                    self.placer.hand_over(held.id)
                else:
                    self.single_attempts.abandon(held.id, CREATOR_LEFT)
                raise

    async def _write(self, order: SandboxOrder, creation: Creation, placed: Placed) -> None:
        held, host_id = placed.held, placed.host_id
        record = order.record(held.id, host_id, held.owner, at_us=self.clock.wall_us())
        record = msgspec.structs.replace(record, makers=creation.makers)
        needs = order.needs(held, host_id)
        try:
            await self.single_attempts.place(needs, order, record, creation.request_id)
        except AlreadyExistsError:
            if await self._made_for(creation.request_id) is None:
                raise
            raise ConnectionError("an earlier try of this request has made the sandbox") from None


def _check_wanted(creation: Creation) -> None:
    if creation.stop_reason:
        raise CancelledError(f"the sandbox was not started: {creation.stop_reason}")


def _may_replace(ended: JobAttemptRow, order: SandboxOrder) -> bool:
    """Return whether a client gets a new sandbox for one that has ended before it heard of it.

    It gets none if somebody has stopped that one, or if a command would then run twice.
    """
    if ended.reason.startswith(CREATOR_LEFT):
        return True
    has_run = bool(order.request.args and ended.began_at_us)
    return not has_run and ended.stop != "cancelled"
