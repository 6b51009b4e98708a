"""Attempts in the state: what a new leader reads, what is shown, and what expires."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import pytest
from msgspec.structs import replace

from hostd.clock import SystemClock
from hostd.store import Store
from hostd.store.calls import ChangeCalls, ExpireCalls, NewCall, NewInputs, Payload, Result
from hostd.store.work.attempts import AttemptRow, EndAttempts, RecordAttempts


@pytest.fixture
async def state(tmp_path) -> AsyncIterator[Store]:
    """With the durable call fc-1, whose first of two inputs has its result."""
    store = await Store.open(tmp_path / "state.db", clock=SystemClock())
    names: Any = ("fc-1", "ap-1", "fu-1", "train", "map")
    change = ChangeCalls(
        at_us=1,
        calls=(NewCall(*names),),
        inputs=(NewInputs(names[0], 0, (Payload(b"a"), Payload(b"b")), last=True),),
        results=(Result(names[0], 0, "raised", (1,), Payload(b"x")),),
    )
    await store.propose(change)
    yield store
    await store.close()


def attempt(work: str, position: int, token: int, outcome: Any = "running") -> AttemptRow:
    places: Any = ("ho-1", "ct-1")
    row = AttemptRow(work, position, token, places[0], places[1], 1, 2, is_exclusive=True)
    return row if outcome == "running" else replace(row, ended_at_us=3, outcome=outcome)


async def test_a_leader_reads_the_attempts_of_unfinished_inputs_and_these_do_not_expire(state):
    answered, retried = attempt("fc-1", 0, 9, "failed"), attempt("fc-1", 1, 8, "failed")
    of_client = attempt("fc-2", 0, 7, "lost"), attempt("fc-2", 0, 6)
    over = attempt("fc-3", 0, 5, "lost")
    await state.propose(RecordAttempts(at_us=1, attempts=(answered, retried, *of_client, over)))
    assert await state.attempts.of_unfinished() == [retried, *of_client]
    await state.propose(ExpireCalls(at_us=9, results_before_us=9, calls_before_us=0))
    assert await state.attempts.of_unfinished() == [retried, of_client[1]]
    assert await state.attempts.of_work("fc-3", positions_max=1) == []


async def test_a_host_ends_only_its_open_attempts(state):
    rows = attempt("fc-1", 0, 1, "succeeded"), attempt("fc-1", 1, 2)
    other = replace(attempt("fc-2", 0, 3), host_id="ho-2")
    await state.propose(RecordAttempts(at_us=1, attempts=(*rows, other)))
    await state.propose(EndAttempts(at_us=5, host_id=rows[0].host_id, outcome="lost", reason="off"))
    assert await state.attempts.open() == [other]
    found = await state.attempts.of_inputs([("fc-1", 0), ("fc-1", 1)])
    assert found == [rows[0], replace(rows[1], ended_at_us=5, outcome="lost", reason="off")]


async def test_of_a_large_map_the_first_inputs_and_those_with_trouble_are_shown(state):
    rows = [attempt("fc-2", number, number + 1, "succeeded") for number in range(100)]
    await state.propose(RecordAttempts(at_us=1, attempts=(attempt("fc-2", 70, 999, "lost"), *rows)))
    found = await state.attempts.of_work("fc-2", positions_max=2)
    assert [row.position for row in found] == [70, 0, 1, 70]
