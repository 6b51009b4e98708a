"""One member of a Raft cluster as a state machine.

The caller feeds it (``step``, ``tick``, ``propose``, …), takes what there is to do (``ready``),
does it in the order that ``Ready`` names, and says so (``stored``). Between the last two it must
feed nothing. A leader's own entries and a candidate's own vote count only when stored.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import assert_never

import msgspec

from hostd.store.raft.log import Log
from hostd.store.raft.membership import Membership
from hostd.store.raft.messages import (
    Append,
    AppendAnswer,
    Busy,
    Entry,
    Kind,
    Message,
    TakeOver,
    VoteAnswer,
    VoteRequest,
)
from hostd.store.raft.progress import Flow, Progress

HEARTBEAT_TICKS = 2
ELECTION_TICKS = 10
"""A follower waits 10 to 19 ticks for its leader."""
SILENCES_MAX = 3
"""A leader gives up when it heard no majority for so many times ELECTION_TICKS. That is longer than
followers wait: with one of three voters away, a pause of another must not end its term, which costs
more than the pause. Safety does not depend on it, only how soon one that is cut off steps down."""
CONNECTED_TICKS = 60
"""Both wait this much longer for members whose connections are open. A crash closes them, so such a
member is more likely short of processor time than dead."""
UNWELL_TICKS = 2 * ELECTION_TICKS
"""An unwell member stands for election this much later, so that any other one comes first."""
LEADER_STALL_S = 15.0
"""Followers with quick disks replace a leader whose write has taken this long."""
VOTE_STALL_S = 2.0
"""They wait this long for a member that is writing its vote."""
APPEND_BYTES = 2**20


class Role(StrEnum):
    """What a member is at the moment."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre_candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class RefusedError(Exception):
    """The core cannot do this now; nothing changed. The text says why."""


@dataclass(frozen=True, slots=True)
class Ready:
    """What to do now, in this order.

    1. Send ``early``.
    2. In one durable transaction: save ``term`` and ``vote``; if there are ``entries``, delete the
       log from ``first`` on and write them there; apply ``committed``.
    3. Call ``stored``, then send ``late``: answers and requests that promise what was just saved.
    4. Answer ``reads``, start ``snapshots``.
    """

    term: int
    vote: str
    is_vote_new: bool
    first: int
    entries: tuple[Entry, ...]
    committed: tuple[Entry, ...]
    """What follows on the entries given before; some of them may also be in ``entries``."""
    early: tuple[tuple[str, Message], ...]
    late: tuple[tuple[str, Message], ...]
    reads: tuple[tuple[int, int], ...]
    """(token of ``read``, index to be applied before the answer)."""
    snapshots: tuple[str, ...]
    """Members that need a copy of the state; see ``snapshot_begun``."""


