"""No two Unix accounts get the same block of subordinate ids."""

from contextlib import closing

import pytest

from hostd.store.access.id_blocks import ClaimIdBlock
from hostd.store.change import Reject
from hostd.store.domains import apply
from tests.support.counted_reads import state


def test_accounts_that_prefer_one_block_get_different_ones_and_keep_them():
    with closing(state()) as db:

        def claim(uid):
            return apply(db, 1, ClaimIdBlock(at_us=1, uid=uid, blocks=3))

        assert [claim(uid) for uid in (1001, 1004, 1007, 1004)] == [2, 0, 1, 0]
        with pytest.raises(Reject, match="3 Unix accounts"):
            claim(1010)
