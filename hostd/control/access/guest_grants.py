"""What is placed on each guest, as the leader decided it; nothing that a guest says adds to it.

The leader notes a grant before a guest hears of the container, and writes it into the state before
it answers that guest. A guest's reports are cut down to the containers that have one.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import re
from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING

from msgspec.structs import replace

from hostd.clock import Clock, scaled
from hostd.control.access.guest_consent import check_secrets, rented_machine
from hostd.errors import Error
from hostd.functions.differences import hosts_named_by_author
from hostd.ids import ContainerId, HostId, is_guest
from hostd.log import get_logger
from hostd.model import FunctionDefinition, HeldInput
from hostd.model.architectures import OF_HOSTS
from hostd.runtime.patience import Patience
from hostd.scheduler.private_data import secrets_in
from hostd.store.cloud.guests import ExpireGuests, Grant, RecordGrants

if TYPE_CHECKING:
    from hostd.agent.functions.remote_wire import Claimed
    from hostd.peer.reports import HostReport
    from hostd.scheduler.loop import Allocator
    from hostd.store import Store
    from hostd.store.work.job_records import JobAttemptRow

log = get_logger(__name__)

LOOK_S = scaled(10.0)
"""A grant ends when its container is missing at two looks in a row."""
BATCH = 16
"""Of grants in one command: each may have 200 secrets and mounts."""
PATIENCE_MAX_S = 7 * 86_400.0
CORES_MAX, MEMORY_BYTES_MAX, GPUS_MAX = 4_096, 2**46, 64
"""No machine has more; the sizes of all hosts together weigh everybody's fair share."""
_INPUT_ID = re.compile(r"([\w-]{1,80}:\d{1,15})?", re.ASCII)


