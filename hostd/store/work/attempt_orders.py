"""The orders of lasting work that has a single attempt, such as a sandbox or a shell.

Such work has no row in ``jobs``. Its attempt is a row of ``job_attempts`` whose ``job_id`` is its
own id, so hosts read it, report on it and save its log exactly as they do for a job. The *order*
tells the host what to run. Nothing follows from the attempt's end, so the end settles it.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Collection

import msgspec

from hostd.model.jobs import StopCause
from hostd.store import sandboxes
from hostd.store.change import Change, Domain
from hostd.store.cloud.guests import Grant
from hostd.store.engine.deferred_deletions import expire
from hostd.store.files.volume_writers import list_attempts
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE attempt_orders (
    container_id  TEXT PRIMARY KEY,   -- job_attempts.container_id
    needs         TEXT NOT NULL,      -- JSON of Grant: its resources, images, secrets and mounts
    content       BLOB NOT NULL       -- the rest, sealed because of its variables; empty: it ended
) STRICT;
CREATE INDEX single_attempts_by_end ON job_attempts (ended_at_us) WHERE job_id = container_id;
CREATE TRIGGER single_attempt_ends AFTER UPDATE OF ended_at_us ON job_attempts
WHEN new.job_id = new.container_id BEGIN
    UPDATE job_attempts SET is_settled = 1 WHERE container_id = new.container_id;
    UPDATE attempt_orders SET content = x'' WHERE container_id = new.container_id;
    UPDATE sandboxes SET ended_at_us = new.ended_at_us, reason = new.reason,
        returncode = coalesce(new.exit_status, 137)
        WHERE id = new.container_id AND ended_at_us IS NULL;
END;
CREATE TRIGGER order_goes_with_attempt AFTER DELETE ON job_attempts BEGIN
    DELETE FROM attempt_orders WHERE container_id = old.container_id;
END;
"""


class Order(msgspec.Struct, frozen=True):
    """What a host needs to start a single attempt."""

    needs: Grant
    content: bytes
    """Only the attempt's kind knows its format."""


class PlaceAttempt(Change, frozen=True, kw_only=True):
    """Let a host run a single attempt. The command is rejected if a sandbox's name is taken."""

    order: Order
    """Its content is sealed."""
    sandbox: sandboxes.RecordSandbox | None = None


class StopAttempt(Change, frozen=True, kw_only=True):
    """Tell the host of a single attempt to end it. The first cause counts."""

    id: str
    cause: StopCause
    reason: str


class NoteIsolation(Change, frozen=True, kw_only=True):
    """Record that a sandbox runs with gVisor, which only its host can decide for ``auto``."""

    id: str


def _place(db: sqlite3.Connection, index: int, command: PlaceAttempt) -> None:
    needs, held = command.order.needs, command.order.needs.held
    if command.sandbox is not None:
        sandboxes.DOMAIN.commands[sandboxes.RecordSandbox](db, index, command.sandbox)
    expire(db, "old single attempts", command.at_us - sandboxes.KEPT_US)
    db.execute(
        "INSERT OR IGNORE INTO job_attempts"
        " (container_id, job_id, position, number, host_id, gpus, started_at_us, rank)"
        " VALUES (?1, ?1, 0, 1, ?2, ?3, ?4, 0)",
        (held.id, needs.host_id, _json(held.gpus), command.at_us),
    )
    db.execute(
        "INSERT OR IGNORE INTO attempt_orders VALUES (?, ?, ?)",
        (held.id, _json(needs), command.order.content),
    )
    list_attempts(db, [held.id])


def _stop(db: sqlite3.Connection, _index: int, command: StopAttempt) -> None:
    db.execute(
        "UPDATE job_attempts SET stop = ?2, stop_reason = ?3"
        " WHERE container_id = ?1 AND job_id = ?1 AND ended_at_us = 0 AND stop IS NULL",
        (command.id, command.cause, command.reason),
    )


def _note_isolation(db: sqlite3.Connection, _index: int, command: NoteIsolation) -> None:
    db.execute("UPDATE sandboxes SET isolation = 'gvisor' WHERE id = ?", (command.id,))


def _json(value: object) -> str:
    return msgspec.json.encode(value, order="deterministic").decode()


DOMAIN = Domain(
    tables=TABLES,
    commands={PlaceAttempt: _place, StopAttempt: _stop, NoteIsolation: _note_isolation},
)


class AttemptOrders:
    """Finds the orders of single attempts."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def among(self, container_ids: Collection[str]) -> dict[str, Order]:
        """Return the orders that these containers have, with their content still sealed."""
        if not container_ids:
            return {}
        rows = await self._reader.rows(
            "SELECT * FROM attempt_orders WHERE container_id IN (SELECT value FROM json_each(?))",
            (_json(list(container_ids)),),
        )
        return {row[0]: Order(msgspec.json.decode(row[1], type=Grant), row[2]) for row in rows}
