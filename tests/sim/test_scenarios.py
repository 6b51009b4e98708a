"""Single situations that chance rarely makes, each with the rule that it tests."""

from __future__ import annotations

import msgspec
import pytest

from hostd.store.raft import (
    Append,
    AppendAnswer,
    Entry,
    Kind,
    Log,
    Membership,
    Message,
    Raft,
    Ready,
    RefusedError,
    Role,
    TakeOver,
    VoteAnswer,
    VoteRequest,
)
from tests.sim.world import Disk

ABC = Membership(voters=("a", "b", "c"))


class Bench:
    """One member with an ideal disk; the test plays everybody else."""

    def __init__(self, *terms: int, term: int = 0, members: Membership = ABC) -> None:
        """Member ``a`` with an entry of each of these terms in its log, none known as committed."""
        entries = [Entry(each, b"%d" % index) for index, each in enumerate(terms, 1)]
        self.disk = Disk(term=term or max(terms, default=0), entries=entries)
        self.disk.memberships = [(0, members)]
        self.core = self.load()

    def load(self) -> Raft:
        disk = self.disk
        return Raft(
            "a",
            Log(disk, runs=disk.runs(), last=disk.last),
            term=disk.term,
            vote=disk.vote,
            commit=disk.applied,
            memberships=disk.known_memberships(),
            draw=lambda _: 0,
        )

    def tell(self, sender: str, message: Message) -> list[tuple[str, Message]]:
        """Deliver a message, do all work; what the member says."""
        self.core.step(sender, message)
        return self.work()

    def work(self) -> list[tuple[str, Message]]:
        said: list[tuple[str, Message]] = []
        while ready := self.core.ready():
            said += ready.early
            self.write(ready)
            self.core.stored()
            said += ready.late
        return said

    def write(self, ready: Ready) -> None:
        self.disk.term, self.disk.vote = ready.term, ready.vote
        if ready.entries:
            del self.disk.entries[ready.first - 1 :]
            self.disk.entries.extend(ready.entries)

    def lead(self, *voters: str) -> list[tuple[str, Message]]:
        """Win an election with these votes."""
        self.core.campaign()
        self.work()
        said = [each for voter in voters for each in self.tell(voter, self.granted())]
        assert self.core.role is Role.LEADER
        return said

    def granted(self) -> VoteAnswer:
        return VoteAnswer(self.core.term, is_granted=True)

    def agrees(self, match: int, *, round: int = 0) -> AppendAnswer:
        return AppendAnswer(self.core.term, round, match)


def append(term: int, previous: tuple[int, int], *terms: int, commit: int = 0) -> Append:
    entries = tuple(Entry(each, b"new") for each in terms)
    return Append(term, *previous, entries, commit, round=1)


@pytest.mark.parametrize(
    ("last_index", "last_term", "is_granted"),
    [(2, 3, True), (9, 1, False), (3, 2, True), (2, 2, False), (4, 2, True)],
)
def test_vote_goes_to_the_later_term_then_to_the_longer_log(
    last_index: int, last_term: int, is_granted: bool
) -> None:
    bench = Bench(1, 1, 2)
    said = bench.tell("b", VoteRequest(5, last_index, last_term))
    assert said == [("b", VoteAnswer(5, is_granted))]


def test_vote_is_given_once_in_a_term_even_over_a_restart() -> None:
    bench = Bench()
    assert bench.tell("b", VoteRequest(1, 0, 0)) == [("b", VoteAnswer(1, True))]
    bench.core = bench.load()
    assert bench.tell("c", VoteRequest(1, 0, 0)) == [("c", VoteAnswer(1, False))]
    assert bench.tell("b", VoteRequest(1, 0, 0)) == [("b", VoteAnswer(1, True))]


def test_vote_of_an_earlier_election_does_not_count() -> None:
    bench = Bench()
    bench.core.campaign()
    bench.work()
    late = bench.granted()
    bench.core.campaign()
    bench.work()
    bench.tell("b", late)
    assert bench.core.role is Role.CANDIDATE
    bench.tell("b", bench.granted())
    assert bench.core.role is Role.LEADER


def test_own_vote_counts_when_it_is_on_the_disk() -> None:
    bench = Bench(members=Membership(voters=("a",)))
    bench.core.campaign()
    ready = bench.core.ready()
    assert ready is not None
    assert (ready.vote, bench.core.role) == ("a", Role.CANDIDATE)
    bench.core.stored()
    assert bench.core.role is Role.LEADER


