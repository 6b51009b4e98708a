"""A large deletion is carried out in steps, and whichever host leads goes on with it."""

import sqlite3
from contextlib import closing

import pytest

from tests.cluster.lab import wait_for
from tests.support.counted_state import CountedState
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]
ENTRIES = 100_000


def state_of(host):
    return closing(sqlite3.connect(host.data_dir / "state.db", isolation_level=None))


def entries_on(host):
    with state_of(host) as db:
        return db.execute("SELECT count(*) FROM dict_entries").fetchone()[0]


def test_the_next_leader_finishes_the_clearing_of_a_dict():
    with SmallLab(3) as lab:
        lab.wait_safe()
        lab.ctl("dict", "create", "large")
        content = "(SELECT content_id FROM objects WHERE name = 'large')"
        for host in lab.hosts:
            with state_of(host) as db:
                wait_for("the dict", lambda db=db: db.execute(f"SELECT {content}").fetchone()[0])
                db.execute("PRAGMA busy_timeout = 60000")
                CountedState(db).fill(
                    "dict_entries", ENTRIES, dict_id=content, key="CAST(n AS BLOB)"
                )
        first = lab.leader()

        lab.ctl("-y", "dict", "clear", "large")
        first.kill9()

        others = [each for each in lab.hosts if each is not first]
        wait_for("the deletion's end", lambda: not any(map(entries_on, others)))
        first.start()
        wait_for("the former leader's deletion", lambda: not entries_on(first))
