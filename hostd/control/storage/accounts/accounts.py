"""Keeps each user's use up to date on the leader, and gives back what they have freed."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from typing import Final

from hostd.clock import Clock, scaled
from hostd.control.notify.notify_targets import targets_for
from hostd.control.storage.accounts.attribution import Attribution, Measurement, Upload
from hostd.control.storage.accounts.labels import Label
from hostd.errors import Error
from hostd.ids import HostId
from hostd.log import get_logger
from hostd.model.disk import LabDisk, UserDisk
from hostd.peer.reports import HostReport
from hostd.store import ForgetUploads, Store
from hostd.store.alerts import RaiseAlert
from hostd.store.files.storage_quotas import RecordStorageUse, SetStorageQuota, StorageQuota
from hostd.store.notifications import Event

log = get_logger(__name__)

EVERY_S: Final = scaled(10.0)
REST_FACTOR: Final = 30
"""The pause between measurements is at least so many times as long as the last one took."""
QUICK_S: Final = 2.0
"""A submission waits for a measurement only if the last one took less than this."""
QUIET_US: Final = 86_400 * 1_000_000
FORGOTTEN_AT_ONCE: Final = 1_000


class StorageAccounts:
    """Knows what everybody stores. Without quotas, it measures only when somebody asks."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        attribution: Attribution,
        reports: Callable[[], Mapping[HostId, HostReport]],
        notify_scheduler: Callable[[], Awaitable[None]],
    ) -> None:
        self._notify_scheduler = notify_scheduler
        self._measured_at_us = 0
        self._took_s = 0.0
        self._store, self._clock = store, clock
        self._attribution, self._reports = attribution, reports
        self.unmeasured = Counter[str]()
        """The bytes that each user has uploaded since the last measurement began."""
        self._measured_from: object = None
        self._told: set[str] = set()
        self._lock = asyncio.Lock()

    async def run(self) -> None:
        """Measure from time to time, and notify who is over their quota, until cancelled."""
        while True:
            started_s = time.monotonic()
            try:
                await self.refresh()
                if quotas := await self._store.storage_quotas.all():
                    await self._notify([each for each in quotas.values() if each.excess])
                else:
                    self._attribution.forget()
            except (Error, OSError) as error:
                log.warning("the users' storage is not measured", why=str(error))
            await asyncio.sleep(max(EVERY_S, REST_FACTOR * (time.monotonic() - started_s)))

    async def refresh(self) -> None:
        """Record the use of everybody who has a quota, unless nothing has changed."""
        async with self._lock:
            if not await self._store.storage_quotas.all():
                return
            homes, uploaded = await self._homes(), self.unmeasured.copy()
            source = self._store.statistics().applied, homes
            if source == self._measured_from and not uploaded:
                return
            began_us, began_s = self._clock.wall_us(), time.monotonic()
            await self._record(_charged(_with_homes(await self._attribution.measure(), homes)))
            self.unmeasured -= uploaded
            self._measured_from = source
            self._measured_at_us = began_us
            self._took_s = time.monotonic() - began_s

    async def _record(self, used: Counter[str]) -> None:
        quotas = (await self._store.storage_quotas.all()).values()
        if changed := {e.user_id: used[e.user] for e in quotas if e.used_bytes != used[e.user]}:
            at_us = self._clock.wall_us()
            await self._store.propose(RecordStorageUse(at_us=at_us, used_bytes=changed))
        await self._notify_scheduler()

    async def count_ended_jobs(self, owner: str) -> None:
        """Measure before a user's next job is queued, if one of theirs has ended meanwhile."""
        if self._took_s > QUICK_S or owner not in await self._store.storage_quotas.all():
            return
        if await self._store.jobs.last_end_us(owner) > self._measured_at_us:
            with unless_it_fails():
                await self.refresh()

    async def _homes(self) -> dict[Label, int]:
        """Return the homes as their hosts see them, with all that the saved copies lack."""
        found: dict[Label, int] = {}
        for row in await self._store.workspaces.all():
            report = self._reports().get(row.host_id)
            if report is not None and (size := report.homes.get(f"{row.id}.{row.moves}")):
                label = Label(
                    "deleted workspace" if row.deleted_at_us else "home", row.name, row.owner
                )
                found[label] = found.get(label, 0) + size
        return found

    async def _notify(self, exceeded: list[StorageQuota]) -> None:
        now_us = self._clock.wall_us()
        for each in (each for each in exceeded if each.user not in self._told):
            default = await self._store.notifications.default_of(each.user)
            alert = RaiseAlert(
                at_us=now_us,
                key=f"quota {each.user_id}",
                event=Event(
                    "failed", each.user_id, each.user, each.user, each.excess, None, now_us
                ),
                targets=tuple(target.text for target in targets_for("failed", (), default)),
                quiet_us=QUIET_US,
            )
            await self._store.propose(alert)
        self._told = {each.user for each in exceeded}

    async def set_quota(self, user_id: str, size_bytes: int | None) -> None:
        """Limit all that a user stores. None lifts the limit."""
        at_us = self._clock.wall_us()
        await self._store.propose(
            SetStorageQuota(at_us=at_us, user_id=user_id, size_bytes=size_bytes)
        )
        await self.refresh()
        await self._notify_scheduler()  # Without any quota left, nothing was measured.

    async def report(self, only_of: str | None) -> LabDisk:
        """Return the items and sums of one user, or of the whole lab."""
        with unless_it_fails():  # The queue must act on the figure that people see.
            await self.refresh()
        sizes = _with_homes(await self._attribution.measure(with_images=True), await self._homes())
        used, quotas = _charged(sizes), await self._store.storage_quotas.all()
        totals = Counter(dict.fromkeys(quotas if only_of is None else [only_of], 0))
        items = [e.item(n) for e, n in sizes.most_common() if n and only_of in (None, e.owner)]
        for item in items:
            totals[item.owner] += item.bytes
        limits = {name: each.size_bytes for name, each in quotas.items()}
        users = [
            UserDisk(name=name, bytes=size, charged_bytes=used[name], quota_bytes=limits.get(name))
            for name, size in totals.most_common()
        ]
        return LabDisk(id=only_of or "lab", users=users, items=items)

    async def unused_uploads(self, owner: str | None = None) -> list[Upload]:
        """Return the uploads that nothing uses, of one user or of all."""
        found = (await self._attribution.measure()).unused_uploads
        return [each for name in found if owner in (None, name) for each in found[name]]

    async def discard_uploads(self, owner: str | None, is_chosen: Callable[[Upload], bool]) -> int:
        """Turn unused uploads into garbage, which counts for nobody, and return their size."""
        chosen = list(filter(is_chosen, await self.unused_uploads(owner)))
        for start in range(0, len(chosen), FORGOTTEN_AT_ONCE):
            blobs = tuple(each.blob for each in chosen[start : start + FORGOTTEN_AT_ONCE])
            await self._store.propose(ForgetUploads(at_us=self._clock.wall_us(), digests=blobs))
        await self.refresh()
        return sum(each.size_bytes for each in chosen)

    async def discard_older_uploads(self, owner: str | None, age_s: float) -> int:
        """Discard the unused uploads from an age on."""
        before_us = self._clock.wall_us() - age_s * 1e6
        return await self.discard_uploads(owner, lambda each: each.at_us <= before_us)

    @contextlib.asynccontextmanager
    async def freeing(self) -> AsyncIterator[None]:
        """Let what the block deletes go for good. Uploaded files would stay for a week."""
        began_us, unused = self._clock.wall_us(), None
        with unless_it_fails():
            unused = {each.blob for each in await self.unused_uploads()}
        yield
        if unused is not None:
            with unless_it_fails():
                await self.discard_uploads(
                    None, lambda e: e.at_us < began_us and e.blob not in unused
                )


@contextlib.contextmanager
def unless_it_fails() -> Iterator[None]:
    """Keep a failed measurement from failing a request that makes room, as on a full disk."""
    try:
        yield
    except (Error, OSError) as error:
        log.warning("the users' storage is not measured", why=str(error))


def _with_homes(found: Measurement, homes: Mapping[Label, int]) -> Counter[Label]:
    """A home counts once: as its directory, or as its saved copy while its host is away."""
    sizes = found.sizes.copy()
    for label, size in homes.items():
        sizes[label] = size if label.kind == "home" else max(size, sizes[label])
    return sizes


def _charged(sizes: Mapping[Label, int]) -> Counter[str]:
    used = Counter[str]()
    for label, size in sizes.items():
        used[label.owner] += size * label.is_charged
    return used
