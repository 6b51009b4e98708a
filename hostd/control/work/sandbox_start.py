"""Starts sandboxes: the leader waits for an allocation, writes the attempt, and asks its host."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import TypeVar

from hostd.agent.agent import Agent
from hostd.allocations.single_attempts import SingleAttempts
from hostd.clock import Clock
from hostd.compat.v0_2 import rowless_work
from hostd.control.access.guest_grants import GuestGrants
from hostd.control.work.placer import Placer
from hostd.control.work.sandboxes import check_place
from hostd.errors import ConnectionError, ResourceExhaustedError, TimeoutError
from hostd.ids import HostId
from hostd.runtime.placed import Requester
from hostd.sandbox import Sandbox, SandboxOrder
from hostd.scheduler.monitor import HostMonitor
from hostd.store import Store
from hostd.store.work.attempt_orders import SCHEMA

T = TypeVar("T")

AnswerHere = Callable[[Sandbox], Awaitable[T]]
"""Lets a sandbox of this host start, and answers the client when it runs."""
AskHost = Callable[[HostId, Mapping[str, str | Sequence[str]]], Awaitable[T]]
"""Passes the client's request on to the chosen host, with this query."""


@dataclass(frozen=True)
class SandboxStarter:
    """Places new sandboxes. It is used while this host leads, except for ``as_asked``."""

    store: Store
    clock: Clock
    monitor: HostMonitor
    placer: Placer
    guests: GuestGrants
    single_attempts: SingleAttempts
    agent: Agent
    sandboxes: rowless_work.AllSandboxes

    async def start(
        self, order: SandboxOrder, requester: Requester, here: AnswerHere[T], ask: AskHost[T]
    ) -> T:
        """Wait in the queue, and return the answer of the host that gets the sandbox."""
        try:
            return await self._place(order, requester, here, ask)
        except ResourceExhaustedError as error:
            if "gpu_id" not in error.fields:
                raise
        self.monitor.refresh_here()  # Its GPU has just gone out of use, so it waits for another.
        return await self._place(order, requester, here, ask)

    async def as_asked(self, order: SandboxOrder, told: str | None, gpus: Sequence[str]) -> Sandbox:
        """Create a sandbox on this host for a leader that could not write an attempt."""
        held = rowless_work.allocation_in(told, gpus, order.request)
        return await self.sandboxes.create(held, order)

    async def _place(
        self, order: SandboxOrder, requester: Requester, here: AnswerHere[T], ask: AskHost[T]
    ) -> T:
        origin = order.origin.host_id if order.origin is not None else None
        async with self.placer.sandbox(requester, order.request, order.image, origin) as placed:
            held, host_id = placed.held, placed.host_id
            check_place(placed, order.request)
            if not self.store.all_hosts_know(SCHEMA):
                if placed.peers is None:
                    return await here(await self.sandboxes.create(held, order))
                self.guests.give(order.needs(held, host_id))
                return await ask(host_id, rowless_work.query_for(held))
            record = order.record(held.id, host_id, held.owner, at_us=self.clock.wall_us())
            try:
                await self.single_attempts.place(order.needs(held, host_id), order, record)
                if placed.peers is None:
                    return await here(await self.agent.wait_for(held.id, Sandbox))
                return await ask(host_id, {"attempt": held.id})
            except (asyncio.CancelledError, ConnectionError, TimeoutError):
                self.single_attempts.abandon(held.id, "the client went while it started")
                raise
