"""Sandboxes and shells that have no attempt in the state.

The state takes single attempts only from schema 4 on. So a sandbox has none if release 0.2.0 or
0.1.0 started it, or if it starts while a host of those releases is in the cluster. Its row in
``sandboxes`` is then its only record: the leader sends its allocation in a request's query, and its
host records it and watches that row. A shell of that time runs on the leader, with no record.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

import msgspec

from hostd.agent.agent import Agent
from hostd.agent.attempt import Attempt
from hostd.agent.entry.interactive import RESTARTED, TERMINATED
from hostd.agent.saved_state import SavedContainer
from hostd.allocations.single_attempts import SingleAttempts
from hostd.errors import AlreadyExistsError, Error, TimeoutError
from hostd.ids import ContainerId, new_id
from hostd.log import get_logger
from hostd.model import SandboxRequest
from hostd.model.allocations import HeldAllocation, gpu_memory_of
from hostd.model.jobs import StopCause
from hostd.sandbox import Sandbox, Sandboxes, SandboxOrder
from hostd.sandbox.service import saved_part
from hostd.sandbox.survivors import KeptSandbox
from hostd.store import EndSandbox, EndSandboxes, SandboxRow
from hostd.store.work.job_logs import SavedLog
from hostd.store.work.job_records import JobAttemptRow
from hostd.store.work.jobs import AttemptEnd

log = get_logger(__name__)

LOOK_S = 5.0
"""How often the state is asked whether a running sandbox should have ended."""


def query_for(held: HeldAllocation) -> dict[str, str | Sequence[str]]:
    """Return the query that gives a host a sandbox's allocation; 0.1.0 reads only the GPUs."""
    return {"gpu": held.gpus, "allocation": msgspec.json.encode(held).decode()}


def allocation_in(told: str | None, gpus: Sequence[str], wanted: SandboxRequest) -> HeldAllocation:
    """Undo ``query_for``."""
    if told is None:
        return _held_by(new_id("sb"), wanted, gpus)
    return msgspec.json.decode(told, type=HeldAllocation)


def _held_by(sandbox_id: str, request: SandboxRequest, gpus: Sequence[str]) -> HeldAllocation:
    """What a sandbox holds that hostd 0.1.0 started or placed. It has no owner."""
    return HeldAllocation(
        id=sandbox_id,
        kind="sandbox",
        name=request.name or "",
        cpu=request.cpu_asked,
        memory_mib=request.memory_asked_mib,
        gpus=tuple(gpus),
        gpu_memory_mib=gpu_memory_of(request.gpu),
    )


def saved_states(
    kept: Mapping[str, KeptSandbox], found: Iterable[SavedContainer]
) -> list[SavedContainer]:
    """Return saved states for the sandboxes of which an earlier daemon left only a private part."""
    known = {each.held.id for each in found}
    return [
        saved_part(each, each.held or _held_by(key, each.request, each.gpus))
        for key, each in kept.items()
        if key not in known
    ]


class NoRecord:
    """The ``Record`` of a shell that the state does not know."""

    def begun(self, container_id: ContainerId, at_us: int) -> None:
        """Note nothing."""

    async def end(self, end: AttemptEnd, saved: SavedLog | None = None) -> None:
        """Note nothing."""


