"""Cloud pools, their launches and their spending: the tables and the commands.

``max`` and the budgets are checked here, in the command that records a launch or a lease, so they
hold whichever leader proposes it and whatever that believes.
"""

from __future__ import annotations

import sqlite3
from typing import Any, Final

import msgspec
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from hostd.errors import AlreadyExistsError, ConflictError, NotFoundError, QuotaExceededError
from hostd.model.cloud import Moment, Offer, Phase, Pool, Rest
from hostd.store.change import Change, Domain, Reject
from hostd.store.cloud.cloud_records import LaunchRow, Payer, PoolRow, decode_launch, decode_pool
from hostd.store.cloud.cloud_spending import DAY_US, affordable_until_us, book, book_once

TABLES = """
CREATE TABLE cloud_pools (
    name        TEXT PRIMARY KEY,
    record      TEXT NOT NULL      -- JSON of PoolRow
) STRICT;

CREATE TABLE cloud_launches (
    id          TEXT PRIMARY KEY,
    pool        TEXT NOT NULL,
    gone_at_us  INTEGER NOT NULL,  -- 0: its instance may exist
    record      TEXT NOT NULL      -- JSON of LaunchRow
) STRICT;
CREATE INDEX cloud_launches_gone ON cloud_launches (gone_at_us);

CREATE TABLE cloud_spending (
    pool        TEXT NOT NULL,     -- stays when the pool is removed
    user        TEXT NOT NULL,     -- empty: the whole pool, with what its users bear
    day         INTEGER NOT NULL,  -- since 1970, in UTC
    dollars     REAL NOT NULL,     -- spent, and reserved for leases
    PRIMARY KEY (pool, user, day)
) STRICT, WITHOUT ROWID;
"""
GB: Final = 2**30
"""Both clouds bill traffic in this unit."""
FAILURES_MAX: Final = 3
"""Bootstraps that may fail in a row before their pool is paused."""
LAUNCHES_KEPT_US: Final = 35 * DAY_US
SPENDING_KEPT_DAYS: Final = 400
_PLACE: Final = ("provider", "region", "project", "endpoint_url")
"""The fields of a pool that say where its instances are found."""


class PutPool(Change, frozen=True, kw_only=True):
    """A pool is added, or gets other settings. One that is being removed may be added again."""

    pool: Pool
    offers: tuple[Offer, ...]
    is_new: bool


class ChangePool(Change, frozen=True, kw_only=True):
    """What is None stays. Going on after a pause forgets failures and rests."""

    name: str
    is_paused: bool | None = None
    pause_reason: str = ""
    is_refused: bool = False
    is_removed: bool = False
    offers: tuple[Offer, ...] | None = None
    warned: tuple[str, ...] | None = None
    rests: tuple[Rest, ...] = ()
    """In addition."""
    link_bytes_per_s: float | UnsetType = UNSET


class DropPool(Change, frozen=True, kw_only=True):
    """A removed pool is forgotten. Rejected while an instance of it may exist."""

    name: str


class AddLaunch(Change, frozen=True, kw_only=True):
    """A launch, paid until its ``paid_until_us``. Rejected beyond ``max`` or a budget."""

    launch: LaunchRow


class ChangeLaunch(Change, frozen=True, kw_only=True):
    """A launch gets these fields. Rejected unless it is in this phase; phases never go back."""

    id: str
    phase: Phase
    fields: dict[str, Any]


class PayLaunch(Change, frozen=True, kw_only=True):
    """A launch is paid until then, as far as the budgets allow; an earlier time gives money back.

    From now on these users bear these parts of the price, each as far as their budgets allow.
    """

    id: str
    until_us: int
    parts: dict[str, float]
    is_owed: bool = False
    """The instance has run so long, whatever the pool's budget says."""


class PayTraffic(Change, frozen=True, kw_only=True):
    """An instance has sent this much to the lab in all. What is new is booked, whatever is left."""

    id: str
    sent_bytes: int
    price: float
    """Dollars for a GB."""
    parts: dict[str, float]
    """These users bear these parts of it."""


def _pool(db: sqlite3.Connection, name: str) -> PoolRow:
    if (row := _find_pool(db, name)) is None:
        raise Reject(NotFoundError(f"pool {name[:80]} does not exist", hint="hostctl cloud list"))
    return row


def _find_pool(db: sqlite3.Connection, name: str) -> PoolRow | None:
    found = db.execute("SELECT record FROM cloud_pools WHERE name = ?", (name,)).fetchone()
    return None if found is None else decode_pool(found[0])


def _save_pool(db: sqlite3.Connection, row: PoolRow) -> PoolRow:
    record = msgspec.json.encode(row).decode()
    db.execute("INSERT OR REPLACE INTO cloud_pools VALUES (?, ?)", (row.pool.name, record))
    return row


