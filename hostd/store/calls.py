"""Durable calls: what was asked for, and the results that wait to be fetched.

A call that is here runs to its end whatever happens to the daemon or the client. One command has
what gathered while the one before was written: new calls, inputs, results, endings of many calls.

Arguments and results are opaque bytes: in the row up to ``INLINE_BYTES_MAX``, else a blob whose
digest the row has.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Literal

import msgspec

from hostd.errors import NotFoundError
from hostd.ids import AppId, CallId, Digest, FunctionId
from hostd.store.access.owners import OWNER, set_owner, share_names
from hostd.store.callbacks import Callback, add_callback
from hostd.store.change import Change, Domain
from hostd.store.engine.deferred_deletions import defer, deferring, is_deferred
from hostd.store.reading import Reader
from hostd.store.work.attempts import record_call_versions
from hostd.store.work.call_retries import keep_arguments

INLINE_BYTES_MAX = 256 * 1024
"""Larger arguments and results are blobs: every voter writes what is in a command."""
READ_BYTES_MAX = 32 * 2**20
"""One read of results ends when those in the rows themselves take so much."""

TABLES = f"""
CREATE TABLE calls (
    number         INTEGER PRIMARY KEY,  -- order in which they came
    id             TEXT NOT NULL UNIQUE, -- fc-…, made by the client
    app_id         TEXT NOT NULL,        -- of the function
    function_id    TEXT NOT NULL,        -- fu-…, the same for all versions of a deployed app
    function       TEXT NOT NULL,        -- its name, for lists
    kind           TEXT NOT NULL,        -- unary: one input; map: many
    key            TEXT UNIQUE,          -- function_id/idempotency key; NULL: none was given
    parent         TEXT,                 -- the call whose code spawned it; NULL: a client did
    created_at_us  INTEGER NOT NULL,
    inputs         INTEGER NOT NULL,     -- how many it has so far
    is_last        INTEGER NOT NULL,     -- 1: no more will come
    answered       INTEGER NOT NULL,     -- how many have a result
    failed         INTEGER NOT NULL,     -- how many of these are failures
    ended_at_us    INTEGER NOT NULL,     -- 0: it is open
    problem        TEXT,                 -- JSON; why it ended before its inputs were answered
    is_expired     INTEGER NOT NULL,     -- 1: the results were deleted, only this row is left
    version        INTEGER NOT NULL DEFAULT 0  -- of the app, on which its run has begun; 0: none
) STRICT;
CREATE INDEX calls_open ON calls (function_id, number) WHERE ended_at_us = 0;
CREATE INDEX calls_ended ON calls (ended_at_us) WHERE ended_at_us > 0;
CREATE INDEX calls_by_parent ON calls (parent) WHERE parent IS NOT NULL;
CREATE INDEX calls_begun ON calls (app_id, version) WHERE ended_at_us = 0 AND version > 0;
CREATE INDEX calls_with_results ON calls (ended_at_us) WHERE ended_at_us > 0 AND NOT is_expired;
CREATE TRIGGER inputs_go_with_results AFTER UPDATE OF is_expired ON calls
WHEN new.is_expired BEGIN
    {deferring("call", "new.id")};
END;

