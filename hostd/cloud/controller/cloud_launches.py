"""A launch from its row to a host that is ready: the call of the cloud, refusals, the bootstrap."""

from __future__ import annotations

import asyncio
import contextlib
import re
from typing import Final

from msgspec.structs import replace

from hostd.clock import scaled
from hostd.cloud.bootstrap.boot import SWITCH_EVERY_S, BootError, Step, Target
from hostd.cloud.controller.cloud_parts import SECOND_US, Parts
from hostd.cloud.providers.provider import CloudError
from hostd.errors import Error
from hostd.ids import GUEST_PREFIX, HostId, new_id
from hostd.log import get_logger
from hostd.model.cloud import LaunchRequest, Moment, Offer, Purpose, Rest
from hostd.shared.units import spell_duration
from hostd.store.cloud.cloud_records import LaunchRow
from hostd.store.cloud.cloud_state import AddLaunch, ChangePool

log = get_logger(__name__)

READY_WITHIN_S: Final = 600
FIRST_LEASE_S: Final[dict[Purpose, int]] = {"work": READY_WITHIN_S, "check": 1_200, "bake": 3_600}
"""Also the whole life of a launch that gets no work."""
POWER_ON_S: Final = 300
"""The first lease begins when the user data runs; the budget allows it so long after the call."""
CALL_WITHIN_S: Final = 60 - SWITCH_EVERY_S
"""After its money was reserved."""
CALL_EVERY_US: Final = SECOND_US // 2
REST_S: Final = {"no_capacity": scaled(180), "quota": scaled(600), "unverified": scaled(180)}
CONSOLE_S: Final = 15.0
CONSOLE_CHARACTERS_MAX: Final = 4_000


def paid_us(purpose: Purpose) -> int:
    """For how long an instance may run after a call that makes it, unless its lease is renewed."""
    return (POWER_ON_S + FIRST_LEASE_S[purpose] + SWITCH_EVERY_S) * SECOND_US


def deadline_us(row: LaunchRow) -> int:
    """By when a launch must be ready; a trial, over."""
    return row.created_at_us + FIRST_LEASE_S[row.purpose] * SECOND_US


def words(error: Error) -> str:
    """An error with its hint, for a row."""
    return f"{error}{f' ({error.hint})' if error.hint else ''}"[:2_000]