def _live(db: sqlite3.Connection, pool: str) -> int:
    query = "SELECT count(*) FROM cloud_launches WHERE gone_at_us = 0 AND pool = ?"
    return int(db.execute(query, (pool,)).fetchone()[0])


def _put_pool(db: sqlite3.Connection, _index: int, command: PutPool) -> PoolRow:
    pool, name = command.pool, command.pool.name
    before = _find_pool(db, name) if command.is_new else _pool(db, name)
    row = PoolRow(pool=pool, offers=command.offers, offers_at_us=command.at_us)
    if before is None:
        return _save_pool(db, row)
    if command.is_new and not before.removed_at_us and before.pool != pool:
        hint = f"hostctl cloud set {name} changes it"
        raise Reject(AlreadyExistsError(f"pool {name} exists already", hint=hint))
    if before.removed_at_us and not command.is_new:
        raise Reject(ConflictError(f"pool {name} is being removed", hint="hostctl cloud add"))
    if moved := [key for key in _PLACE if getattr(before.pool, key) != getattr(pool, key)]:
        raise Reject(
            ConflictError(
                f"pool {name} cannot get another {moved[0]}: its instances would not be found",
                hint="add a pool with another name",
            )
        )
    if pool.is_paused and before.pool.is_paused:
        row = replace(row, pause_reason=before.pause_reason, is_refused=before.is_refused)
    row = replace(row, boot_s=before.boot_s, link_bytes_per_s=before.link_bytes_per_s)
    return _save_pool(db, row)


def _change_pool(db: sqlite3.Connection, _index: int, command: ChangePool) -> PoolRow:
    row = _pool(db, command.name)
    rests = (*(each for each in row.rests if each.until_us > command.at_us), *command.rests)
    row = replace(row, rests=tuple({(each.type, each.zone): each for each in rests}.values()))
    if command.is_paused is False:
        row = replace(row, pool=replace(row.pool, is_paused=False), pause_reason="")
        row = replace(row, is_refused=False, failures=0, rests=())
    elif command.is_paused:
        row = _paused(row, command.pause_reason, is_refused=command.is_refused)
    if command.is_removed:
        row = replace(row, removed_at_us=row.removed_at_us or command.at_us)
    if command.link_bytes_per_s is not UNSET:
        row = replace(row, link_bytes_per_s=command.link_bytes_per_s)
    if command.offers is not None:
        row = replace(row, offers=command.offers, offers_at_us=command.at_us)
    return _save_pool(db, row if command.warned is None else replace(row, warned=command.warned))


def _paused(row: PoolRow, reason: str, *, is_refused: bool = False) -> PoolRow:
    """An administrator's pause, which has no reason, is not replaced by one of hostd."""
    if row.pool.is_paused and reason:
        return row
    pool = replace(row.pool, is_paused=True)
    return replace(row, pool=pool, pause_reason=reason, is_refused=is_refused)


def _drop_pool(db: sqlite3.Connection, _index: int, command: DropPool) -> None:
    row = _find_pool(db, command.name)
    if row is not None and (not row.removed_at_us or _live(db, command.name)):
        raise Reject(ConflictError(f"pool {command.name} is in use"))
    db.execute("DELETE FROM cloud_pools WHERE name = ?", (command.name,))


def _launch(db: sqlite3.Connection, launch_id: str) -> LaunchRow:
    query = "SELECT record FROM cloud_launches WHERE id = ? AND gone_at_us = 0"
    if (found := db.execute(query, (launch_id,)).fetchone()) is None:
        raise Reject(ConflictError(f"launch {launch_id} is gone"))
    return decode_launch(found[0])


def _save_launch(db: sqlite3.Connection, row: LaunchRow, at_us: int) -> LaunchRow:
    db.execute(
        "INSERT OR REPLACE INTO cloud_launches VALUES (?, ?, ?, ?)",
        (row.id, row.pool, at_us if row.phase == "gone" else 0, msgspec.json.encode(row).decode()),
    )
    return row