class GuestGrants:
    """Used on the leader, from the event loop."""

    def __init__(self, store: Store, allocator: Allocator, clock: Clock) -> None:
        self._store = store
        self._allocator = allocator
        self._clock = clock
        self._unwritten: dict[str, Grant] = {}
        self._writing = asyncio.Lock()
        self._wake = asyncio.Event()

    # --- giving ---------------------------------------------------------------------------------

    def give_function(
        self, host_id: HostId, container_id: ContainerId, function: FunctionDefinition
    ) -> None:
        """For a container that the ledger has on this host."""
        spec = replace(function.spec, source=[], serialized=None)
        self.give(
            Grant(
                held=self._allocator.ledger.allocations[container_id].held,
                host_id=host_id,
                environment=function.environment,
                images=function.layers,
                secrets=tuple(spec.secrets),
                mounts=tuple(spec.mounts),
                function=dataclasses.replace(function, spec=spec),
                named_hosts=hosts_named_by_author(function, function.owner, function.author),
            )
        )

    async def extend(
        self, host_id: HostId, sandbox_id: str, secrets: Sequence[str], images: Sequence[str]
    ) -> None:
        """A running sandbox on a guest gets these too.

        Raises:
            PermissionDeniedError: the guest is a rented machine that may not have the secrets.
        """
        machine = await rented_machine(self._store, host_id)
        async with self._writing:
            await self._write()
            for grant in (await self._stored(host_id, [sandbox_id])).values():
                await check_secrets(self._store, machine, grant, secrets_in(secrets, ()))
                more = replace(
                    grant,
                    secrets=tuple(dict.fromkeys((*grant.secrets, *secrets))),
                    images=tuple(dict.fromkeys((*grant.images, *images))),
                )
                if more != grant and not grant.has_ended:
                    await self._store.propose(
                        RecordGrants(at_us=self._clock.wall_us(), grants=(more,))
                    )

    def give(self, grant: Grant) -> None:
        """Note a grant, if its host is a guest. The grant of an attempt follows from its rows."""
        if is_guest(grant.host_id):
            self._unwritten[grant.held.id] = grant
            self._wake.set()

    async def _written(self) -> None:
        if self._unwritten:
            async with self._writing:
                await self._write()

    async def _write(self) -> None:
        for _ in range(0, len(self._unwritten), BATCH):
            grants = tuple(self._unwritten.values())[:BATCH]
            await self._store.propose(RecordGrants(at_us=self._clock.wall_us(), grants=grants))
            for grant in grants:
                del self._unwritten[grant.held.id]

    # --- finding --------------------------------------------------------------------------------

    async def of(self, host_id: HostId, ids: Collection[str]) -> dict[str, Grant]:
        """The grants of those of the containers that are, or lately were, on this guest."""
        await self._written()
        return await self._stored(host_id, ids)

    async def _stored(self, host_id: HostId, ids: Collection[str]) -> dict[str, Grant]:
        found = {each.held.id: each for each in await self._store.guests.grants(host_id, [*ids])}
        attempts = await self._store.jobs.attempts_among(set(ids) - found.keys())
        of_attempts = await self._of_attempts(
            [each for each in attempts if each.host_id == host_id]
        )
        return found | {each.held.id: each for each in of_attempts}

    async def naming(self, host_id: HostId, text: str) -> list[Grant]:
        """A guest's grants that may name something, and those of all attempts that it runs."""
        await self._written()
        of_attempts = await self._of_attempts(await self._store.jobs.open_on(host_id))
        return of_attempts + await self._store.guests.naming(host_id, text)

    async def _of_attempts(self, attempts: Sequence[JobAttemptRow]) -> list[Grant]:
        jobs = {job.id: job for job in await self._store.jobs.by_ids({a.job_id for a in attempts})}
        single = {each.container_id: each for each in attempts if each.kind != "job"}
        return [
            replace(order.needs, has_ended=single[ContainerId(key)].ended_at_us > 0)
            for key, order in (await self._store.orders.among(single)).items()
        ] + [
            Grant(
                held=job.held(attempt, since_us=attempt.started_at_us),
                host_id=attempt.host_id,
                environment=job.environment,
                images=job.layers,
                secrets=tuple(job.program.secrets),
                mounts=tuple(job.program.mounts),
                named_hosts=job.terms.of_task(attempt.position).hosts,
                has_ended=attempt.ended_at_us > 0,
            )
            for attempt in attempts
            if (job := jobs.get(attempt.job_id)) is not None
        ]

    # --- what a guest says ----------------------------------------------------------------------

    async def checked_report(self, host_id: HostId, report: HostReport) -> HostReport:
        """With the allocations as the leader made them, and without room for build steps.

        What a step makes goes into the cache of everybody's builds.
        """
        ids = [each.id for each in report.allocations or ()]
        grants = await self.of(host_id, ids) if ids else {}
        return replace(
            report,
            cpu_count=min(max(report.cpu_count, 1), CORES_MAX),
            cpu_used=report.cpu_used if 0 <= report.cpu_used <= CORES_MAX else 0,
            memory_bytes=min(max(report.memory_bytes, 0), MEMORY_BYTES_MAX),
            gpus=report.gpus[:GPUS_MAX],
            gpu_hand_uses=(),  # They would count against the share of whomever the guest names.
            desktop_cpu=0,
            desktop_memory_mib=0,
            outside_memory_bytes=0,
            architecture=report.architecture if report.architecture in OF_HOSTS else "",
            emulates=(),
            conditions=(),  # Their texts would reach the admins' alerts.
            bucket_problem=" ".join(report.bucket_problem[:200].split()),
            limits={**{key: max(most, 0) for key, most in report.limits.items()}, "build_steps": 0},
            allocations=[each.held for each in grants.values() if not each.has_ended],
        )

    async def checked_claim(self, host_id: HostId, found: Claimed) -> Claimed:
        """With the functions that the leader started there, and no input of another container."""
        left = {each.id: each for each in found.containers}
        grants = await self.of(host_id, [*left, *found.others])
        holders = await self._store.attempts.containers_of(
            [held.token for each in left.values() for held in each.inputs]
        )

        def is_its(container_id: str, held: HeldInput) -> bool:
            is_plain = _INPUT_ID.fullmatch(held.input_id) is not None
            return is_plain and holders.get(held.token, container_id) == container_id

        containers = [
            replace(
                each,
                function=grant.function,
                gpus=list(grant.held.gpus),
                inputs=list({one.token: one for one in each.inputs if is_its(key, one)}.values()),
            )
            for key, each in left.items()
            if (grant := grants.get(key)) and grant.function and not grant.has_ended
        ]
        told = found.patience.min_s, found.patience.max_s
        return replace(
            found,
            containers=containers,
            others=[each for each in found.others if each in grants],
            patience=Patience(*(each if 0 <= each <= PATIENCE_MAX_S else 0 for each in told)),
        )

    # --- ending ---------------------------------------------------------------------------------

    async def run(self) -> None:
        """Write grants, end those of containers that are gone, and let guests expire; for ever."""
        loop = asyncio.get_running_loop()
        missing: set[str] = set()
        look_s = loop.time() + LOOK_S
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout_at(look_s):
                    await self._wake.wait()
            self._wake.clear()
            try:
                await self._written()
                if loop.time() >= look_s:
                    missing = await self._end(missing)
            except Error as error:
                log.warning("grants of guests are not up to date", why=str(error))
            if loop.time() >= look_s:
                look_s = loop.time() + LOOK_S

    async def _end(self, missing_before: set[str]) -> set[str]:
        """The containers that their hosts, which answer, do not have."""
        granted, ledger = await self._store.guests.open(), self._allocator.ledger
        missing = {
            key
            for key, host_id in granted.items()
            if key not in ledger.allocations
            and host_id in ledger.accounts
            and ledger.accounts[host_id].host.is_reachable
        }
        ended, now_us = tuple(sorted(missing & missing_before)), self._clock.wall_us()
        if ended or await self._store.guests.has_expired(now_us):
            await self._store.propose(ExpireGuests(at_us=now_us, ended=ended))
        return missing