CREATE TABLE call_inputs (
    call_id   TEXT NOT NULL,             -- calls.id
    position  INTEGER NOT NULL,          -- from 0
    payload   BLOB,                      -- pickled arguments; NULL: a blob, or answered
    blob      TEXT,                      -- blake3:…, the blob with the arguments or with the result
    status    TEXT,                      -- model.OutputStatus; NULL: not answered yet
    sizes     TEXT,                      -- JSON; lengths of the result's fields
    result    BLOB,                      -- the fields, joined; NULL: a blob, or not answered
    PRIMARY KEY (call_id, position)
) STRICT;
"""

# --- commands -------------------------------------------------------------------------------------


class Payload(msgspec.Struct, frozen=True, array_like=True):
    """Opaque bytes, or the blob that has them."""

    data: bytes = b""
    blob: Digest | None = None


class NewCall(msgspec.Struct, frozen=True, array_like=True):
    """A call begins. One with the id or the key of another is that other one."""

    id: CallId
    app_id: AppId
    function_id: FunctionId
    function: str
    kind: Literal["unary", "map"] = "unary"
    key: str | None = None
    parent: str | None = None
    callback: Callback | None = None
    owner: str = ""
    version: int = 0
    """That of the run which spawns it in the same app."""


class NewInputs(msgspec.Struct, frozen=True, array_like=True):
    """Inputs of an open call; those that are there already are not written again."""

    call: CallId
    first: int
    payloads: tuple[Payload, ...]
    last: bool = False


class Result(msgspec.Struct, frozen=True, array_like=True):
    """The answer to one input. The first one counts."""

    call: CallId
    position: int
    status: str
    sizes: tuple[int, ...]
    fields: Payload


class Ending(msgspec.Struct, frozen=True, array_like=True):
    """A call ends before all its inputs are answered."""

    call: CallId
    problem: dict[str, Any]


class ChangeCalls(Change, frozen=True, kw_only=True):
    """Everything that gathered, in this order. Tells the proposer which new calls were others."""

    calls: tuple[NewCall, ...] = ()
    inputs: tuple[NewInputs, ...] = ()
    results: tuple[Result, ...] = ()
    endings: tuple[Ending, ...] = ()
    versions: tuple[tuple[CallId, int], ...] = ()
    """Calls that have begun, each with the version of its app."""


class ExpireCalls(Change, frozen=True, kw_only=True):
    """Delete the results of calls that ended before one time, and all of those before another."""

    results_before_us: int
    calls_before_us: int
    attempts_before_us: int = 0
    """The records of attempts that ended before this time go in any case."""


# --- what they do ---------------------------------------------------------------------------------


def _change_calls(
    db: sqlite3.Connection, _index: int, command: ChangeCalls
) -> dict[CallId, CallId]:
    """Return the new calls that were there already: the ids given to the ids found."""
    same: dict[CallId, CallId] = {}
    inputs: dict[CallId, list[NewInputs]] = {}
    for each in command.inputs:
        inputs.setdefault(each.call, []).append(each)
    rows: list[_InputRow] = []
    for call in command.calls:
        found = _open_call(db, call, inputs.get(call.id, []), command.at_us, rows)
        if found is not None:
            same[call.id] = found
            if found != call.id:
                inputs.pop(call.id, None)
    for parts in inputs.values():
        for part in parts:
            _add_inputs(db, part, rows)
    db.executemany(
        "INSERT INTO call_inputs (call_id, position, payload, blob) VALUES (?, ?, ?, ?)", rows
    )
    answered = {each.call: [0, 0] for each in command.inputs if each.last and not each.payloads}
    for result in command.results:
        if _answer(db, result):
            counts = answered.setdefault(result.call, [0, 0])
            counts[0] += 1
            counts[1] += result.status != "ok"
    # One update for all results of a call; the last one ends it.
    db.executemany(
        "UPDATE calls SET answered = answered + ?1, failed = failed + ?2, ended_at_us = CASE"
        " WHEN ended_at_us = 0 AND is_last AND answered + ?1 = inputs THEN ?3 ELSE ended_at_us END"
        " WHERE id = ?4",
        [(*counts, command.at_us, call_id) for call_id, counts in answered.items()],
    )
    record_call_versions(db, command.versions)
    for ending in command.endings:
        _end_call(db, ending, command.at_us)
    return same


_InputRow = tuple[CallId, int, bytes | None, Digest | None]


def _stored_key(db: sqlite3.Connection, call: NewCall) -> str | None:
    """Return a call's idempotency key. It never leads to the call of another person."""
    if call.key is None:
        return None
    key = f"{call.function_id}/{call.key}"
    own_key = f"{call.owner} {key}"
    query = f"SELECT key, {OWNER} FROM calls WHERE key IN (?, ?)"  # noqa: S608
    holders = dict(db.execute(query, (key, own_key)).fetchall())
    is_taken = key in holders and not share_names(db, call.owner, holders[key])
    return own_key if is_taken or own_key in holders else key


