"""Turns the jobs of release 0.1.0, and of its clients, into ended jobs or plain calls.

Such a job is a detached app with one spawned call of ``hostd.sdk.job.run``. Releases 0.2.0 to
0.7.0 gave it a row in ``jobs``, which their leader kept in step with the call. Nothing does that
any more, so an ended call gets its final row here, and an open one goes on as a call without a row.
"""

from __future__ import annotations

import json
import pickletools
import re
import sqlite3
from contextlib import suppress
from typing import Any, Final, NamedTuple

_MODULE: Final = "hostd.sdk.job"
_OUTCOMES: Final = {
    "cancelled": "cancelled",
    "function_timed_out": "timed_out",
    "out_of_memory": "out_of_memory",
}
"""The code of a call's error, and the outcome of its job."""
_DELETE_OPEN_ROWS: Final = """
DELETE FROM jobs WHERE ended_at_us = 0 AND json_extract(terms, '$.function_id') != ''
AND NOT EXISTS (SELECT 1 FROM calls WHERE calls.id = jobs.id AND calls.ended_at_us > 0)
RETURNING id
"""
_ENDED_CALLS: Final = """
SELECT c.id, c.function_id, c.created_at_us, c.ended_at_us, c.failed, c.problem,
    coalesce((SELECT owner FROM owners WHERE subject = c.id), ''),
    coalesce(a.name, 'job'), coalesce(a.environment, 'main'), v.definition,
    i.payload, i.status, i.sizes, i.result
FROM calls c LEFT JOIN apps a ON a.id = c.app_id
LEFT JOIN app_versions v ON (v.app_id, v.version) = (a.id, a.version)
LEFT JOIN call_inputs i ON i.call_id = c.id AND i.position = 0
WHERE c.function = 'job' AND c.ended_at_us > 0
AND NOT EXISTS (SELECT 1 FROM jobs WHERE jobs.id = c.id AND jobs.ended_at_us > 0)
ORDER BY c.number
"""
_ADD_ROW: Final = """
INSERT INTO jobs (
    id, name, owner, environment, submitted_at_us, terms, program, layers, dependency, state,
    priority, is_held, is_released, is_cancelled, queued_at_us, started_at_us, ended_at_us, reason,
    counts
) SELECT ?1, ?2, ?3, ?4, ?5, ?6, ?7, '[]', '', 'queued', 0, 0, 1, 0, 0, 0, 0, '', '{}'
WHERE ?1 NOT IN (SELECT id FROM jobs)
"""
_END_ROW: Final = """
UPDATE jobs SET state = ?1, reason = ?2, outcome = ?3, exit_status = ?4, ended_at_us = ?5,
    counts = json_object(?1, 1)
WHERE id = ?6
"""
_END_TASK: Final = """
INSERT OR REPLACE INTO job_tasks
    (job_id, position, state, attempts, failures, losses, reason, outcome, exit_status)
VALUES (?5, 0, ?1, 1, 0, 0, ?2, ?3, ?4)
"""


class _Call(NamedTuple):
    """A row of ``_ENDED_CALLS``. Arguments and results that lie in blobs count as absent."""

    id: str
    function_id: str
    created_at_us: int
    ended_at_us: int
    failed: int
    problem: str | None
    owner: str
    name: str
    environment: str
    definition: bytes | None
    payload: bytes | None
    status: str | None
    sizes: str | None
    result: bytes | None


class _End(NamedTuple):
    state: str
    reason: str
    outcome: str
    exit_status: int | None = None


def migrate(db: sqlite3.Connection) -> None:
    """Leave no open row in ``jobs`` that stands for a call."""
    deleted = db.execute(_DELETE_OPEN_ROWS).fetchall()
    db.executemany("DELETE FROM job_tasks WHERE job_id = ?", deleted)
    for row in db.execute(_ENDED_CALLS).fetchall():
        call = _Call(*row)
        spec = _spec_of(call)
        if spec is not None:
            _add_row(db, call, spec)
        # A row that the leader has added is ended even if nothing tells any more what it ran.
        end = _end_of(call)
        if db.execute(_END_ROW, (*end, call.ended_at_us, call.id)).rowcount:
            db.execute(_END_TASK, (*end, call.id))


def _spec_of(call: _Call) -> dict[str, Any] | None:
    """Return the specification of the call's function, or None if the call is no job."""
    if call.definition is None:  # Its app is forgotten, and only its result can tell.
        return {} if _MODULE.encode() in (call.result or b"") else None
    specs: list[dict[str, Any]] = json.loads(call.definition)["functions"]
    return specs[0] if len(specs) == 1 and specs[0].get("module") == _MODULE else None


def _add_row(db: sqlite3.Connection, call: _Call, spec: dict[str, Any]) -> None:
    terms = {
        "cpu": spec.get("cpu"),
        "memory_mib": spec.get("memory_mib"),
        "gpu": spec.get("gpu", []),
        "hosts": spec.get("hosts", []),
        "labels": list(spec.get("labels", {}).items()),
        "image_id": spec.get("image_id", ""),
        "time_s": spec.get("timeout_s", 300.0),
        "retries": spec.get("retries", {}).get("max_retries", 0),
        "function_id": call.function_id,
    }
    *command, directory = _texts_in(call.payload or b"") or ["/root"]
    program = {"command": command, "directory": directory, "env": spec.get("env", {})}
    fixed = call.id, call.name, call.owner, call.environment, call.created_at_us
    db.execute(_ADD_ROW, (*fixed, _json(terms), _json(program)))


def _json(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


def _texts_in(arguments: bytes) -> list[str]:
    """Return the texts in a job's pickled arguments: its command, and then its directory.

    Only a call that was never answered still has them. The pickle is parsed, and never loaded.
    """
    texts: list[str] = []
    memo: list[object] = []
    last: object = None
    with suppress(ValueError, IndexError):
        for code, argument, _ in pickletools.genops(arguments):
            if code.name == "MEMOIZE":
                memo.append(last)
                continue
            last = argument
            if code.name.endswith("BINGET") and isinstance(argument, int):
                last = memo[argument]
            if isinstance(last, str):
                # Bytes that are not UTF-8 were lone surrogates, which no reader of JSON takes.
                texts.append(last.encode(errors="replace").decode())
    return texts


def _end_of(call: _Call) -> _End:
    """Return how a job has ended, which its call tells in an error's code and message."""
    if not call.failed and not call.problem:
        return _End("succeeded", "succeeded", "succeeded", 0)
    fields = _fields_of(call)
    problem = json.loads(call.problem or "{}")
    if fields and call.status == "failed":
        problem = json.loads(fields[0])
    text = problem.get("detail", "")
    if fields and call.status == "raised":
        text = fields[1].decode(errors="replace")
    if found := re.search(r"ended with exit status (\d+).*", text):
        return _End("failed", found[0], "failed", int(found[1]))
    outcome = _OUTCOMES.get(problem.get("code"), "failed")
    if outcome == "cancelled":
        cause = text.rpartition("cancelled: ")[2].removeprefix("cancelled ")
        return _End("cancelled", f"was cancelled {cause}", outcome)
    return _End("failed", f"failed: {text}" if text else "failed", outcome)


def _fields_of(call: _Call) -> list[bytes]:
    """Split a call's result into its fields."""
    if call.result is None or call.sizes is None:
        return []
    fields, start = [], 0
    for size in json.loads(call.sizes):
        fields.append(call.result[start : start + size])
        start += size
    return fields
