"""Reconciles the rows with what the cloud lists, and terminates instances until it lists none."""

from __future__ import annotations

import contextlib
from collections import Counter
from typing import Final

from hostd.cloud.controller.cloud_launches import Launches, words
from hostd.cloud.controller.cloud_parts import SECOND_US, Parts
from hostd.cloud.providers.provider import CloudError, Provider
from hostd.errors import ConflictError, Error
from hostd.model.cloud import Instance
from hostd.store.cloud.cloud_records import LaunchRow
from hostd.store.cloud.cloud_state import DropPool

UNLISTED_US: Final = 300 * SECOND_US
"""For so long after a call, a listing may lack the instance that it made."""
OWED_US: Final = 60 * SECOND_US
"""Booked at a time for an instance that runs although its switch should have ended it."""
ABSENCES: Final = 2
"""Listings in a row that must lack an instance that was listed before."""


class Listings:
    """The steps that believe only the cloud. A listing that fails decides nothing."""

    def __init__(self, parts: Parts, launches: Launches) -> None:
        self.failures: dict[str, str] = {}
        """By pool: why its last listing failed."""
        self._parts = parts
        self._books = parts.books
        self._launches = launches
        self._absences: Counter[str] = Counter()
        self._terminated: dict[str, bool] = {}
        """The launches whose termination the cloud has accepted, and whether it knew them then."""

    def forget(self, launch_id: str) -> None:
        """A launch is gone."""
        self._absences.pop(launch_id, None)
        self._terminated.pop(launch_id, None)

    async def reconcile(self, name: str) -> None:
        """List a pool's region, and draw the consequences."""
        books, lab = self._books, self._parts.lab
        await books.read()
        if (pool := books.pools.get(name)) is None:
            return
        rows, begun_us = books.of_pool(name), self._parts.clock.wall_us()
        terminated = dict(self._terminated)
        try:
            provider = await lab.provider(pool.pool)
            listed = await provider.list()
        except CloudError as error:
            self.failures[name] = words(error)
            raise
        self.failures.pop(name, None)
        alive = sorted(listed, key=lambda each: each.state in ("ending", "gone"))
        for row in filter(None, (books.launches.get(each.id) for each in rows)):
            with contextlib.suppress(ConflictError):  # It has moved on; the next listing follows.
                if found := next((each for each in alive if _is_of(each, row)), None):
                    await self._found(row, found)
                else:
                    await self._missed(row, begun_us, terminated)
        if not await self._collect(provider, listed) and pool.removed_at_us and not rows:
            await books.write(DropPool(at_us=self._parts.clock.wall_us(), name=name))

    async def _found(self, row: LaunchRow, instance: Instance) -> None:
        books, now_us, state = self._books, self._parts.clock.wall_us(), instance.state
        self._absences.pop(row.id, None)
        phase = "launched" if row.phase == "wanted" else row.phase
        if phase == "launched" and state == "running" and instance.public_address:
            phase = "booting"
        if (row.phase, row.instance, row.was_listed) != (phase, instance, True):
            known = {"instance": instance, "was_listed": True, "open_calls": row.open_calls or 1}
            row = await books.change(row.id, row.phase, phase=phase, **known)
        if state in ("pending", "running"):
            if now_us > row.paid_until_us:
                await books.pay(row.id, now_us + OWED_US, {}, is_owed=True)
            return
        reason = f"the cloud reports it {state}{instance.reason and f': {instance.reason}'}"
        if not row.has_reached("ready") and not row.request.offer.is_spot:
            await self._launches.fail(row, reason)
        else:
            await self._end_as_reported(row, reason)
        if state == "gone":
            await self._finish(row)

    async def _missed(self, row: LaunchRow, begun_us: int, terminated: dict[str, bool]) -> None:
        """An instance is not listed: not yet, not by this server of the cloud, or no more."""
        self._absences[row.id] += 1
        is_missing = row.was_listed and self._absences[row.id] >= ABSENCES
        if row.phase == "terminating":
            is_old = begun_us >= row.asked_at_us + UNLISTED_US
            is_asked = row.id in terminated or row.instance is None
            if (is_missing and terminated.get(row.id)) or (
                is_old and is_asked and not row.was_listed
            ):
                await self._finish(row)
        elif is_missing and row.has_reached("ready") and not self._parts.is_reachable(row.host_id):
            await self._end_as_reported(row, "the cloud reports it gone")

    async def _end_as_reported(self, row: LaunchRow, reason: str) -> None:
        """End a launch whose instance has ended. One that was being stopped keeps its reason."""
        if row.stop_at_us:
            await self._books.end(row.id, row.reason)
        else:
            await self._books.end(row.id, reason, is_reported=True)

    async def _collect(self, provider: Provider, listed: tuple[Instance, ...]) -> bool:
        """Terminate the instances that have no row; whether there were any."""
        if not any(map(self._is_stray, listed)):
            return False
        await self._books.read(is_linearizable=True)
        failure = None
        for each in filter(self._is_stray, listed):
            try:
                await provider.terminate(each)
            except CloudError as error:
                failure = error
            else:
                self._parts.lab.event("Terminate an instance that no launch accounts for", each.id)
        if failure is not None:
            raise failure
        return True

    def _is_stray(self, instance: Instance) -> bool:
        row = self._books.launches.get(instance.launch_id)
        is_known = row is not None and _is_of(instance, row)
        return not is_known and instance.state not in ("ending", "gone")

    async def terminate(self, row: LaunchRow) -> None:
        """Ask for an instance's end; the controller repeats that until the launch is gone."""
        parts = self._parts
        if not row.open_calls:
            await self._finish(row)
            return
        try:
            if row.instance is not None:
                provider = await parts.lab.provider(self._books.pools[row.pool].pool)
                await provider.terminate(row.instance)
                self._terminated[row.id] = row.was_listed
        except CloudError as error:
            if parts.is_reachable(row.host_id):
                with contextlib.suppress(Error):
                    await parts.boot.renew(row.host_id, 0)
            if (trouble := f"the cloud does not terminate it: {words(error)}") != row.trouble:
                await self._books.change(row.id, trouble=trouble)
            raise
        finally:
            await parts.lab.remove_host(row.host_id, row.reason)

    async def _finish(self, row: LaunchRow) -> None:
        """The host goes first: nobody looks at a launch that is gone."""
        if (row := self._books.launches.get(row.id, row)).id not in self._books.launches:
            return
        await self._parts.lab.remove_host(row.host_id, row.reason)
        await self._books.change(row.id, "terminating", phase="gone")
        self._parts.lab.event(f"End a launch of pool {row.pool}: {row.reason}", row.id)


def _is_of(instance: Instance, row: LaunchRow) -> bool:
    """A second instance with a launch's tag is not that launch's."""
    return instance.launch_id == row.id and (row.instance or instance).id == instance.id