def _open_call(
    db: sqlite3.Connection,
    call: NewCall,
    inputs: list[NewInputs],
    at_us: int,
    rows: list[_InputRow],
) -> CallId | None:
    """Write a new call with the first part of its inputs, or return the earlier one that it is."""
    first = inputs[0] if inputs and inputs[0].first == 0 else None
    key = _stored_key(db, call)
    written = db.execute(
        "INSERT INTO calls (id, app_id, function_id, function, kind, key, parent, created_at_us,"
        " inputs, is_last, answered, failed, ended_at_us, is_expired, version)"
        " VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, 0, 0, 0, 0, ?) ON CONFLICT DO NOTHING",
        (
            call.id,
            call.app_id,
            call.function_id,
            call.function,
            call.kind,
            key,
            call.parent,
            at_us,
            len(first.payloads) if first else 0,
            int(first.last) if first else 0,
            call.version,
        ),
    )
    if written.rowcount == 0:
        found = db.execute("SELECT id FROM calls WHERE id = ? OR key = ?", (call.id, key))
        return CallId(found.fetchone()[0])
    set_owner(db, call.id, call.owner)
    if call.callback is not None:
        add_callback(db, call.id, call.callback)
    if first:
        rows += _input_rows(first, 0)
        del inputs[0]
    return None


def _input_rows(inputs: NewInputs, first: int) -> list[_InputRow]:
    """Rows of the inputs from this position on."""
    return [
        (inputs.call, position, None if each.blob else each.data, each.blob)
        for position, each in enumerate(inputs.payloads[first - inputs.first :], first)
    ]


def _add_inputs(db: sqlite3.Connection, inputs: NewInputs, rows: list[_InputRow]) -> None:
    """Count further inputs of a call and add their rows."""
    found = db.execute(
        "SELECT inputs FROM calls WHERE id = ? AND ended_at_us = 0 AND NOT is_last", (inputs.call,)
    ).fetchone()
    if found is None or found[0] < inputs.first:
        return  # It ended meanwhile, or this is a repetition.
    new = _input_rows(inputs, found[0])
    db.execute(
        "UPDATE calls SET inputs = inputs + ?, is_last = ? WHERE id = ?",
        (len(new), int(inputs.last), inputs.call),
    )
    rows += new


def _answer(db: sqlite3.Connection, result: Result) -> bool:
    """Whether this is the first result of the input, and its call is open."""
    if result.status != "ok":
        keep_arguments(db, result.call, result.position)
    changed = db.execute(
        "UPDATE call_inputs SET payload = NULL, blob = ?, status = ?, sizes = ?, result = ?"
        " WHERE call_id = ? AND position = ? AND status IS NULL"
        " AND (SELECT ended_at_us FROM calls WHERE id = call_id) = 0",
        (
            result.fields.blob,
            result.status,
            msgspec.json.encode(result.sizes).decode(),
            None if result.fields.blob else result.fields.data,
            result.call,
            result.position,
        ),
    )
    return changed.rowcount == 1


def _end_call(db: sqlite3.Connection, ending: Ending, at_us: int) -> None:
    db.execute(
        "UPDATE calls SET ended_at_us = ?, problem = ? WHERE id = ? AND ended_at_us = 0",
        (at_us, msgspec.json.encode(ending.problem).decode(), ending.call),
    )


def _expire_calls(db: sqlite3.Connection, _index: int, command: ExpireCalls) -> None:
    # The last of these is done first, and a call's inputs go only with its results.
    defer(db, "old calls", min(command.calls_before_us, command.results_before_us))
    defer(db, "old attempts", max(command.results_before_us, command.attempts_before_us))
    defer(db, "old results", command.results_before_us)


DOMAIN = Domain(tables=TABLES, commands={ChangeCalls: _change_calls, ExpireCalls: _expire_calls})

