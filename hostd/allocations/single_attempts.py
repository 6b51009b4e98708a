"""The leader's side of lasting work that has a single attempt, such as a sandbox or a shell.

The leader writes the attempt's row and its order, and later perhaps a stop or an end. The host's
agent reads them, as it does for jobs. So a change of the leader does not concern such work.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable

import msgspec

from hostd.agent.wakeups import Wakeups
from hostd.allocations.lost_hosts import HostState, check_host
from hostd.clock import Clock, scaled
from hostd.errors import Error
from hostd.ids import HostId
from hostd.log import get_logger
from hostd.model.jobs import StopCause
from hostd.runtime.patience import IRREPLACEABLE_WAIT_S
from hostd.store import RecordSandbox, Sealer, Store
from hostd.store.cloud.guests import Grant
from hostd.store.sealing import ORDER_PURPOSE
from hostd.store.work.attempt_orders import Order, PlaceAttempt, StopAttempt
from hostd.store.work.job_records import JobAttemptRow
from hostd.store.work.jobs import AttemptEnd, ReportJobAttempts

log = get_logger(__name__)

CHECK_EVERY_S = scaled(2.0)


async def read_order(store: Store, sealer: Sealer, container_id: str) -> Order | None:
    """Return the order of a single attempt with its content opened; None if it has ended."""
    order = (await store.orders.among([container_id])).get(container_id)
    if order is None or not order.content:
        return None
    return Order(order.needs, sealer.open_bytes(order.content, ORDER_PURPOSE))


class SingleAttempts:
    """Places, stops and gives up single attempts. It is used while this host leads."""

    def __init__(
        self,
        *,
        store: Store,
        sealer: Sealer,
        clock: Clock,
        wakeups: Wakeups,
        host: Callable[[HostId], HostState],
    ) -> None:
        self.host = host
        """Returns a host as attempts see it."""
        self.waits_until_us: dict[str, int] = {}
        """When each attempt whose host is away will be given up."""
        self._store = store
        self._sealer = sealer
        self._clock = clock
        self._wakeups = wakeups
        self._abandoned: dict[str, str] = {}
        self._is_due = asyncio.Event()

    async def place(
        self,
        needs: Grant,
        order: msgspec.Struct,
        sandbox: RecordSandbox | None = None,
        request_id: str = "",
    ) -> None:
        """Write an attempt for a place that the scheduler has given, and wake its host.

        Args:
            request_id: the state keeps the attempt's id as the answer to this request.

        Raises:
            AlreadyExistsError: the sandbox's name is in use, or the request has its answer.
        """
        content = self._sealer.seal_bytes(msgspec.msgpack.encode(order), ORDER_PURPOSE)
        command = PlaceAttempt(
            at_us=self._clock.wall_us(), order=Order(needs, content), sandbox=sandbox
        )
        if request_id:
            await self._store.propose_once(command, request_id, needs.held.id)
        else:
            await self._store.propose(command)
        self._wakeups.wake("agent", needs.host_id)

    async def find(self, container_id: str) -> JobAttemptRow | None:
        """Return a single attempt by its whole id."""
        row = await self._store.jobs.attempt(container_id)
        return row if row is not None and row.kind != "job" else None

    async def stop(self, row: JobAttemptRow, cause: StopCause, reason: str) -> None:
        """Have an attempt's host end it. If the host is away, the attempt counts as ended now."""
        if not self.host(row.host_id).is_connected:
            await self.give_up(row, reason)
        elif row.stop is None:
            await self._store.propose(
                StopAttempt(
                    at_us=self._clock.wall_us(), id=row.container_id, cause=cause, reason=reason
                )
            )
            self._wakeups.wake("agent", row.host_id)

    async def give_up(self, row: JobAttemptRow, reason: str) -> None:
        """Record an attempt's end. Its host kills it when it comes back and reads this."""
        now_us = self._clock.wall_us()
        end = AttemptEnd(row.container_id, now_us, "lost", reason)
        await self._store.propose(ReportJobAttempts(at_us=now_us, ends=(end,)))

    def abandon(self, container_id: str, reason: str) -> None:
        """Stop an attempt soon, for a caller that is being cancelled and cannot wait."""
        self._abandoned[container_id] = reason
        self._is_due.set()

    async def lose_host(self, host_id: HostId, reason: str) -> None:
        """Wait no longer for the attempts of a host."""
        for row in await self._open():
            if row.host_id == host_id:
                await self.give_up(row, reason)

    async def run(self) -> None:
        """Apply the policy for lost hosts, and stop what was abandoned, until cancelled."""
        self.waits_until_us = {}
        while True:
            self._is_due.clear()
            try:
                await self._check()
            except Error as error:  # No majority or no space: the next round tries again.
                log.warning("the end of an attempt is not recorded yet", why=str(error))
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(CHECK_EVERY_S):
                    await self._is_due.wait()

    async def _open(self) -> list[JobAttemptRow]:
        return await self._store.jobs.open_single()

    async def _check(self) -> None:
        abandoned, rows, now_us = dict(self._abandoned), await self._open(), self._clock.wall_us()
        earlier, self.waits_until_us, findings = self.waits_until_us, {}, []
        hosts = {host_id: self.host(host_id) for host_id in {row.host_id for row in rows}}
        for row in rows:
            until_us, finding = check_host(
                hosts[row.host_id],
                row.started_at_us,
                earlier.get(row.container_id),
                now_us,
                at_least_s=IRREPLACEABLE_WAIT_S,
            )
            if until_us is not None:
                self.waits_until_us[row.container_id] = until_us
            findings.append(finding)
        for row, finding in zip(rows, findings, strict=True):
            if finding is not None:
                await self.stop(row, "interrupted", hosts[row.host_id].cause(finding))
            elif row.container_id in abandoned:
                await self.stop(row, "cancelled", abandoned[row.container_id])
        for container_id in abandoned:
            del self._abandoned[container_id]
