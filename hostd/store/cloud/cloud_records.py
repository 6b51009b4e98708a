"""The records of cloud pools and launches as the state keeps them, and the queries for them."""

from __future__ import annotations

from typing import Final, get_args

import msgspec
from msgspec import UNSET, Struct, UnsetType

from hostd.ids import HostId
from hostd.model.cloud import Instance, LaunchRequest, Moment, Offer, Phase, Pool, Purpose, Rest
from hostd.store.reading import Reader

PHASES: Final[tuple[Phase, ...]] = get_args(Phase)


class PoolRow(Struct, frozen=True, kw_only=True):
    """A pool, and what the leader has learned about it."""

    pool: Pool
    offers: tuple[Offer, ...] = ()
    offers_at_us: int = 0
    pause_reason: str = ""
    """Why hostd paused it; empty if an administrator did."""
    is_refused: bool = False
    """It is paused because the cloud has refused a launch. Such a pause ends by itself."""
    failures: int = 0
    """Bootstraps that failed in a row."""
    boot_s: float = 0.0
    """From launch to ready, lately; 0: none has been."""
    rests: tuple[Rest, ...] = ()
    removed_at_us: int = 0
    """It stays until its cloud has listed no instance of it for a while."""
    warned: tuple[str, ...] = ()
    """The budgets of this day and month for which there was an event."""
    link_bytes_per_s: float | UnsetType = UNSET
    """The measured rate from the lab to its instances."""


class Payer(Struct, frozen=True):
    """A user whose budget bears a part of an instance's price."""

    user: str
    part: float
    until_us: int


class LaunchRow(Struct, frozen=True, kw_only=True):
    """One launch. It is in the state before the cloud hears of it."""

    request: LaunchRequest
    """Without its user data, which is in ``sealed``."""
    sealed: str
    """``keys`` and ``user_data``, by ``Sealer.seal_text``; empty once they are not needed."""
    host_id: HostId
    created_at_us: int
    purpose: Purpose = "work"
    user: str = ""
    phase: Phase = "wanted"
    reason: str = ""
    """Why it was launched, or why it ends."""
    trouble: str = ""
    """Why the last call of the cloud, to launch or to terminate it, must be repeated."""
    phases: tuple[Moment, ...] = ()
    steps: tuple[Moment, ...] = ()
    asked_at_us: int = 0
    """When the last call of the cloud began."""
    open_calls: int = 0
    """Calls that were not refused: each may have made the instance."""
    instance: Instance | None = None
    was_listed: bool = False
    """From then on the cloud surely knows the instance, so that terminating it has an effect."""
    has_failed: bool = False
    """Its bootstrap has."""
    console: str = ""
    lease_until_us: int = 0
    """The instance does not power itself off before."""
    paid_until_us: int = 0
    """It has powered itself off by then, and the spending has its price up to then."""
    payers: tuple[Payer, ...] = ()
    idle_since_us: int = 0
    """0: it has work, or is not ready."""
    stop_at_us: int = 0
    """Draining: its work is preempted, and must have left by then; 0: it may finish."""
    sent_to_lab_bytes: int = 0
    traffic_dollars: float | UnsetType = UNSET
    """What was booked for those bytes."""

    @property
    def id(self) -> str:
        """Also the instance's name, tag and token."""
        return self.request.id

    @property
    def pool(self) -> str:
        """The name of its pool."""
        return self.request.pool

    @property
    def ends_at_us(self) -> int:
        """The end of its lifetime."""
        return self.created_at_us + self.request.lifetime_s * 1_000_000

    def has_reached(self, phase: Phase) -> bool:
        """Whether it is in this phase or a later one."""
        return PHASES.index(self.phase) >= PHASES.index(phase)


decode_pool: Final = msgspec.json.Decoder(PoolRow).decode
decode_launch: Final = msgspec.json.Decoder(LaunchRow).decode


class CloudRecords:
    """Reads the tables of ``store/cloud/cloud_state.py``."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def pools(self) -> list[PoolRow]:
        """By name, with those that are being removed."""
        rows = await self._reader.rows("SELECT record FROM cloud_pools ORDER BY name")
        return [decode_pool(row[0]) for row in rows]

    async def launch(self, launch_id: str) -> LaunchRow | None:
        """The launch with this id."""
        found = await self._launches("id = ?", launch_id)
        return found[0] if found else None

    async def launch_of_host(self, host_id: HostId) -> LaunchRow | None:
        """Return the launch of an instance, if that is still on record."""
        found = await self._launches("json_extract(record, '$.host_id') = ?", host_id)
        return next(iter(found), None)

    async def live(self) -> list[LaunchRow]:
        """The launches that are not gone, oldest first."""
        return await self._launches("gone_at_us = 0 ORDER BY id")

    async def gone(self, pool: str, limit: int) -> list[LaunchRow]:
        """The last launches of a pool that are gone, newest first."""
        return await self._launches(
            "pool = ? AND gone_at_us > 0 ORDER BY gone_at_us DESC LIMIT ?", pool, limit
        )

    async def _launches(self, where: str, *values: object) -> list[LaunchRow]:
        query = f"SELECT record FROM cloud_launches WHERE {where}"  # noqa: S608 - our own words
        return [decode_launch(row[0]) for row in await self._reader.rows(query, values)]

    async def booked(self, since_day: int) -> list[tuple[str, str, int, float]]:
        """Pool, user, day and dollars, as in ``cloud_spending``."""
        return await self._reader.rows(
            "SELECT pool, user, day, dollars FROM cloud_spending WHERE day >= ? ORDER BY day",
            (since_day,),
        )

    async def sent_to_lab_bytes(self, since_us: int) -> dict[str, int]:
        """By pool, of the instances that have run since then."""
        return dict(
            await self._reader.rows(
                "SELECT pool, sum(json_extract(record, '$.sent_to_lab_bytes')) FROM cloud_launches"
                " WHERE gone_at_us = 0 OR gone_at_us >= ? GROUP BY pool",
                (since_us,),
            )
        )