class AllSandboxes(Sandboxes, NoRecord):
    """Adds the sandboxes without an attempt to a host's ``Sandboxes``, and is their ``Record``."""

    def inherit(self, agent: Agent, rowless: Iterable[SavedContainer]) -> None:
        """Finish the set-up with the agent, and with the result of ``saved_states``."""
        self._agent = agent
        self._inherited = tuple(each.held.id for each in rowless)
        self._unrecorded: list[EndSandbox] = []
        self.agreed = asyncio.Event()
        """Is set when the state knows which ones of an earlier daemon have ended."""

    async def adopt(self, saved: SavedContainer) -> Attempt | None:
        """Return the sandbox that an earlier daemon has saved."""
        return self._adopted(saved, self if saved.held.id in self._inherited else None)

    async def create(self, held: HeldAllocation, order: SandboxOrder) -> Sandbox:
        """Record a sandbox and hand it to the agent; the caller must claim it.

        Raises:
            AlreadyExistsError: its name is in use.
        """
        await self.agreed.wait()
        if self._agent.find(held.id, Sandbox) is not None:
            raise AlreadyExistsError(f"sandbox {held.id} exists")
        if not self._store.all_hosts_know(3):  # Older hosts read it in snapshots, and refuse this.
            request = msgspec.structs.replace(order.request, memory_mib=msgspec.UNSET)
            order = msgspec.structs.replace(order, request=request)
        is_gvisor = await self._isolation(order.request, held.owner) == "gvisor"
        owner, at_us = self._store.storable_owner(held.owner), self._host.clock.wall_us()
        record = order.record(held.id, self._host_id, owner, at_us=at_us)
        await self._store.propose(
            msgspec.structs.replace(record, isolation="gvisor" if is_gvisor else "runc")
        )
        sandbox = self._new(held, order, self)
        self._agent.begin(sandbox)
        return sandbox

    async def end(self, end: AttemptEnd, saved: SavedLog | None = None) -> None:
        """Write a sandbox's end into its row."""
        returncode = TERMINATED if end.exit_status is None else end.exit_status
        command = EndSandbox(
            at_us=end.ended_at_us, id=end.container_id, returncode=returncode, reason=end.reason
        )
        try:
            await self._store.propose(command, timeout_s=3)
        except Error as error:  # ``run`` tries again, or the next daemon ends the record.
            log.warning("end of a sandbox not recorded yet", sandbox=command.id, why=error.text)
            self._unrecorded.append(command)

    async def run(self) -> None:
        """Keep the sandboxes and their rows in agreement, until cancelled."""
        await self._agent.adopted.wait()
        lost = EndSandboxes(
            at_us=self._host.clock.wall_us(),
            host_id=self._host_id,
            returncode=TERMINATED,
            reason=RESTARTED,
            spared=self._inherited,
        )
        while not self.agreed.is_set():
            try:
                await self._store.propose(lost)
            except TimeoutError:
                continue  # Nobody leads yet.
            self.agreed.set()
        while True:
            await asyncio.sleep(LOOK_S)
            try:
                await self._agree()
            except Error:
                continue  # Nobody leads, or there is no space.

    async def _agree(self) -> None:
        while self._unrecorded:
            await self._store.propose(self._unrecorded[0])
            self._unrecorded.pop(0)
        for sandbox in [each for each in self._agent.running(Sandbox) if not each.has_row]:
            row = await self._store.sandboxes.find(sandbox.id)
            if row is not None and row.ended_at_us is not None:
                sandbox.end(row.returncode or TERMINATED, row.reason)

    def _private_part(self, sandbox: Sandbox) -> KeptSandbox:
        kept = super()._private_part(sandbox)
        if self._store.all_hosts_know(3):
            return kept
        # The next daemon may be 0.1.0, which refuses these.
        request = msgspec.structs.replace(kept.request, cpu=msgspec.UNSET)
        return msgspec.structs.replace(kept, spec=replace(kept.spec, pids_max=0), request=request)


class AllSingleAttempts(SingleAttempts):
    """Lets the leader treat the row of a sandbox without an attempt as one."""

    async def find(self, container_id: str) -> JobAttemptRow | None:
        """Return a single attempt, or the stand-in for one, by its whole id."""
        if (found := await super().find(container_id)) is not None:
            return found
        row = await self._store.sandboxes.find(container_id)
        return None if row is None else _stand_in(row)

    async def stop(self, row: JobAttemptRow, cause: StopCause, reason: str) -> None:
        """Have an attempt's host end it."""
        await (super().stop(row, cause, reason) if row.number else self.give_up(row, reason))

    async def give_up(self, row: JobAttemptRow, reason: str) -> None:
        """Record an attempt's end."""
        if row.number:
            await super().give_up(row, reason)
            return
        at_us = self._clock.wall_us()
        await self._store.propose(
            EndSandbox(at_us=at_us, id=row.container_id, returncode=TERMINATED, reason=reason)
        )

    async def _open(self) -> list[JobAttemptRow]:
        rowless = await self._store.sandboxes.without_attempts()
        return [*await super()._open(), *map(_stand_in, rowless)]


def _stand_in(row: SandboxRow) -> JobAttemptRow:
    """Return an attempt with the number 0, which no real one has."""
    return JobAttemptRow(
        ContainerId(row.id),
        row.id,
        position=0,
        number=0,
        host_id=row.host_id,
        gpus=(),
        started_at_us=row.created_at_us,
        began_at_us=row.created_at_us,
        ended_at_us=row.ended_at_us or 0,
        reason=row.reason,
        exit_status=row.returncode,
    )