def _add_launch(db: sqlite3.Connection, _index: int, command: AddLaunch) -> LaunchRow:
    row, at_us = command.launch, command.at_us
    known = db.execute("SELECT record FROM cloud_launches WHERE id = ?", (row.id,)).fetchone()
    if known is not None:
        return decode_launch(known[0])
    found, price = _pool(db, row.pool), row.request.offer.price
    pool, span_us = found.pool, (at_us, row.paid_until_us)
    if found.removed_at_us or (pool.is_paused and row.purpose == "work"):
        raise Reject(ConflictError(f"pool {pool.name} is paused or being removed"))
    if _live(db, pool.name) >= pool.max:
        text = f"pool {pool.name} has its maximum of {pool.max} instances"
        raise Reject(QuotaExceededError(text, hint=f"hostctl cloud set {pool.name} --max N"))
    payers = (Payer(row.user, 1.0, row.paid_until_us),) if row.user else ()
    users = ("", *(each.user for each in payers))
    for user in users:
        if affordable_until_us(db, pool, user, price, span_us) < row.paid_until_us:
            whose = f"{user}'s budget in" if user else "the budget of"
            text = f"{whose} pool {pool.name} does not allow another instance"
            raise Reject(QuotaExceededError(text, hint="hostctl cloud costs shows what is left"))
    for user in users:
        book(db, pool.name, user, price, span_us)
    old_us, old_day = at_us - LAUNCHES_KEPT_US, at_us // DAY_US - SPENDING_KEPT_DAYS
    db.execute("DELETE FROM cloud_launches WHERE gone_at_us > 0 AND gone_at_us < ?", (old_us,))
    db.execute("DELETE FROM cloud_spending WHERE day < ?", (old_day,))
    phases = (Moment(name=row.phase, at_us=at_us),)
    return _save_launch(db, replace(row, payers=payers, phases=phases), at_us)


def _change_launch(db: sqlite3.Connection, _index: int, command: ChangeLaunch) -> LaunchRow:
    before, at_us = _launch(db, command.id), command.at_us
    row = msgspec.convert(msgspec.to_builtins(before) | command.fields, LaunchRow)
    if before.phase != command.phase or not row.has_reached(before.phase):
        raise Reject(ConflictError(f"launch {row.id} is {before.phase} by now"))
    if row.phase == before.phase:
        return _save_launch(db, row, at_us)
    row = replace(row, phases=(*row.phases, Moment(name=row.phase, at_us=at_us)))
    pool = _pool(db, row.pool)
    if row.has_reached("ready"):
        row = replace(row, sealed="")
    if row.phase == "ready":
        took_s = (at_us - row.created_at_us) / 1e6
        _save_pool(db, replace(pool, failures=0, boot_s=(took_s + (pool.boot_s or took_s)) / 2))
    elif row.has_failed and not before.has_failed:
        pool = replace(pool, failures=pool.failures + 1)
        reason = f"{pool.failures} bootstraps failed in a row; the last: {row.reason}"
        _save_pool(db, _paused(pool, reason) if pool.failures >= FAILURES_MAX else pool)
    if row.phase == "gone":
        until_us = min(at_us, row.paid_until_us) if row.open_calls else row.created_at_us
        row = _paid(db, row, PayLaunch(at_us=until_us, id=row.id, until_us=until_us, parts={}))
    return _save_launch(db, row, at_us)


def _pay_launch(db: sqlite3.Connection, _index: int, command: PayLaunch) -> LaunchRow:
    return _save_launch(db, _paid(db, _launch(db, command.id), command), command.at_us)


def _paid(db: sqlite3.Connection, row: LaunchRow, command: PayLaunch) -> LaunchRow:
    pool, price = _pool(db, row.pool).pool, row.request.offer.price
    at_us, until_us = command.at_us, command.until_us
    if not command.is_owed:
        until_us = affordable_until_us(db, pool, "", price, (row.paid_until_us, until_us))
    book(db, pool.name, "", price, (row.paid_until_us, until_us))
    for each in row.payers:
        book(db, pool.name, each.user, price * each.part, (max(each.until_us, at_us), at_us))
    payers = []
    for user, part in sorted(command.parts.items()):
        own_us = affordable_until_us(db, pool, user, price * part, (at_us, max(until_us, at_us)))
        book(db, pool.name, user, price * part, (at_us, own_us))
        payers.append(Payer(user, part, own_us))
    return replace(row, paid_until_us=until_us, payers=tuple(payers))


def _pay_traffic(db: sqlite3.Connection, _index: int, command: PayTraffic) -> LaunchRow:
    row = _launch(db, command.id)
    if command.sent_bytes <= row.sent_to_lab_bytes:
        return row
    dollars = (command.sent_bytes - row.sent_to_lab_bytes) * command.price / GB
    for user, part in (("", 1.0), *sorted(command.parts.items())):
        book_once(db, row.pool, user, dollars * part, command.at_us)
    dollars += row.traffic_dollars or 0
    row = replace(row, sent_to_lab_bytes=command.sent_bytes, traffic_dollars=dollars)
    return _save_launch(db, row, command.at_us)


TRAFFIC_DOMAIN = Domain(tables="", commands={PayTraffic: _pay_traffic})
DOMAIN = Domain(
    tables=TABLES,
    commands={
        PutPool: _put_pool,
        ChangePool: _change_pool,
        DropPool: _drop_pool,
        AddLaunch: _add_launch,
        ChangeLaunch: _change_launch,
        PayLaunch: _pay_launch,
    },
)
