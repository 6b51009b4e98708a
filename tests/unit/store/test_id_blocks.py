"""No two Unix accounts get the same block of subordinate ids."""

import sqlite3
from contextlib import closing

import pytest

from hostd.store.access.id_blocks import TABLES, ClaimIdBlock
from hostd.store.change import Reject
from hostd.store.domains import apply


def test_accounts_that_prefer_one_block_get_different_ones_and_keep_them():
    with closing(sqlite3.connect(":memory:")) as db:
        db.executescript(TABLES)

        def claim(uid):
            return apply(db, 1, ClaimIdBlock(at_us=1, uid=uid, blocks=3))

        assert [claim(uid) for uid in (1001, 1004, 1007, 1004)] == [2, 0, 1, 0]
        with pytest.raises(Reject, match="3 Unix accounts"):
            claim(1010)
