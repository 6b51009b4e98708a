"""A long query of the state delays nobody else, and still gets its answer."""

import asyncio
import sqlite3
import threading
from contextlib import closing, suppress

import pytest

from hostd.store.reading import Reader

COUNT_TO = (
    "WITH RECURSIVE n (value) AS (SELECT 1 UNION ALL SELECT value + 1 FROM n WHERE value < ?)"
    " SELECT count(*) FROM n"
)
FOR_HOURS = 10**12


@pytest.fixture
def path(tmp_path):
    with closing(sqlite3.connect(tmp_path / "state.db")) as db:
        db.execute("CREATE TABLE things (name)")
    return tmp_path / "state.db"


def with_reader(path, work):
    async def main():
        reader = await Reader.open(path)
        try:
            return await asyncio.wait_for(work(reader), 60)
        finally:
            await reader.close()

    return asyncio.run(main())


def test_short_queries_are_answered_beside_one_that_would_take_hours(path):
    async def work(reader):
        long = asyncio.create_task(reader.rows(COUNT_TO, (FOR_HOURS,)))
        await asyncio.sleep(0)
        answers = [await reader.rows(COUNT_TO, (3,)) for _ in range(100)]
        long.cancel()
        with suppress(asyncio.CancelledError):
            await long
        return answers

    assert with_reader(path, work) == [[(3,)]] * 100


def test_a_long_query_gets_its_whole_answer_and_leaves_no_thread(path):
    async def work(reader):
        before = set(threading.enumerate())
        answer = await reader.rows(COUNT_TO, (1_000_000,))
        while set(threading.enumerate()) - before:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        return answer

    assert with_reader(path, work) == [(1_000_000,)]


def test_the_error_of_a_query_reaches_its_caller(path):
    with pytest.raises(sqlite3.OperationalError, match="no such table"):
        with_reader(path, lambda reader: reader.rows("SELECT * FROM absent"))