# --- queries --------------------------------------------------------------------------------------

_CALLS = f"""
SELECT number, id, app_id, function_id, function, kind, parent, created_at_us, inputs, answered,
       failed, ended_at_us, is_last, is_expired, problem, {OWNER}, version
FROM calls
"""  # noqa: S608 - a constant


@dataclass(frozen=True, slots=True)
class CallRow:
    """A durable call; fields as the columns of the table."""

    number: int
    id: CallId
    app_id: AppId
    function_id: FunctionId
    function: str
    kind: Literal["unary", "map"]
    parent: str | None
    created_at_us: int
    inputs: int
    answered: int
    failed: int
    ended_at_us: int
    is_last: bool
    is_expired: bool
    problem: dict[str, Any] | None
    owner: str
    version: int = 0


@dataclass(frozen=True, slots=True)
class ResultRow:
    """The answer to one input."""

    position: int
    status: str
    sizes: tuple[int, ...]
    fields: Payload


def _call_row(row: Sequence[Any]) -> CallRow:
    problem = None if row[14] is None else msgspec.json.decode(row[14])
    values: list[Any] = [*row[:12], bool(row[12]), bool(row[13]), problem, *row[15:]]
    return CallRow(*values)


class Calls:
    """What the state knows about durable calls."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def find(self, call_id: str) -> CallRow:
        """A call by its whole id.

        Raises:
            NotFoundError: it was not spawned here, or ended long ago.
        """
        found = await self._reader.rows(_CALLS + "WHERE id = ?", (call_id,))
        if not found:
            raise NotFoundError(
                f"call {call_id} is no spawned call that is known here",
                hint="results of remote() and map() go to their caller alone, and Job.from_id"
                " finds a job",
            )
        return _call_row(found[0])

    async def open(self, function_id: str, *, after: int, limit: int) -> list[CallRow]:
        """Calls of a function that have not ended, in the order they came, from a number on."""
        return [
            _call_row(row)
            for row in await self._reader.rows(
                _CALLS + "WHERE ended_at_us = 0 AND function_id = ? AND number > ?"
                " ORDER BY number LIMIT ?",
                (function_id, after, limit),
            )
        ]

    async def functions_waiting(self) -> list[tuple[FunctionId, AppId]]:
        """Functions that have open calls, and their apps; the oldest call's comes first."""
        rows = await self._reader.rows(
            "SELECT function_id, app_id FROM calls WHERE ended_at_us = 0"
            " GROUP BY function_id, app_id ORDER BY min(number)"
        )
        return [(FunctionId(row[0]), AppId(row[1])) for row in rows]

    async def count_results_before(self, at_us: int) -> int:
        """Return how many calls have results or files that are older than a time."""
        rows = await self._reader.rows(
            "SELECT count(*) FROM ("
            " SELECT id FROM calls WHERE ended_at_us > 0 AND ended_at_us < ?1 AND NOT is_expired"
            " UNION SELECT call_id FROM artifacts WHERE at_us < ?1 AND blob != '')",
            (at_us,),
        )
        return int(rows[0][0])

    async def open_of_app(self, app_id: str) -> int:
        """How many calls of an app have not ended."""
        rows = await self._reader.rows(
            "SELECT count(*) FROM calls WHERE ended_at_us = 0 AND app_id = ?", (app_id,)
        )
        return int(rows[0][0])

    async def children(self, call_ids: Sequence[str], *, limit: int) -> list[CallRow]:
        """Calls that the code of these spawned."""
        where = "WHERE parent IN (SELECT value FROM json_each(?)) ORDER BY number LIMIT ?"
        rows = await self._reader.rows(_CALLS + where, (_json(call_ids), limit))
        return [_call_row(row) for row in rows]

    async def has_open(self, call_ids: Sequence[str]) -> bool:
        """Return whether any of these calls, or any that their code has spawned, has not ended."""
        rows = await self._reader.rows(
            "SELECT 1 FROM json_each(?) WHERE"
            " EXISTS (SELECT 1 FROM calls WHERE calls.id = value AND +ended_at_us = 0) OR"
            " EXISTS (SELECT 1 FROM calls WHERE calls.parent = value AND +ended_at_us = 0) LIMIT 1",
            (_json(call_ids),),
        )
        return bool(rows)

    async def unanswered(
        self, call_id: str, *, first: int, limit: int
    ) -> list[tuple[int, Payload]]:
        """Inputs without a result from a position on."""
        rows = await self._reader.rows(
            "SELECT position, payload, blob FROM call_inputs"
            " WHERE call_id = ? AND position >= ? AND status IS NULL ORDER BY position LIMIT ?",
            (call_id, first, limit),
        )
        return [(row[0], Payload(row[1] or b"", row[2])) for row in rows]

    async def runs(
        self, call_id: str
    ) -> list[tuple[Literal["queued", "succeeded", "failed"], int]]:
        """Return the states of a call's inputs in order, each with how many in a row have it."""
        rows = await self._reader.rows(
            "SELECT state, count(*) FROM ("  # noqa: S608
            " SELECT state, position,"
            " position - row_number() OVER (PARTITION BY state ORDER BY position) AS run FROM ("
            "  SELECT position, CASE WHEN status IS NULL THEN 'queued'"
            "  WHEN status = 'ok' THEN 'succeeded' ELSE 'failed' END AS state"
            f"  FROM call_inputs WHERE call_id = ?1 AND NOT {is_deferred('call', '?1')})"
            ") GROUP BY state, run ORDER BY min(position)",
            (call_id,),
        )
        return [(row[0], row[1]) for row in rows]

    async def find_all(self, call_ids: Sequence[str]) -> list[CallRow]:
        """Calls by their whole ids, in this order; see ``find``."""
        found = await self.known(call_ids)
        return [found.get(each) or await self.find(each) for each in call_ids]

    async def known(self, call_ids: Sequence[str]) -> dict[str, CallRow]:
        """Those of these calls that are not forgotten, by their whole ids."""
        rows = await self._reader.rows(
            _CALLS + "WHERE id IN (SELECT value FROM json_each(?))",  # noqa: S608 - a constant
            (_json(call_ids),),
        )
        return {row[1]: _call_row(row) for row in rows}

    async def results(
        self, wanted: Sequence[tuple[str, int, int]], *, limit: int
    ) -> list[tuple[int, ResultRow]]:
        """Results that are there, in order.

        Args:
            wanted: call, first input, and the one after the last.
            limit: of all results together; see also ``READ_BYTES_MAX``.

        Returns:
            Each with the place of its call in ``wanted``.
        """
        rows = await self._reader.rows(
            "SELECT place, position, status, sizes, result, blob FROM ("  # noqa: S608
            " SELECT place, id, sum(size) OVER (ORDER BY place, at) - size AS bytes_before FROM ("
            " SELECT want.key AS place, position AS at, call_inputs.rowid AS id,"
            " coalesce(length(result), 0) AS size"
            # This order of loops: one look into the index for each call that is wanted.
            " FROM json_each(?) AS want CROSS JOIN call_inputs"
            " WHERE call_id = json_extract(want.value, '$[0]')"
            " AND position >= json_extract(want.value, '$[1]')"
            " AND position < json_extract(want.value, '$[2]')"
            f" AND NOT {is_deferred('call', "json_extract(want.value, '$[0]')")}"
            " AND status IS NOT NULL ORDER BY want.key, position LIMIT ?)"
            ") AS found CROSS JOIN call_inputs ON call_inputs.rowid = found.id"
            " WHERE bytes_before < ? ORDER BY place, position",
            (_json(wanted), limit, READ_BYTES_MAX),
        )
        return [
            (
                row[0],
                ResultRow(
                    row[1],
                    row[2],
                    msgspec.json.decode(row[3], type=tuple[int, ...]),
                    Payload(row[4] or b"", row[5]),
                ),
            )
            for row in rows
        ]


def _json(value: object) -> str:
    return msgspec.json.encode(value).decode()
