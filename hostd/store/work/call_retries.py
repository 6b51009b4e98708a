"""Runs the failed and cancelled inputs of a durable call again, under the same id.

A result takes the place of its input's arguments, so the arguments of failed inputs are kept here.
The command that writes results is older than this table, and writes here only once the state has
the table's schema.
"""

from __future__ import annotations

import sqlite3

import msgspec

from hostd.errors import CancelledError, ConflictError, to_problem
from hostd.ids import AppId, CallId, FunctionId
from hostd.store.change import Change, Domain, Reject
from hostd.store.engine.deferred_deletions import STEP_WEIGHT

TABLES = """
CREATE TABLE failed_inputs (
    call_id   TEXT NOT NULL,  -- calls.id
    position  INTEGER NOT NULL,
    payload   BLOB,           -- pickled arguments; NULL: a blob
    blob      TEXT,           -- blake3:…
    PRIMARY KEY (call_id, position)
) STRICT;
"""


class RetryCall(Change, frozen=True, kw_only=True):
    """Open a call again that has ended. Rejected when the arguments of a failed input are gone.

    One command restores a bounded number of inputs. Its proposer learns whether it must send it
    again. Until the last one, the call stays ended, as a cancelled call with unanswered inputs.
    """

    call: CallId
    ended_at_us: int
    """The end that the proposer has seen. After another one, the command is a repetition."""
    app_id: AppId
    function_id: FunctionId
    """Where it runs now. A detached app that has ended comes back under new ids."""
    is_continued: bool = False
    """An earlier command has checked the arguments."""


def keep_arguments(db: sqlite3.Connection, call_id: CallId, position: int) -> None:
    """Keep the arguments of an input whose first result, a failure, is about to be written."""
    db.execute(
        "INSERT OR REPLACE INTO failed_inputs"
        " SELECT call_id, position, payload, blob FROM call_inputs"
        " WHERE call_id = ? AND position = ? AND status IS NULL"
        " AND (SELECT ended_at_us FROM calls WHERE id = call_id) = 0",
        (call_id, position),
    )


def _retry(db: sqlite3.Connection, _index: int, command: RetryCall) -> bool:
    found = db.execute(
        "SELECT failed FROM calls"
        " WHERE id = ? AND ended_at_us = ? AND NOT is_expired AND answered - failed < inputs",
        (command.call, command.ended_at_us),
    ).fetchone()
    if found is None:
        return False
    kept = "SELECT count(*) FROM failed_inputs WHERE call_id = ?"
    if not command.is_continued and found != db.execute(kept, (command.call,)).fetchone():
        raise Reject(
            ConflictError(
                f"the arguments of some failed inputs of {command.call} were not kept",
                hint=f"spawn them again; hostctl calls inputs {command.call} lists them",
            )
        )
    if (restored := _restore_arguments(db, command.call)) < found[0]:
        problem = to_problem(CancelledError(f"the retry of call {command.call} has not begun"))
        db.execute(
            "UPDATE calls SET answered = answered - ?1, failed = failed - ?1,"
            " problem = coalesce(problem, ?2) WHERE id = ?3",
            (restored, msgspec.json.encode(problem).decode(), command.call),
        )
        return restored > 0
    db.execute(
        "UPDATE calls SET answered = answered - failed, failed = 0, is_last = 1, ended_at_us = 0,"
        " problem = NULL, version = 0, app_id = ?, function_id = ? WHERE id = ?",
        (command.app_id, command.function_id, command.call),
    )
    # The webhook is told of the next end as well.
    db.execute(
        "UPDATE callbacks SET attempts = 0, due_at_us = 0, failure = '' WHERE call_id = ?",
        (command.call,),
    )
    return False


def _restore_arguments(db: sqlite3.Connection, call_id: CallId) -> int:
    """Put the arguments of the first failed inputs back, and return their number."""
    first = (
        "FROM failed_inputs WHERE rowid IN"
        " (SELECT rowid FROM failed_inputs WHERE call_id = ? ORDER BY position LIMIT ?)"
    )
    db.execute(
        "INSERT OR REPLACE INTO call_inputs (call_id, position, payload, blob)"
        f" SELECT call_id, position, payload, blob {first} ORDER BY position",
        (call_id, STEP_WEIGHT),
    )
    return db.execute(f"DELETE {first}", (call_id, STEP_WEIGHT)).rowcount


DOMAIN = Domain(tables=TABLES, commands={RetryCall: _retry})