class Raft:
    """One member. ``draw(n)`` gives a random number below n."""

    def __init__(
        self,
        member: str,
        log: Log,
        *,
        term: int,
        vote: str,
        commit: int,
        memberships: Sequence[tuple[int, Membership]],
        draw: Callable[[int], int],
    ) -> None:
        """Take up the stored state.

        Args:
            member: our id.
            log: all stored entries.
            term: as saved last.
            vote: as saved last; empty: none in this term.
            commit: an index known to be committed: what was applied.
            memberships: (log_index, membership): the last one up to ``commit``, and all after it.
            draw: source of chance.
        """
        assert memberships, "there is always a membership, even if it is empty"
        self.member, self.log, self.term, self.vote = member, log, term, vote
        self.commit = commit
        self.role = Role.FOLLOWER
        self.leader = ""
        self.abstains = False
        self.stands = True
        """Whether this member may lead while others can; without it, it votes and follows."""
        # The caller may set these three at any time. Only the timing of elections depends on them.
        self.connected: frozenset[str] = frozenset()
        self.is_unwell = False
        self.own_delay_s = 0.0
        """How long this member's own disk has lately taken for a write."""
        self._memberships = list(memberships)
        self._draw = draw
        self._elapsed = 0
        self._timeout = ELECTION_TICKS + draw(ELECTION_TICKS)
        self._votes: set[str] = set()
        self._saved = (term, vote)
        self._stored_index = log.last
        self._is_writing = False
        self._late: list[tuple[str, Message]] = []
        self._reads_done: list[tuple[int, int]] = []
        self._snapshots: list[str] = []
        self._commit_told = commit
        self._round_seen = 0
        # Of the leader only:
        self.progress: dict[str, Progress] = {}
        self._round = 0
        self._heartbeat_due = False
        self._are_learners_due = False
        self._term_first = 0
        self._reads: list[tuple[int, int, int]] = []  # (token, index, round)
        self._reads_new: list[int] = []
        self._transfer_to = ""
        self._transfer_periods = 0
        self._silences = 0

    # --- facts ------------------------------------------------------------------------------------

    @property
    def membership(self) -> Membership:
        """The membership in force: the latest in the log."""
        return self._memberships[-1][1]

    @property
    def membership_index(self) -> int:
        """Where it stands in the log; ``change`` wants it."""
        return self._memberships[-1][0]

    @property
    def accepts(self) -> bool:
        """Whether ``propose`` takes entries."""
        return self.role is Role.LEADER and not self._transfer_to

    @property
    def is_alone(self) -> bool:
        """Leads a cluster of itself with nothing under way: ``commit_alone`` may be used."""
        return (
            self.role is Role.LEADER
            and self.membership.everyone == (self.member,)
            and self.commit == self.log.last == self._stored_index
            and not (self._reads_new or self._reads_done or self._late)
        )

    @property
    def may_campaign(self) -> bool:
        """Voters do; also one whose removal is not committed yet: it may be needed for that."""
        if self.abstains:
            return False
        if not self.stands and self.membership.voters != (self.member,):
            return False
        return any(self.member in each.voters for _, each in self._memberships)

    def keep_from(self, applied: int, *, kept: int, kept_max: int) -> int:
        """First index the log must keep: ``kept`` entries, more for members that are behind."""
        wanted = applied - kept + 1
        for each in self.progress.values():
            if each.snapshot_index:
                wanted = min(wanted, each.snapshot_index + 1)
            elif each.is_heard and each.flow is not Flow.SNAPSHOT:
                wanted = min(wanted, each.match + 1)
        return max(self.log.first, applied - kept_max + 1, wanted)

    # --- what the caller asks ---------------------------------------------------------------------

    def propose(self, entries: Sequence[tuple[bytes, int]]) -> int:
        """Append commands (data, proposal); the index of the first.

        Raises:
            RefusedError: this member does not lead, or gives the leadership away.
        """
        self._expect_leader()
        first = self.log.last + 1
        self.log.append(
            [Entry(self.term, data, Kind.COMMAND, proposal) for data, proposal in entries]
        )
        return first

    def commit_alone(self, count: int) -> None:
        """Count entries that the caller has appended, applied and stored by itself."""
        assert self.is_alone, "others would not hear of these entries"
        self.log.skip(count)
        self.commit = self._commit_told = self._stored_index = self.log.last

    def change(self, previous_index: int, new: Membership) -> int:
        """Append a new membership; its index.

        Args:
            previous_index: the ``membership_index`` that the caller decided on.
            new: differs by one voter at most.

        Raises:
            RefusedError: another change came first or is under way, or it is not allowed.
        """
        self._expect_leader()
        if previous_index != self.membership_index:
            raise RefusedError(f"the members changed at {self.membership_index} meanwhile")
        if self.membership_index > self.commit:
            raise RefusedError("the change before it is not committed yet")
        if self.commit < self._term_first:
            raise RefusedError("the new leader has committed nothing yet")
        if problem := self.membership.problem_with(new):
            raise RefusedError(problem)
        self.log.append([Entry(self.term, msgspec.json.encode(new), Kind.MEMBERSHIP)])
        self._adopt(self.log.last, new)
        return self.log.last

    def read(self, token: int) -> None:
        """Ask for an index such that a state with it applied is not stale; see ``Ready.reads``.

        It is dropped without a word when the leadership ends.

        Raises:
            RefusedError: this member does not lead.
        """
        if self.role is not Role.LEADER:
            raise RefusedError("this member does not lead")
        self._reads_new.append(token)

    def transfer(self, to: str, *, periods: int = 1) -> None:
        """Hand the leadership to a voter as soon as it has the whole log; given up after a while.

        Args:
            to: another voter.
            periods: the offer lasts this many times ``ELECTION_TICKS``.

        Raises:
            RefusedError: this member does not lead, or the other is no other voter.
        """
        self._expect_leader()
        if to == self.member or to not in self.membership.voters:
            raise RefusedError(f"{to} is no other voter")
        self._transfer_to, self._elapsed = to, 0
        self._transfer_periods = periods
        self._offer_leadership()

    def campaign(self, *, is_transfer: bool = False) -> None:
        """Stand for election now, without asking first whether it would succeed."""
        self.term += 1
        self._follow("")
        self.role, self.vote = Role.CANDIDATE, self.member
        self._ask_for_votes(is_trial=False, is_transfer=is_transfer)

    def set_abstaining(self, *, abstains: bool) -> None:
        """Forget the leader, and while ``abstains`` do not lead even as the only voter."""
        self.abstains = abstains
        self._follow("")

    def _expect_leader(self) -> None:
        if not self.accepts:
            raise RefusedError("this member does not lead")

    # --- time -------------------------------------------------------------------------------------

    def tick(self) -> None:
        """A moment has passed."""
        assert not self._is_writing, "fed while storing"
        self._elapsed += 1
        if self.role is Role.LEADER:
            self._tick_leader()
        elif self._elapsed >= self._election_ticks() and self.may_campaign:
            if self.membership.voters == (self.member,):
                self.campaign()
                return
            self._follow("")
            self.role = Role.PRE_CANDIDATE
            self._votes = {self.member}
            self._ask_for_votes(is_trial=True, is_transfer=False)

    def _election_ticks(self) -> int:
        ticks = self._timeout
        if self.leader in self.connected:
            ticks += CONNECTED_TICKS
        if self.is_unwell:
            ticks += UNWELL_TICKS
        return ticks

    def _silences_max(self) -> int:
        if self.membership.is_majority(self.connected | {self.member}):
            return SILENCES_MAX + CONNECTED_TICKS // ELECTION_TICKS
        return SILENCES_MAX

    def _tick_leader(self) -> None:
        if self._elapsed % HEARTBEAT_TICKS == 0:
            self._heartbeat_due = True
        if self._elapsed >= ELECTION_TICKS:
            self._elapsed = 0
            self._are_learners_due = True
            self._age_transfer()
            heard = {member for member, each in self.progress.items() if each.is_heard}
            is_heard = self.membership.is_majority(heard | {self.member})
            self._silences = 0 if is_heard else self._silences + 1
            if self._silences >= self._silences_max():
                self._follow("")
                return
            for each in self.progress.values():
                each.is_heard = False

    def _age_transfer(self) -> None:
        """Count one period of an offer of the leadership, and withdraw it after the last."""
        if self._transfer_periods > 1:
            self._transfer_periods -= 1
        else:
            self._transfer_to = ""

    # --- roles ------------------------------------------------------------------------------------

    def _follow(self, leader: str) -> None:
        """Be a follower in the present term."""
        self.role, self.leader = Role.FOLLOWER, leader
        self._elapsed, self._timeout = 0, ELECTION_TICKS + self._draw(ELECTION_TICKS)
        self._votes = set()
        self.progress, self._transfer_to = {}, ""
        self._reads, self._reads_new, self._snapshots = [], [], []
        self._round_seen = 0

    def _enter(self, term: int, leader: str) -> None:
        """Follow in a later term."""
        assert term > self.term, (term, self.term)
        self.term, self.vote = term, ""
        self._follow(leader)

    def _lead(self) -> None:
        assert self._saved == (self.term, self.member), "the own vote is not on the disk"
        self._follow(self.member)
        self.role = Role.LEADER
        self._round, self._heartbeat_due, self._silences = 0, True, 0
        self.log.append([Entry(self.term, kind=Kind.EMPTY)])
        self._term_first = self.log.last
        self._watch_members()

    def _watch_members(self) -> None:
        others = [member for member in self.membership.everyone if member != self.member]
        self.progress = {
            member: self.progress.get(member) or Progress(next_index=self.log.last)
            for member in others
        }

    def _adopt(self, index: int, membership: Membership) -> None:
        self._memberships.append((index, membership))
        if self.role is Role.LEADER:
            self._watch_members()

    # --- messages ---------------------------------------------------------------------------------

    def step(self, sender: str, message: Message) -> None:
        """Take a message of another member."""
        assert not self._is_writing, "fed while storing"
        match message:
            case VoteRequest():
                self._on_vote_request(sender, message)
            case VoteAnswer():
                self._on_vote_answer(sender, message)
            case Append():
                self._on_append(sender, message)
            case AppendAnswer():
                self._on_append_answer(sender, message)
            case TakeOver():
                if message.term == self.term and self.may_campaign:
                    self.campaign(is_transfer=True)
            case Busy():
                self._on_busy(sender, message)
            case _:
                assert_never(message)

    def busy(self, stalled_s: float) -> Busy:
        """Return what the caller sends to the others, as often as heartbeats, while it stores."""
        is_voting = bool(self.vote) and not self.leader
        return Busy(self.term, stalled_s, self.role is Role.LEADER, is_voting)

    def _waits_for(self, message: Busy) -> bool:
        """A member whose own disk is as slow would do no better, so it waits longer."""
        limit_s = LEADER_STALL_S if message.is_leader else VOTE_STALL_S
        return message.stalled_s < limit_s + 2 * self.own_delay_s

    def _on_busy(self, sender: str, message: Busy) -> None:
        if message.term < self.term:
            return
        if self.role is Role.LEADER:
            if message.term == self.term and sender in self.progress:
                self.progress[sender].is_heard = True
            return
        if (message.is_leader or message.is_voting) and self._waits_for(message):
            self._elapsed = 0

    def _ask_for_votes(self, *, is_trial: bool, is_transfer: bool) -> None:
        request = VoteRequest(
            term=self.term + is_trial,
            last_index=self.log.last,
            last_term=self.log.last_term,
            is_trial=is_trial,
            is_transfer=is_transfer,
        )
        for voter in self.membership.voters:
            if voter != self.member:
                self._late.append((voter, request))

    def _on_vote_request(self, sender: str, request: VoteRequest) -> None:
        is_led = self.role is Role.LEADER or (self.leader and self._elapsed < ELECTION_TICKS)
        if is_led and not request.is_transfer and request.term > self.term:
            return  # Whoever does not hear the leader must not end its term.
        if request.term > self.term and not request.is_trial:
            self._enter(request.term, "")
        is_free = (
            request.term > self.term  # only a trial
            or (request.term == self.term and self.vote in ("", sender) and not self.leader)
        )
        has_all = (request.last_term, request.last_index) >= (self.log.last_term, self.log.last)
        is_granted = is_free and has_all
        if is_granted and not request.is_trial:
            self.vote, self._elapsed = sender, 0
        term = request.term if is_granted else self.term
        self._late.append((sender, VoteAnswer(term, is_granted, request.is_trial)))

    def _on_vote_answer(self, sender: str, answer: VoteAnswer) -> None:
        if not answer.is_granted:
            if answer.term > self.term:
                self._enter(answer.term, "")
            return
        if answer.is_trial:
            if self.role is Role.PRE_CANDIDATE and answer.term == self.term + 1:
                self._votes.add(sender)
                if self.membership.is_majority(self._votes):
                    self.campaign()
        elif self.role is Role.CANDIDATE and answer.term == self.term:
            self._votes.add(sender)
            self._count_votes()

    def _count_votes(self) -> None:
        if self._saved == (self.term, self.member) and self.membership.is_majority(self._votes):
            self._lead()

    def _on_append(self, leader: str, message: Append) -> None:
        if message.term < self.term:
            # It tells a leader of the past that its time is over.
            self._late.append((leader, AppendAnswer(self.term, message.round, match=-1)))
            return
        if message.term > self.term:
            self._enter(message.term, leader)
        assert self.role is not Role.LEADER, f"two leaders in term {self.term}"
        if self.leader != leader:
            self._follow(leader)
        self._elapsed = 0
        previous, entries = message.previous_index, message.entries
        if previous < self.commit:  # What is committed is equal everywhere.
            entries = entries[self.commit - previous :]
            previous = self.commit
        elif self.log.term_at(previous) != message.previous_term:
            self._refuse_append(leader, message)
            return
        self._take_entries(previous, entries)
        match = previous + len(entries)
        self.commit = max(self.commit, min(message.commit, match))
        if message.entries or message.round > self._round_seen:
            self._round_seen = max(self._round_seen, message.round)
            self._late.append((leader, AppendAnswer(self.term, message.round, match)))

    def _refuse_append(self, leader: str, message: Append) -> None:
        hint = self.log.last_not_above(message.previous_index, message.previous_term)
        answer = AppendAnswer(
            self.term,
            message.round,
            match=-1,
            rejected=message.previous_index,
            hint_index=hint,
            hint_term=self.log.term_at(hint) or 0,
        )
        self._late.append((leader, answer))

    def _take_entries(self, previous: int, entries: Sequence[Entry]) -> None:
        """Add what is new. Only entries that differ are replaced: this message may be old."""
        for offset, entry in enumerate(entries):
            index = previous + 1 + offset
            if self.log.term_at(index) == entry.term:
                continue
            assert index > self.commit, f"committed entry {index} would change"
            if index <= self.log.last:
                self.log.truncate(index)
                self._stored_index = min(self._stored_index, index - 1)
                while self._memberships[-1][0] >= index:
                    self._memberships.pop()
            new = entries[offset:]
            self.log.append(new)
            for position, each in enumerate(new, index):
                if each.kind == Kind.MEMBERSHIP:
                    self._adopt(position, msgspec.json.decode(each.data, type=Membership))
            return

    def _on_append_answer(self, sender: str, answer: AppendAnswer) -> None:
        if answer.term > self.term:
            self._enter(answer.term, "")
            return
        progress = self.progress.get(sender)
        if self.role is not Role.LEADER or answer.term < self.term or progress is None:
            return
        progress.is_heard = True
        progress.round = max(progress.round, answer.round)
        if answer.match < 0:
            meeting = self.log.last_not_above(answer.hint_index, answer.hint_term)
            progress.refused(answer, next_index=meeting + 1)
        else:
            progress.matched(answer.match, log_first=self.log.first)
            self._advance_commit()
            self._offer_leadership()

    # --- the leader's work ------------------------------------------------------------------------

    def _advance_commit(self) -> None:
        stored = {member: each.match for member, each in self.progress.items()}
        stored[self.member] = self._stored_index
        index = self.membership.agreed(stored)
        # Entries of earlier terms are committed by one of our own only (figure 8 of the paper).
        if index > self.commit and self.log.term_at(index) == self.term:
            self.commit = index

    def _offer_leadership(self) -> None:
        """Let the chosen successor begin once it has everything."""
        successor = self.progress.get(self._transfer_to)
        if successor is not None and successor.match == self.log.last:
            self._late.append((self._transfer_to, TakeOver(self.term)))

    def _confirm_reads(self) -> None:
        if self._reads_new and self.commit >= self._term_first:
            self._round += 1
            self._heartbeat_due = bool(self.progress)
            self._reads += [(token, self.commit, self._round) for token in self._reads_new]
            self._reads_new = []
        rounds = {member: each.round for member, each in self.progress.items()}
        rounds[self.member] = self._round
        confirmed = self.membership.agreed(rounds)
        self._reads_done += [(token, index) for token, index, at in self._reads if at <= confirmed]
        self._reads = [each for each in self._reads if each[2] > confirmed]

    def _appends(self) -> list[tuple[str, Message]]:
        """What the others have to hear now: entries, the commit index, that we are here."""
        if self._heartbeat_due:
            self._round += 1
        messages: list[tuple[str, Message]] = []
        for member, progress in self.progress.items():
            is_told = not self._needs_heartbeat(member) and progress.commit_told >= self.commit
            if progress.next < self.log.first and progress.flow is not Flow.SNAPSHOT:
                progress.send_snapshot()
                self._snapshots.append(member)
            while progress.may_send and progress.next <= self.log.last:
                entries = self.log.slice(progress.next, bytes_max=APPEND_BYTES)
                messages.append((member, self._append(progress, entries)))
                progress.sent(len(entries))
                is_told = True
            if not is_told:
                messages.append((member, self._append(progress, ())))
        self._heartbeat_due = self._are_learners_due = False
        return messages

    def _needs_heartbeat(self, member: str) -> bool:
        """Learners confirm no read and begin no election, so one heartbeat in each period will do.

        The learner beside a lone voter is its successor, and is served like a voter.
        """
        voters = self.membership.voters
        is_due = member in voters or len(voters) == 1 or self._are_learners_due
        return self._heartbeat_due and is_due

    def _append(self, progress: Progress, entries: tuple[Entry, ...]) -> Append:
        # A heartbeat builds on the last entry sent, not on the last answered: lost ones show.
        previous = progress.next - 1 if progress.flow is not Flow.SNAPSHOT else 0
        term = self.log.term_at(previous) if previous else 0
        assert term is not None, (previous, self.log.first)
        progress.commit_told = self.commit
        return Append(self.term, previous, term, entries, self.commit, self._round)

    def _leave_if_removed(self) -> None:
        """A leader that is no voter any more leads until that is committed, then hands over."""
        if self.commit < self.membership_index or self.member in self.membership.voters:
            return
        self._late.append((self._best_successor(), TakeOver(self.term)))
        self._follow("")

    def _best_successor(self) -> str:
        voters = [member for member in self.membership.voters if member in self.progress]
        return max(voters, key=lambda member: self.progress[member].match, default=self.member)

    # --- snapshots --------------------------------------------------------------------------------

    def snapshot_begun(self, member: str, index: int) -> None:
        """A copy of the state up to this index is on its way: the log behind it must stay."""
        if member in self.progress:
            self.progress[member].snapshot_index = index

    def snapshot_ended(self, member: str, index: int) -> None:
        """The member has a copy up to this index; 0: it failed and will be tried again."""
        progress = self.progress.get(member)
        if progress is not None and progress.flow is Flow.SNAPSHOT:
            progress.probe(next_index=max(progress.match, index) + 1)
            progress.is_waiting = index == 0

    def wants_snapshot(self, index: int, term: int) -> bool:
        """Whether a copy of the state that ends with this entry helps; if not, forget it."""
        if index > self.commit and self.log.term_at(index) == term:
            self.commit = index  # The log has it all, and perhaps more that others count on.
        return index > self.commit

    def restored(self, index: int, term: int, membership: tuple[int, Membership]) -> None:
        """The state and the log were replaced by a copy that ends with this entry."""
        assert index > self.commit, (index, self.commit)
        self.log.reset(index, term)
        self.commit = self._commit_told = self._stored_index = index
        self._memberships = [membership]

    # --- results ----------------------------------------------------------------------------------

    def ready(self) -> Ready | None:
        """What there is to do, or None. After it: ``stored``."""
        assert not self._is_writing, "the last one is not stored yet"
        early: list[tuple[str, Message]] = []
        if self.role is Role.LEADER:
            self._confirm_reads()
            early = self._appends()
            self._leave_if_removed()
        entries, vote = self.log.changed(), (self.term, self.vote)
        is_idle = not (entries or early or self._late or self._reads_done or self._snapshots)
        if is_idle and vote == self._saved and self.commit == self._commit_told:
            return None
        ready = Ready(
            term=self.term,
            vote=self.vote,
            is_vote_new=vote != self._saved,
            first=self.log.changed_from,
            entries=entries,
            committed=self.log.between(self._commit_told + 1, self.commit),
            early=tuple(early),
            late=tuple(self._late),
            reads=tuple(self._reads_done),
            snapshots=tuple(self._snapshots),
        )
        self._late, self._reads_done, self._snapshots = [], [], []
        self._commit_told = self.commit
        while len(self._memberships) > 1 and self._memberships[1][0] <= self.commit:
            self._memberships.pop(0)
        self._is_writing = True
        return ready

    def stored(self) -> None:
        """What the last ``ready`` gave is on the disk."""
        assert self._is_writing, "nothing was to be stored"
        self._is_writing = False
        self._saved = (self.term, self.vote)
        self._stored_index = self.log.last
        self.log.stored()
        if self.role is Role.LEADER:
            self._advance_commit()
        elif self.role is Role.CANDIDATE and self.member in self.membership.voters:
            self._votes.add(self.member)
            self._count_votes()