def test_entry_of_an_earlier_term_is_committed_by_one_of_the_leaders_own() -> None:
    bench = Bench(1, 2, term=3)
    bench.lead("b")  # Figure 8 of the paper: entry 2 is on a majority and may still be replaced.
    bench.tell("b", bench.agrees(2))
    assert bench.core.commit == 0
    bench.tell("b", bench.agrees(3))
    assert bench.core.commit == 3


def test_answer_of_an_earlier_term_says_nothing_of_this_one() -> None:
    bench = Bench()
    bench.lead("b")
    late = bench.agrees(2)
    bench.core.campaign()
    bench.work()
    bench.tell("b", bench.granted())
    bench.tell("b", late)
    assert bench.core.commit == 0


def test_learner_hears_of_a_commit_only_when_the_only_voter_has_stored_it() -> None:
    bench = Bench(members=Membership(voters=("a",), learners=("b",)))
    bench.core.campaign()
    bench.work()
    bench.core.propose([(b"x", 0)])
    bench.core.step("b", bench.agrees(1))
    ready = bench.core.ready()
    assert ready is not None
    assert [each.commit for _, each in ready.early if isinstance(each, Append)] == [1]


def test_heartbeat_commits_no_entry_that_the_leader_has_not_matched() -> None:
    bench = Bench(1, 1, 1)
    bench.tell("b", append(2, (1, 1), commit=3))
    assert bench.core.commit == 1


def test_old_append_takes_nothing_away() -> None:
    bench = Bench()
    bench.tell("b", append(1, (0, 0), 1, 1, 1))
    bench.tell("b", append(1, (0, 0), 1))
    assert bench.core.log.last == 3


def test_append_on_another_term_is_refused_with_a_place_to_go_on() -> None:
    bench = Bench(1, 1, 2, 2)
    said = bench.tell("b", append(4, (4, 3), 4))
    assert said == [("b", AppendAnswer(4, 1, -1, rejected=4, hint_index=4, hint_term=2))]
    said = bench.tell("b", append(4, (3, 1), 4))
    assert said == [("b", AppendAnswer(4, 1, -1, rejected=3, hint_index=2, hint_term=1))]


def test_lost_append_is_noticed_by_the_next_heartbeat() -> None:
    bench = Bench()
    bench.lead("b")
    bench.tell("b", bench.agrees(1))
    bench.core.propose([(b"lost", 0)])
    bench.work()
    bench.core.tick()
    bench.core.tick()
    beat = [each for to, each in bench.work() if to == "b" and isinstance(each, Append)]
    assert [each.previous_index for each in beat] == [2]
    refusal = AppendAnswer(1, 1, -1, rejected=2, hint_index=1, hint_term=1)
    again = [each for to, each in bench.tell("b", refusal) if to == "b"]
    assert [each.entries[0].data for each in again if isinstance(each, Append)] == [b"lost"]


def test_read_waits_for_the_terms_first_entry_and_for_a_majority() -> None:
    bench = Bench(1, 1)
    bench.lead("b")
    bench.core.read(7)
    reads: list[tuple[int, int]] = []

    def work() -> None:
        while ready := bench.core.ready():
            reads.extend(ready.reads)
            bench.write(ready)
            bench.core.stored()

    work()
    bench.core.step("b", bench.agrees(2, round=9))
    work()
    assert reads == []
    bench.core.step("b", bench.agrees(3, round=1))
    work()
    assert reads == [(7, 3)]


def test_read_is_not_answered_by_who_was_asked_before_it() -> None:
    bench = Bench()
    bench.lead("b")
    bench.tell("b", bench.agrees(1, round=1))
    bench.core.read(7)
    ready = bench.core.ready()
    assert ready is not None
    assert ready.reads == ()


def test_membership_that_is_truncated_is_in_force_no_more() -> None:
    bench = Bench()
    new = Membership(voters=("a", "b"))
    entry = Entry(1, msgspec.json.encode(new), Kind.MEMBERSHIP)
    bench.tell("b", Append(1, 0, 0, (entry,), 0, 1))
    assert bench.core.membership == new
    bench.tell("c", append(2, (0, 0), 2))
    assert (bench.core.membership, bench.core.membership_index) == (ABC, 0)


def test_members_change_one_at_a_time_on_the_index_they_were_read_at() -> None:
    bench = Bench()
    bench.lead("b")
    smaller = Membership(voters=("a", "b"))
    with pytest.raises(RefusedError, match="committed nothing"):
        bench.core.change(0, smaller)
    bench.tell("b", bench.agrees(1))
    with pytest.raises(RefusedError, match="one voter"):
        bench.core.change(0, Membership(voters=("a",)))
    index = bench.core.change(0, smaller)
    with pytest.raises(RefusedError, match="meanwhile"):
        bench.core.change(0, ABC)
    with pytest.raises(RefusedError, match="not committed"):
        bench.core.change(index, ABC)