class Launches:
    """The steps up to ``ready``. Each may be cut off anywhere, and done again by another leader."""

    def __init__(self, parts: Parts) -> None:
        self.steps: dict[str, list[Moment]] = {}
        """Of the bootstraps that this leader has begun."""
        self._parts = parts
        self._books = parts.books
        self._next_call_us = 0

    async def can_boot(self, pool_name: str, offer: Offer) -> bool:
        """Whether this leader could bring hostd onto such a machine; else the pool is paused."""
        for each in await asyncio.to_thread(self._parts.boot.check, (offer,)):
            if each.level == "error":
                await self._pause(pool_name, words(Error(each.text, hint=each.hint)))
                return False
        return True

    async def _pause(self, name: str, reason: str, *, is_refused: bool = False) -> None:
        at_us = self._parts.clock.wall_us()
        await self._books.write(
            ChangePool(
                at_us=at_us, name=name, is_paused=True, pause_reason=reason, is_refused=is_refused
            )
        )
        self._parts.lab.event(f"Pause pool {name}: {reason}", name)

    async def add(
        self,
        pool_name: str,
        offer: Offer,
        *,
        user: str,
        reason: str,
        purpose: Purpose = "work",
        disk_gib: int = 0,
    ) -> str:
        """Write the row of a new launch, and return its id; raises beyond ``max`` or a budget."""
        parts, pool = self._parts, self._books.pools[pool_name].pool
        cluster, keys = await parts.lab.cluster_id(), parts.boot.new_keys()
        lease_s, now_us = FIRST_LEASE_S[purpose], parts.clock.wall_us()
        user_data = parts.boot.user_data(keys, ssh_port=pool.ssh_port, lease_s=lease_s)
        row = LaunchRow(
            request=LaunchRequest(
                id=new_id("vm"),
                cluster=cluster,
                pool=pool.name,
                offer=offer,
                disk_gib=disk_gib or pool.disk_gib,
                firewall=pool.firewall,
                lifetime_s=round(pool.lifetime_s) if purpose == "work" else lease_s,
                user_data="",
            ),
            sealed=parts.lab.seal({"keys": keys, "user_data": user_data}),
            host_id=HostId(new_id(GUEST_PREFIX)),
            created_at_us=now_us,
            purpose=purpose,
            user=user,
            reason=reason,
            lease_until_us=now_us + lease_s * SECOND_US,
            paid_until_us=now_us + paid_us(purpose) + CALL_WITHIN_S * SECOND_US,
        )
        await self._books.write(AddLaunch(at_us=now_us, launch=row))
        what = f"{offer.type} in {offer.zone} at ${offer.price:g}/h"
        parts.lab.event(f"Launch an instance of pool {pool.name}: {what}, {reason}", row.id)
        return row.id

    async def call(self, row: LaunchRow) -> None:
        """Ask the cloud for the instance, always in the same words.

        Raises:
            CloudError: the request must be repeated.
        """
        parts, books = self._parts, self._books
        provider = await parts.lab.provider(books.pools[row.pool].pool)
        request = replace(row.request, user_data=parts.lab.unseal(row.sealed)["user_data"])
        now_us = parts.clock.monotonic_us()
        self._next_call_us = max(self._next_call_us + CALL_EVERY_US, now_us)
        await asyncio.sleep((self._next_call_us - now_us) / 1e6)
        if row.paid_until_us < (until_us := parts.clock.wall_us() + paid_us(row.purpose)):
            payers = {row.user: 1.0} if row.user else {}
            row = await books.pay(row.id, until_us + CALL_WITHIN_S * SECOND_US, payers)
            if row.paid_until_us < until_us:
                await books.end(row.id, "the budget does not allow to ask the cloud again")
                return
        calls = row.open_calls
        await books.change(
            row.id, "wanted", open_calls=calls + 1, asked_at_us=parts.clock.wall_us()
        )
        try:
            instance = await provider.launch(request)
        except CloudError as error:
            if error.kind == "unknown":
                await books.change(row.id, "wanted", trouble=f"no answer yet: {words(error)}")
            elif error.kind == "throttled":
                trouble = f"the cloud asks to wait: {words(error)}"
                await books.change(row.id, "wanted", open_calls=calls, trouble=trouble)
            else:
                await self._refused(row, error)
                return
            raise
        if (now := books.launches.get(row.id)) is not None and now.instance is None:
            phase = "launched" if now.phase == "wanted" else now.phase
            await books.change(row.id, now.phase, phase=phase, instance=instance)

    async def _refused(self, row: LaunchRow, error: CloudError) -> None:
        """The refusal of a repetition does not show that the calls before it made nothing."""
        books, now_us, text = self._books, self._parts.clock.wall_us(), words(error)
        offer = row.request.offer
        if error.kind == "setup":
            await self._pause(row.pool, f"the cloud refused a launch: {text}", is_refused=True)
        else:
            others = books.pools[row.pool].offers if error.kind != "no_capacity" else ()
            until_us = now_us + round(REST_S[error.kind] * 1e6)
            rests = tuple(
                Rest(type=each.type, zone=each.zone, until_us=until_us, reason=text)
                for each in (offer, *others)
                if error.kind == "unverified" or _family(each.type) == _family(offer.type)
            )
            await books.write(ChangePool(at_us=now_us, name=row.pool, rests=rests))
        reason = f"the cloud refused {offer.type} in {offer.zone}: {text}"
        await books.change(
            row.id, "wanted", phase="terminating", reason=reason, open_calls=row.open_calls
        )
        if error.kind in ("quota", "unverified"):
            await self._parts.lab.alert(row.pool, error.kind, f"in pool {row.pool}, {reason}")

    def target(self, row: LaunchRow) -> Target:
        """A launch that is booting."""
        assert row.instance is not None, row.id
        return Target(
            launch_id=row.id,
            host_id=row.host_id,
            pool=self._books.pools[row.pool].pool,
            offer=row.request.offer,
            keys=self._parts.lab.unseal(row.sealed)["keys"],
            public_address=row.instance.public_address,
            private_address=row.instance.private_address,
            ends_at_us=row.ends_at_us,
        )

    async def bootstrap(self, row: LaunchRow) -> None:
        """Make a host of the instance; the controller cancels it at the deadline."""
        parts, steps = self._parts, list[Moment]()
        self.steps[row.id] = steps

        def on_step(step: Step) -> None:
            steps.append(Moment(name=step, at_us=parts.clock.wall_us()))

        try:
            await parts.boot.bootstrap(self.target(row), on_step)
        except BootError as error:
            await self.fail(row, f"its bootstrap failed: {words(error)}")
            return
        try:
            await self._books.note_link(row.pool, await parts.boot.measure_link(self.target(row)))
        except Error as error:  # The instance can work all the same.
            log.warning("the link to an instance is not measured", launch=row.id, why=str(error))
        await self._books.pay(row.id, self._books.launches.get(row.id, row).paid_until_us, {})
        await self._books.change(
            row.id, "booting", phase="ready", steps=steps, idle_since_us=parts.clock.wall_us()
        )

    async def give_up(self, row: LaunchRow) -> None:
        """End a launch whose deadline has passed."""
        limit = spell_duration(FIRST_LEASE_S[row.purpose])
        if row.phase == "wanted":
            reason = f"the cloud did not make it within {limit}; {self.progress(row)}"
            await self._books.end(row.id, reason)
        elif row.purpose != "work" and row.phase != "launched":
            await self._books.end(row.id, f"a {row.purpose} may take {limit}")
        else:
            await self.fail(row, f"it was not ready within {limit}: {self.progress(row)}")

    async def fail(self, row: LaunchRow, reason: str) -> None:
        """End an instance that has not become a host, and keep its last words."""
        books, console = self._books, ""
        if (steps := self.steps.get(row.id, [])) and steps[-1].name == "sshd":
            port = books.pools[row.pool].pool.ssh_port
            reason += f"; is lab_addresses the lab's public address, and may it dial port {port}?"
        with contextlib.suppress(Error, TimeoutError):
            async with asyncio.timeout(CONSOLE_S):
                provider = await self._parts.lab.provider(books.pools[row.pool].pool)
                console = await provider.console(row.instance) if row.instance else ""
        was_paused = books.pools[row.pool].pool.is_paused
        console = console[-CONSOLE_CHARACTERS_MAX:]
        await books.end(row.id, reason, has_failed=True, console=console, steps=steps)
        if not was_paused and (pool := books.pools[row.pool]).pause_reason:
            self._parts.lab.event(f"Pause pool {row.pool}: {pool.pause_reason}", row.pool)

    def progress(self, row: LaunchRow) -> str:
        """What a launch that is not ready waits for."""
        if row.phase == "wanted":
            return row.trouble or "asking the cloud"
        if row.phase == "launched":
            return "the cloud is starting it"
        steps = self.steps.get(row.id)
        return _STEPS[steps[-1].name if steps else "sshd"]


_STEPS: Final = {
    "sshd": "waiting for its sshd",
    "send": "sending hostd",
    "install": "installing hostd",
    "self_test": "running the self-test",
    "admit": "admitting it",
    "start": "starting hostd",
    "connect": "connecting",
}


def _family(machine_type: str) -> str:
    """Types that share a quota: ``g`` of ``g6.xlarge``, ``n2`` of ``n2-standard-4``."""
    if "." in machine_type:
        return re.split(r"[^a-z]", machine_type)[0]
    return machine_type.partition("-")[0]
