"""Queries whose steps in SQLite's virtual machine must not grow with the rows."""

from __future__ import annotations

import asyncio
import sqlite3

import pytest

from hostd.store import History
from hostd.store.dicts import Dicts
from tests.support.counted_reads import Counting, state

SIZES = (200, 10_000)


def test_length_of_a_dict_follows_every_change_at_a_fixed_cost():
    steps = []
    for size in SIZES:
        reader = Counting(db := state())
        db.execute("INSERT INTO objects VALUES ('di-1', 'dict', '', '', '', 0, 0, 'di-1')")
        put = "INSERT INTO dict_entries VALUES (NULL, ?, ?, x'', NULL)"
        db.executemany(put, (("di-1", b"%d" % n) for n in range(size)))
        db.executemany(put, [("di-1", b"old"), ("di-1", b"new"), ("di-2", b"other")])
        db.execute("DELETE FROM dict_entries WHERE key IN (x'30', x'31')")
        assert asyncio.run(Dicts(reader).length("di-1")) == size
        steps.append(reader.steps)
        assert asyncio.run(Dicts(reader).length("di-3")) == 0
    assert steps[0] == steps[1]


@pytest.mark.parametrize("app_id", [None, "ap-1"])
@pytest.mark.parametrize(("state", "count"), [("failed", 3), ("succeeded", 20), ("cancelled", 0)])
def test_calls_of_a_state_are_found_at_a_fixed_cost(tmp_path, monkeypatch, app_id, state, count):
    steps = []
    for size in (200, 2_000):
        history = History(path := tmp_path / f"{size}.db")
        history.close()
        reader = Counting(db := sqlite3.connect(path, check_same_thread=False))
        rows = (
            (f"fc-{n}", n, b'{"state":"%s"}' % (b"failed" if n < 3 else b"succeeded"))
            for n in range(size)
        )
        db.executemany("INSERT INTO calls VALUES (?, ?, 'ap-1', ?, NULL)", rows)
        monkeypatch.setattr(history, "_select", lambda _, *query, run=reader.run: run(*query))
        assert len(asyncio.run(history.calls(limit=20, state=state, app_id=app_id))) == count
        steps.append(reader.steps)
        db.close()
    assert steps[0] == steps[1]
