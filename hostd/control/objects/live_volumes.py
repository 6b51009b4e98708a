"""Moves live volumes and changes the kind of a volume, for people and when hosts come or go."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from hostd.clock import Clock, scaled
from hostd.control.objects.live_places import NAMED_MAX, LivePlaces
from hostd.control.objects.objects import required
from hostd.control.objects.volume_users import VolumeUsers
from hostd.errors import ConflictError, Error, InvalidError
from hostd.ids import HostId
from hostd.log import get_logger
from hostd.model.live_volumes import (
    NFS,
    NFS_LIMITS,
    LiveSettings,
    LiveVolumeInfo,
    VolumeKindInfo,
    VolumeMove,
)
from hostd.runtime.volumes.live.moving import loss_text
from hostd.runtime.volumes.live.requests import LiveRequests, age_text
from hostd.scheduler.live_volumes import in_words
from hostd.store import Store
from hostd.store.files.live_volumes import EndLiveClaims, LiveRow, Place, PlaceVolume

log = get_logger(__name__)

CHECK_EVERY_S: Final = scaled(2.0)
ENDING_S: Final = 3.0
"""A change waits so long for containers that may just be ending."""


@dataclass(frozen=True)
class LiveVolumeControl:
    """Used on the leader."""

    store: Store
    clock: Clock
    places: LivePlaces
    requests: LiveRequests
    volume_users: VolumeUsers

    def info_of(self, row: LiveRow) -> LiveVolumeInfo:
        """Return a live volume as the API shows it."""
        tie = self.places.tie_of(row)
        limits = NFS_LIMITS if row.is_shared else f"once other hosts can mount it, {NFS_LIMITS}"
        notes = in_words([tie]), "" if row.is_one_host else limits, *row.warnings, row.status.loss
        return LiveVolumeInfo(
            id=row.id,
            name=row.name,
            host=tie.host_name,
            is_host_away=tie.is_away,
            is_one_host=row.is_one_host,
            is_shared=row.is_shared,
            saved_at_us=None if row.is_saved else row.saved_at_us,
            users=row.users,
            notes=list(filter(None, notes)),
        )

    async def kind_of(self, volume_id: str) -> VolumeKindInfo:
        """Return the kind of any volume. Raises NotFoundError."""
        volume = await required(self.store, volume_id, "volume")
        row = await self.store.live_volumes.get(volume_id)
        live = None if row is None else self.info_of(row)
        return VolumeKindInfo(id=volume.id, name=volume.name, live=live)

    async def find(self, volume_id: str) -> LiveRow:
        """Return a live volume. Raises NotFoundError, or InvalidError for a versioned one."""
        volume = await required(self.store, volume_id, "volume")
        if (row := await self.store.live_volumes.get(volume_id)) is None:
            raise InvalidError(
                f"volume {volume.name} is versioned, so it lies on no particular host",
                hint=f"hostctl volume convert {volume.name} --live makes it live",
            )
        return row

    async def set_kind(self, volume_id: str, wanted: LiveSettings | None) -> None:
        """Make a volume live or versioned, with all its files. No work may have it mounted."""
        volume = await required(self.store, volume_id, "volume")
        row = await self.store.live_volumes.get(volume_id)
        if row is not None and row.job_id:
            raise InvalidError(f"{row.title} stays live", hint="hostctl job get fetches its files")
        if row is None:
            if wanted is not None:
                await self.volume_users.check_unused(volume)
                place = await self.places.choose(wanted, await self._size_bytes(volume_id))
                await self._place(volume_id, 0, place)
        elif wanted is None:
            await self._hand_over(row, None)
        else:
            host = (await self.store.hosts.find(wanted.host)).id if wanted.host else row.host_id
            if (host, wanted.is_one_host) != (row.host_id, row.is_one_host):
                size_bytes = 0 if host == row.host_id else await self._size_bytes(volume_id)
                wanted = LiveSettings(is_one_host=wanted.is_one_host, host=host)
                await self._hand_over(row, await self.places.choose(wanted, size_bytes))
        if wanted is not None:
            await self.requests.ask(await self.find(volume_id), "prepare")

    async def move(self, volume_id: str, wanted: VolumeMove) -> LiveVolumeInfo:
        """Move a volume's directory, and return when it is whole on the new host."""
        row = await self.find(volume_id)
        if not wanted.host or (await self.store.hosts.find(wanted.host)).id != row.host_id:
            await self._move(row, wanted)
        await self.requests.ask(await self.find(volume_id), "prepare")
        return self.info_of(await self.find(volume_id))

    async def _move(self, row: LiveRow, wanted: VolumeMove) -> None:
        settings = LiveSettings(is_one_host=row.is_one_host, host=wanted.host)
        size_bytes = 0 if row.is_dormant or not row.host_name else await self._size_bytes(row.id)
        place = await self.places.choose(settings, size_bytes, avoided=[row.host_id])
        if not row.host_name or (wanted.force and self.requests.is_away(row)):
            await self._place(row.id, row.epoch, place, is_forced=True, loss=loss_text(row))
        else:
            await self._hand_over(row, place)

    async def _hand_over(self, row: LiveRow, place: Place | None) -> None:
        """Give a volume another place once its newest version has all its files."""
        if self.requests.is_away(row) and row.claims:
            copy = "complete" if row.is_saved else f"{age_text(row)} old"
            raise ConflictError(
                f"{row.title} is on host {row.host_name}, which is away; its saved copy is {copy}",
                hint=f"wait for that host; hostctl volume move {row.name} --force goes on from that"
                " copy, and ends the work that mounts the volume",
            )
        if not self.requests.is_away(row) and row.name:
            await self._wait_unused(row)
            await self.requests.ask(row, "hand_over")
        await self._place(row.id, row.epoch, place)

    async def _wait_unused(self, row: LiveRow) -> None:
        until_s = asyncio.get_running_loop().time() + ENDING_S
        while users := (await self.find(row.id)).users:
            if asyncio.get_running_loop().time() > until_s:
                raise ConflictError(
                    f"{row.title} is mounted by {', '.join(users[:NAMED_MAX])}",
                    hint="wait for their end, or stop them: hostctl ps shows them",
                )
            await asyncio.sleep(0.1)

    async def _size_bytes(self, volume_id: str) -> int:
        newest = await self.store.volumes.latest(volume_id)
        return newest.size_bytes if newest else 0

    async def _place(
        self,
        volume_id: str,
        epoch: int,
        place: Place | None,
        *,
        is_forced: bool = False,
        loss: str = "",
    ) -> None:
        command = PlaceVolume(
            at_us=self.clock.wall_us(),
            volume_id=volume_id,
            epoch=epoch,
            place=place,
            is_forced=is_forced,
            loss=loss,
        )
        await self.store.propose(command)
        await self.places.tell_scheduler()

    async def run(self) -> None:
        """Keep the scheduler informed, and adapt volumes to the hosts, until cancelled."""
        told: dict[str, str] = {}
        async with asyncio.TaskGroup() as tasks:
            tending: asyncio.Task[None] | None = None
            while True:
                rows = await self.places.tell_scheduler()
                if rows and (tending is None or tending.done()):  # A move may take hours.
                    tending = tasks.create_task(self._tend_all(rows, told))
                await asyncio.sleep(CHECK_EVERY_S)

    async def _tend_all(self, rows: list[LiveRow], told: dict[str, str]) -> None:
        states = {each.id: each.state for each in await self.store.hosts.all()}
        for row in rows:
            try:
                lost = (e for e in row.claims if e.host_id not in states and not e.has_ended)
                if claims := tuple((row.id, each.container_id) for each in lost):
                    await self.store.propose(
                        EndLiveClaims(at_us=self.clock.wall_us(), claims=claims)
                    )
                await self._tend(row, states)
            except Error as error:
                if told.get(row.id) != error.text:
                    told[row.id] = error.text
                    log.warning("a live volume stays where it is", volume=row.id, why=error.text)

    async def _tend(self, row: LiveRow, states: Mapping[HostId, str]) -> None:
        if not (row.name or row.is_restorable or row.claims):
            await self._place(row.id, row.epoch, None)
        elif not row.host_name or (states.get(row.host_id) == "leaving" and not row.users):
            await self._move(row, VolumeMove())
        elif row.is_saved and not (row.users or row.is_dormant or row.follows_gang):
            for host in (each for each in self.places.hosts() if each.id == row.host_id):
                place = self.places.on(host, is_one_host=row.is_one_host)
                if row.is_shared and NFS in host.offers and len(states) > 1:
                    return  # The other hosts may only be away.
                if place.is_shared != row.is_shared and row == await self.find(row.id):
                    await self._place(row.id, row.epoch, place)