def test_voter_whose_removal_is_not_committed_campaigns() -> None:
    bench = Bench()
    entry = Entry(1, msgspec.json.encode(Membership(voters=("b", "c"))), Kind.MEMBERSHIP)
    bench.tell("b", Append(1, 0, 0, (entry,), 0, 1))
    assert bench.core.may_campaign
    bench.tell("b", append(1, (1, 1), commit=1))
    assert not bench.core.may_campaign


def test_leader_that_removes_itself_leads_until_that_is_committed() -> None:
    bench = Bench()
    bench.lead("b")
    bench.tell("b", bench.agrees(1))
    bench.core.change(0, Membership(voters=("b", "c")))
    bench.work()
    bench.tell("b", bench.agrees(2))
    assert bench.core.role is Role.LEADER
    said = bench.tell("c", bench.agrees(2))
    assert ("b", TakeOver(1)) in said
    assert bench.core.role is Role.FOLLOWER


def test_copy_of_the_state_never_replaces_a_log_that_has_its_end() -> None:
    bench = Bench(1, 1, 1)
    assert not bench.core.wants_snapshot(2, 1)
    assert (bench.core.commit, bench.core.log.last) == (2, 3)
    assert bench.core.wants_snapshot(3, 2)
    assert not bench.core.wants_snapshot(1, 1)


def test_member_that_hears_its_leader_does_not_help_to_replace_it() -> None:
    bench = Bench()
    bench.tell("b", append(1, (0, 0), 1))
    assert bench.tell("c", VoteRequest(9, 9, 9, is_trial=True)) == []
    assert bench.tell("c", VoteRequest(9, 9, 9)) == []
    assert bench.core.term == 1
    assert bench.tell("c", VoteRequest(9, 9, 9, is_transfer=True)) == [("c", VoteAnswer(9, True))]


def test_leader_that_nobody_hears_stops_leading_but_not_for_a_pause() -> None:
    bench = Bench()
    bench.lead("b")
    for answers in (True, False):
        for _ in range(25):
            bench.core.tick()
            bench.work()
        assert bench.core.role is Role.LEADER
        if answers:
            bench.tell("b", bench.agrees(1))
    for _ in range(15):
        bench.core.tick()
        bench.work()
    assert bench.core.role is not Role.LEADER


def test_silence_asks_before_it_ends_a_term() -> None:
    bench = Bench()
    for _ in range(10):
        bench.core.tick()
    said = bench.work()
    assert said == [(each, VoteRequest(1, 0, 0, is_trial=True)) for each in ("b", "c")]
    assert bench.disk.term == 0


def test_member_that_only_votes_leaves_the_lead_to_others_who_can_have_it() -> None:
    bench, alone = Bench(), Bench(members=Membership(voters=("a",), learners=("b",)))
    for each in (bench, alone):
        each.core.stands = False
        for _ in range(30):
            each.core.tick()
            each.work()
    assert (bench.core.role, bench.core.term) == (Role.FOLLOWER, 0)
    assert bench.tell("b", TakeOver(0)) == []
    assert bench.tell("b", VoteRequest(1, 0, 0)) == [("b", VoteAnswer(1, is_granted=True))]
    assert alone.core.role is Role.LEADER


def test_a_learner_gets_no_heartbeat_for_a_read_and_one_in_each_period() -> None:
    bench = Bench(members=Membership(ABC.voters, ("d",)))
    bench.lead("b")
    for member in "bcd":
        bench.tell(member, AppendAnswer(bench.core.term, 1, match=bench.core.log.last))
    bench.core.read(1)
    assert [member for member, _ in bench.work()] == ["b", "c"]
    told = []
    for _ in range(10):
        bench.core.tick()
        told += [member for member, _ in bench.work()]
    assert (told.count("b"), told.count("d")) == (5, 1)


def test_a_silent_member_gets_its_entries_again_only_after_it_has_answered() -> None:
    bench = Bench()
    bench.lead("b")
    bench.core.propose([(b"large", 0)])
    told = []
    for _ in range(10):
        bench.core.tick()
        told += [each for member, each in bench.work() if member == "c"]
    assert [each.entries for each in told] == [()] * 5
    [(_, again)] = bench.tell("c", bench.agrees(told[-1].previous_index))
    assert again.entries[-1].data == b"large"
