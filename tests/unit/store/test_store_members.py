"""Who votes in clusters of any size, and how dead voters are replaced."""

from __future__ import annotations

import pytest

from hostd.store.members import LOST_AFTER_S, next_membership
from hostd.store.raft import Membership


def settle(
    now: Membership,
    hosts: str,
    *,
    lost: str = "",
    leader: str = "a",
    behind: str = "",
    workers: str = "",
) -> tuple[Membership, int]:
    """Follow the plan to its end; the least number of answering voters beyond a majority."""
    margin = 9
    for _ in range(30):
        new = next_membership(
            now,
            hosts=list(hosts),
            silent_s={host: LOST_AFTER_S if host in lost else 0.0 for host in hosts},
            caught_up=set(hosts) - set(behind),
            leader=leader,
            workers=workers,
        )
        if new is None:
            return now, margin
        assert now.problem_with(new) is None
        answering = sum(voter not in lost for voter in new.voters)
        margin = min(margin, answering - len(new.voters) // 2 - 1)
        now = new
    raise AssertionError("the plan never ends")


@pytest.mark.parametrize(
    ("hosts", "voters"),
    [("a", 1), ("ab", 1), ("abc", 3), ("abcd", 3), ("abcde", 5), ("abcdefgh", 5)],
)
def test_size_of_the_cluster_decides_how_many_vote(hosts: str, voters: int) -> None:
    final, margin = settle(Membership(voters=("a",)), hosts)
    assert (len(final.voters), set(final.everyone)) == (voters, set(hosts))
    assert margin >= 0


def test_lost_voter_is_replaced_by_a_learner() -> None:
    final, margin = settle(Membership(("a", "b", "c"), ("d",)), "abcd", lost="b")
    assert (set(final.voters), final.learners) == (set("acd"), ("b",))
    assert margin >= 0


def test_lost_voter_stays_when_nobody_can_take_its_place() -> None:
    now = Membership(("a", "b", "c"))
    assert settle(now, "abc", lost="b")[0] == now


def test_learner_that_is_behind_does_not_vote_yet() -> None:
    now = Membership(("a",), ("b", "c"))
    assert settle(now, "abc", behind="bc")[0] == now


def test_host_that_has_just_stopped_is_not_the_second_voter() -> None:
    silent_s = {"b": 0.9, "c": 0.1, "d": 0.0}
    now = Membership(("a",), ("b", "c", "d"))
    new = next_membership(now, hosts="abcd", silent_s=silent_s, caught_up="bcd", leader="a")
    assert new == Membership(("a", "c"), ("b", "d"))


def test_removed_host_leaves_the_members() -> None:
    final, _ = settle(Membership(("a", "b", "c"), ("d",)), "abd")
    assert (set(final.voters), final.learners) == (set("abd"), ())


def test_voter_that_leaves_is_replaced_before_it_goes() -> None:
    now = Membership(("a", "b", "c"), ("d",))
    final, margin = settle(now, "abcd", workers="b")
    assert (set(final.voters), final.learners) == (set("acd"), ("b",))
    assert margin >= 0


def test_leader_that_leaves_keeps_its_vote_until_another_one_leads() -> None:
    now = Membership(("a",), ("b",))
    between, _ = settle(now, "ab", workers="a")
    assert between.voters == ("a", "b")
    final, _ = settle(between, "ab", workers="a", leader="b")
    assert final == Membership(("b",), ("a",))


def test_last_two_hosts_go_back_to_one_voter() -> None:
    final, _ = settle(Membership(("a", "b", "c")), "ab")
    assert final == Membership(("a",), ("b",))


def test_leader_keeps_its_vote() -> None:
    final, _ = settle(Membership(("a", "b", "c")), "abc", leader="c")
    assert final.voters == ("a", "b", "c")
    final, _ = settle(Membership(("a", "b", "c")), "ac", leader="c")
    assert final.voters == ("c",)
