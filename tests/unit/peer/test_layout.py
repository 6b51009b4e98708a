"""Partitions are divided by capacity, among few sets of owners, and a change moves little."""

import math
import random
from collections import Counter

import pytest

from hostd.fs.reclaim.partitions import PARTITIONS
from hostd.peer.storage.layout import assign, shares
from hostd.peer.storage.placement import Placement
from hostd.peer.storage.tally import Conditions, tally
from hostd.store.files.storage_layout import Layout


def owned(table):
    return Counter(host for owners in table for host in owners)


def test_shares_follow_the_capacities_and_no_host_gets_two_copies():
    assert owned(assign((), {"a": 1, "b": 1, "c": 2, "d": 4, "e": 0}, 2)) == {
        "a": 64,
        "b": 64,
        "c": 128,
        "d": 256,
    }
    assert owned(assign((), {"a": 1, "b": 1, "c": 100}, 2)) == {"a": 128, "b": 128, "c": 256}
    assert set(assign((), {"a": 0}, 2)) == {()}


@pytest.mark.parametrize("seed", range(10))
def test_any_change_leaves_exact_shares_on_distinct_hosts(seed):
    dice, table, capacities = random.Random(seed), (), {"first": 5}
    for _ in range(60):
        capacities[str(dice.randrange(8))] = dice.choice((0, 0, 1, 3, 10, 1_000))
        replicas, usable = dice.choice((1, 2, 2, 2, 3, 4)), +Counter(capacities)
        table, copies = assign(table, capacities, replicas), min(replicas, len(usable))
        assert {len(set(owners)) for owners in table} == {copies}
        assert owned(table) == Counter(shares(usable, copies, owned(table)))
        assert assign(table, capacities, replicas) == table


@pytest.mark.parametrize("replicas", [2, 3])
def test_a_host_that_joins_or_leaves_moves_only_its_share(replicas):
    table = assign((), dict.fromkeys("012", 1), replicas)
    for count in [*range(4, 51), *range(49, 3, -1)]:
        earlier, table = table, assign(table, dict.fromkeys(map(str, range(count)), 1), replicas)
        moved = sum(len(set(new) - set(old)) for new, old in zip(table, earlier, strict=True))
        assert moved <= 1.3 * PARTITIONS * replicas / count + 2
        if count == 50:
            assert len(set(table)) < math.comb(count, replicas) / 8


@pytest.mark.parametrize(("rebooting", "targets"), [({"b"}, []), (set(), ["c"])])
def test_a_reboot_is_reported_at_once_and_repaired_only_when_it_lasts(rebooting, targets):
    layout = Layout(replicas=2, capacities=dict.fromkeys("abc", 1), owners=(("a", "b"),))
    conditions = Conditions(placement=Placement(layout, "abc", None), rebooting=rebooting)
    found = tally(0, {"blob": 7}, {"a": {"blob"}, "c": set()}, None, conditions)
    assert found.bytes["lacking"] == 7
    assert [move.host for move in found.moves] == targets
