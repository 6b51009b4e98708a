"""The thread that runs one member: feeds the core with commands, messages and time; writes, sends.

One thread does all of it, one round after the other, so the core never moves while its last results
are being written, and everything that came meanwhile shares the next write (group commit). A member
that is alone takes a short way: its commands need nobody's consent, so log and state are written in
one transaction and the core only counts them.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future, InvalidStateError
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol

import msgspec
import psutil

from hostd.clock import Clock
from hostd.errors import (
    ConflictError,
    ConnectionError,
    Error,
    InternalError,
    StorageFullError,
    TimeoutError,
)
from hostd.log import get_logger
from hostd.store import snapshot
from hostd.store.change import Change
from hostd.store.disk import LOG_ROWS_KEPT, LOG_ROWS_MAX, Disk
from hostd.store.engine.applying import Outcome
from hostd.store.raft import (
    Append,
    Busy,
    Entry,
    Log,
    Membership,
    Message,
    Raft,
    Ready,
    RefusedError,
    Role,
)
from hostd.store.raft.requests import Request, Requests

log = get_logger(__name__)

TICK_US = 50_000
IDLE_LEARNER_TICK_S = 1.0
"""A learner begins no election, so it needs few ticks while it has a leader and no request."""
"""With the core's constants: heartbeats each 0.1 s, elections after 0.5 to 1 s of silence."""
BATCH_MAX = 1_024
"""Commands of one transaction: beyond it the sync is already spread thin and latency only grows."""
INBOX_MAX = 10_000
"""Frames that wait; more are dropped, as a network would."""
CAUGHT_UP = 1_000
SILENT_S = 2.0
"""A member that is less behind, and was heard since, is well."""
RETRY_S = 0.25
"""A member whose disk is full says nothing and tries its write again after so long."""
DELAY_KEPT_S = 60.0
"""A slow write counts as this disk's speed for so long, plus twice its own duration."""


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(tuple[int, int, Message | Request])
"""Frames: the sender's epoch, the log index at which its state was migrated, and a message."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterView:
    """Who leads and who belongs to the cluster, as this member knows it."""

    member: str
    """Ourselves."""
    leader: str
    """Empty: nobody, at the moment."""
    term: int
    membership: Membership
    membership_index: int
    """Changes of the membership name it, so that two of them cannot cross."""

    @property
    def is_leader(self) -> bool:
        """Whether we lead. A hint: what must not happen twice has to be a command."""
        return self.leader == self.member


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberState:
    """How one member keeps up, as the leader sees it."""

    member: str
    behind: int
    """Entries that it has not confirmed."""
    silent_s: float
    """Since its last answer."""
    has_answered: bool = True
    """It has confirmed an entry to this leader. Until then, its silence has only just begun."""

    @property
    def is_well(self) -> bool:
        """It answers and is about to have everything."""
        return self.has_answered and self.behind < CAUGHT_UP and self.silent_s < SILENT_S


@dataclass(slots=True, eq=False)
class Proposal:
    """A command on its way; ``future`` belongs to the event loop and is not touched here."""

    command: Change
    data: bytes
    future: Any
    number: int = 0


class Job[T]:
    """Something to be done in the thread, and who waits for it."""

    def __init__(self, function: Callable[[], T]) -> None:
        self.future: Future[T] = Future()
        self._function = function

    def run(self) -> None:
        """Do it and tell the result."""
        try:
            finish(self.future, self._function())
        except (Error, RefusedError) as error:
            self.abandon(error)
        except Exception as error:  # a bug, and the core may be half changed: the thread ends
            self.abandon(InternalError(f"the store stopped: {error!r}"))
            raise

    def abandon(self, error: Exception) -> None:
        """It was not done."""
        with contextlib.suppress(InvalidStateError):
            self.future.set_exception(error)


def finish[T](future: Future[T], result: T) -> None:
    """Answer, unless nobody waits any more: that can change at any moment."""
    with contextlib.suppress(InvalidStateError):
        future.set_result(result)


class Listener(Protocol):
    """What the thread tells; called in the thread, must hand over and return."""

    def answered(self, answers: Sequence[tuple[Proposal, Outcome]], took_us: int) -> None:
        """These proposals are done."""
        ...

    def send(self, frames: Sequence[tuple[str, bytes]]) -> None:
        """Frames for other members."""
        ...

    def changed(self, view: ClusterView) -> None:
        """Leader, term or members are not what they were."""
        ...

    def snapshot_wanted(self, member: str) -> None:
        """A member needs a copy of the state; ``Raft.snapshot_ended`` is owed for it."""
        ...

    def alignment_wanted(self, member: str) -> None:
        """A member was migrated at another place of the log, and needs a copy of the state."""
        ...

    def failed(self, error: Error) -> None:
        """The disk is gone; the thread ends."""
        ...


class Replica:
    """One member of the cluster. Everything but ``enqueue`` … ``close`` runs in its thread."""

    core_kind: type[Raft] = Raft

    def __init__(
        self,
        disk: Disk,
        listener: Listener,
        *,
        clock: Clock,
        draw: Callable[[int], int],
    ) -> None:
        """Take up what the open disk holds; ``start`` begins."""
        self.disk = disk
        self._listener = listener
        self._clock = clock
        self._draw = draw
        self.core = self._make_core()
        self.requests = Requests(self.core, stream=clock.wall_us())
        self._proposals: dict[int, Proposal] = {}
        self._proposal_number = draw(2**60) + 1
        self._barriers: dict[int, Future[None]] = {}
        self._confirmed: list[tuple[int, Future[None]]] = []
        self._changes: list[tuple[int, int, Future[None]]] = []  # of members: (index, term, …)
        self._view: ClusterView | None = None
        self._other_epochs: dict[str, int] = {}
        """The members whose frames were dropped for their epoch."""
        self.is_alone = False
        """The core's ``is_alone`` after the last work; the short way does not change it."""
        self._tick_at_us = 0
        self._busy_since_us: int | None = None
        self._voter_stalled_until_us = 0
        self._delay_until_us = 0
        self.is_stall_announced = False
        """The event loop is telling the others that this thread waits for the disk."""
        self._heard: dict[str, tuple[int, int]] = {}  # as leader: (heartbeat, when) of each member
        # Guards the four below; the thread waits on it. Held for list operations only.
        self._wake = threading.Condition()
        self._queue: list[Proposal] = []
        self._frames: list[tuple[str, bytes]] = []
        self._jobs: list[Job[Any]] = []
        self._closing = False
        self.started: Future[None] = Future()
        """Done when a member that is alone leads and has everything applied; or what failed."""
        self.is_full = False
        """The disk is full: this member says nothing until it can write again."""
        self._thread = threading.Thread(target=self._run, name="store-writer", daemon=True)

    def _make_core(self) -> Raft:
        disk = self.disk
        return self.core_kind(
            disk.identity,
            Log(disk, runs=disk.terms(), last=disk.log_last),
            term=disk.term,
            vote=disk.vote,
            commit=disk.applied,
            memberships=disk.memberships(),
            draw=self._draw,
        )

    # --- for other threads ------------------------------------------------------------------------

    def start(self) -> None:
        """Begin; see ``started``."""
        self._thread.start()

    def enqueue(self, proposal: Proposal) -> bool:
        """Take a command; False when the store is being closed."""
        with self._wake:
            if not self._closing:
                self._queue.append(proposal)
                self._wake.notify()
            return not self._closing

    def withdraw(self, proposal: Proposal) -> bool:
        """Take a command back if the thread has not begun it."""
        with self._wake:
            try:
                self._queue.remove(proposal)
            except ValueError:
                return False
            return True

    def receive(self, sender: str, frame: bytes) -> None:
        """Take a frame of another member."""
        with self._wake:
            if len(self._frames) < INBOX_MAX and not self._closing:
                self._frames.append((sender, frame))
                self._wake.notify()

    def call[T](self, function: Callable[[], T]) -> Future[T]:
        """Run something in the thread, between two writes."""
        job = Job(function)
        with self._wake:
            if not self._closing:
                self._jobs.append(job)
                self._wake.notify()
                return job.future
        job.abandon(ConnectionError("the store is closed"))
        return job.future

    def stalled_s(self) -> float:
        """Return how long the thread has been at its present write, or 0 if it is idle."""
        since_us = self._busy_since_us
        return 0 if since_us is None else (self._clock.monotonic_us() - since_us) / 1e6

    def is_voter_stalled(self) -> bool:
        """Return whether another voter has just said that it waits for its disk."""
        return self._clock.monotonic_us() < self._voter_stalled_until_us

    def busy_frames(self) -> list[tuple[str, bytes]]:
        """Return the frames that announce a stall. Nobody waits for a learner's disk."""
        view = self._view
        if view is None or not (view.is_leader or view.member in view.membership.voters):
            return []
        frame = self._frame(self.core.busy(self.stalled_s()))
        return [(member, frame) for member in view.membership.everyone if member != view.member]

    def term_led_by_sender(self, frame: bytes) -> int:
        """Return the term of a leader's frame, or 0 for any other frame."""
        try:
            epoch, _, message = _decoder.decode(frame)
        except msgspec.DecodeError:
            return 0
        return message.term if isinstance(message, Append) and epoch == self.disk.epoch else 0

    def note_delay(self, delay_s: float) -> None:
        """Note that a write to this disk has taken so long, and remember the slowest recent one."""
        now_us = self._clock.monotonic_us()
        if delay_s >= self.core.own_delay_s or now_us > self._delay_until_us:
            self.core.own_delay_s = delay_s
            self._delay_until_us = now_us + round((DELAY_KEPT_S + 2 * delay_s) * 1e6)

    def close(self) -> None:
        """Write what is queued, if nobody else is needed for it, and end the thread."""
        with self._wake:
            self._closing = True
            self._wake.notify()
        if self._thread.ident is not None:
            self._thread.join()

    # --- the thread -------------------------------------------------------------------------------

    def _run(self) -> None:
        # With mq-deadline or BFQ, this thread's small writes go ahead of the jobs' large ones.
        with contextlib.suppress(psutil.Error, OSError):
            psutil.Process(threading.get_native_id()).ionice(psutil.IOPRIO_CLASS_RT, 7)
        try:
            if self.core.membership.voters == (self.core.member,):
                self.core.campaign()
                self._work(retries=False)
            self._show()
            finish(self.started, None)
            while self._round():
                pass
            text = "the store was closed while the command waited; it may still happen"
            self._abandon(TimeoutError(text, certain=False))
        except Error as error:
            self._fail(error)
        except Exception as error:  # the thread's root: callers must hear of it
            log.exception("the store stopped")
            self._fail(InternalError(f"the store stopped: {error!r}"))
        finally:
            self._busy_since_us = None

    def _fail(self, error: Error) -> None:
        with contextlib.suppress(InvalidStateError):
            self.started.set_exception(error)
        self._listener.failed(error)
        self._abandon(error)

    def _abandon(self, error: Error) -> None:
        """Answer everybody who still waits."""
        with self._wake:
            self._closing = True
            waiting, self._queue = [*self._proposals.values(), *self._queue], []
            jobs, self._jobs = self._jobs, []
        self._listener.answered([(each, Outcome(error=error)) for each in waiting], 0)
        for job in jobs:
            job.abandon(error)

    def _round(self) -> bool:
        """Wait for something and do it; False at the end."""
        self._busy_since_us = None
        batch, frames, jobs = self._take()
        self._busy_since_us = self._clock.monotonic_us()
        if not (batch or frames or jobs) and self._closing:
            return False
        if batch and self.is_alone and not (frames or jobs):
            self._commit_alone(batch)
            return True
        for sender, frame in frames:
            self._step(sender, frame)
        for job in jobs:
            job.run()
        for proposal in batch:
            self._proposal_number += 1
            proposal.number = self._proposal_number
            self._proposals[proposal.number] = proposal
            self.requests.propose(proposal.number, proposal.data)
        self._tick()
        self._work(retries=True)
        return True

    def _take(self) -> tuple[list[Proposal], list[tuple[str, bytes]], list[Job[Any]]]:
        """Wait for work or the next tick, and take what is there."""
        with self._wake:
            if not (self._queue or self._frames or self._jobs or self._closing):
                self._wake.wait(self._idle_s())
            batch, self._queue = self._queue[:BATCH_MAX], self._queue[BATCH_MAX:]
            frames, self._frames = self._frames, []
            jobs, self._jobs = self._jobs, []
            return batch, frames, jobs

    def _idle_s(self) -> float | None:
        """How long nothing can happen by itself; None: for ever, a lone member needs no clock."""
        if self.is_alone:
            return None
        if self._is_idle_learner():
            return IDLE_LEARNER_TICK_S
        return max(0, self._tick_at_us - self._clock.monotonic_us()) / 1e6

    def _is_idle_learner(self) -> bool:
        core, voters = self.core, self.core.membership.voters
        # The learner beside a lone voter is its successor.
        is_learner = len(voters) > 1 and core.member not in voters and not core.may_campaign
        return is_learner and core.leader in core.connected and not self.requests.are_waiting

    def _tick(self) -> None:
        now_us = self._clock.monotonic_us()
        if now_us < self._tick_at_us:
            return
        # One tick however late we are: while this thread did not run, silence proves nothing.
        self._tick_at_us = max(self._tick_at_us + TICK_US, now_us + TICK_US // 2)
        self.core.tick()
        self.requests.tick()
        if not self.core.progress:
            self._heard.clear()
        for member, progress in self.core.progress.items():
            if self._heard.get(member, (-1, 0))[0] != progress.round:
                self._heard[member] = progress.round, now_us

    def _commit_alone(self, batch: list[Proposal]) -> None:
        started_us = self._clock.monotonic_us()
        try:
            outcomes = self.disk.commit([(each.command, each.data) for each in batch])
        except StorageFullError as error:
            outcomes = [Outcome(error=error)] * len(batch)
        except Exception as error:
            failure = error if isinstance(error, Error) else InternalError(f"{error!r}")
            self._listener.failed(failure)  # First: who hears of it must be refused from now on.
            self._listener.answered([(each, Outcome(error=failure)) for each in batch], 0)
            raise
        else:
            self.core.commit_alone(len(batch))
            if self.disk.log_first > self.core.log.first:
                self.core.log.forget_before(self.disk.log_first)
        took_us = self._clock.monotonic_us() - started_us
        self._listener.answered(list(zip(batch, outcomes, strict=True)), took_us)

    def _step(self, sender: str, frame: bytes) -> None:
        try:
            epoch, migrated_at, message = _decoder.decode(frame)
        except msgspec.DecodeError as error:
            log.warning("a frame was not understood", member=sender, error=str(error))
            return
        if epoch != self.disk.epoch and not self._adopt_epoch(sender, epoch):
            return
        if migrated_at != self.disk.migrated_at and self._follows_by_log(sender):
            self._listener.alignment_wanted(sender)
        if isinstance(message, Busy):
            self._voter_stalled_until_us = self._clock.monotonic_us() + round(SILENT_S * 1e6)
        if isinstance(message, Request):
            self.requests.step(sender, message)
        else:
            self.core.step(sender, message)

    def _follows_by_log(self, member: str) -> bool:
        """Return whether we lead a member that gets no copy of the state for being behind."""
        progress = self.core.progress.get(member)
        return progress is not None and progress.match >= self.disk.migrated_at

    def _adopt_epoch(self, sender: str, epoch: int) -> bool:
        """Whether to listen to a member of another epoch: only one that is new here may."""
        if not self.core.membership.everyone and epoch > self.disk.epoch:
            self.disk.set_epoch(epoch)
            return True
        if self._other_epochs.get(sender) != epoch:
            self._other_epochs[sender] = epoch
            log.error(
                "a member of another epoch is not listened to: the older one has to join again",
                member=sender,
                its_epoch=epoch,
                epoch=self.disk.epoch,
            )
        return False

    def _work(self, *, retries: bool) -> None:
        """Do what the core wants until it wants nothing."""
        while True:
            self._send(self.requests.flush())
            ready = self.core.ready()
            if ready is None:
                break
            self._send(ready.early)
            started_us = self._clock.monotonic_us()
            applied = self._store(ready, retries=retries)
            if applied is None:
                return
            self.note_delay(self.stalled_s())
            self._busy_since_us = self._clock.monotonic_us()
            self.core.stored()
            self._answer(applied, self._clock.monotonic_us() - started_us)
            self._send(ready.late)
            for token, index in self.requests.confirmed(ready.reads):
                if barrier := self._barriers.pop(token, None):
                    self._confirmed.append((index, barrier))
            for member in ready.snapshots:
                self.core.snapshot_begun(member, self.disk.applied)
                self._listener.snapshot_wanted(member)
            self._forget_log()
        self.is_alone = self.core.is_alone
        self._show()  # First: who waits for a change of the members must find it in the view.
        self._release_barriers()

    def _store(self, ready: Ready, *, retries: bool) -> list[tuple[Entry, Outcome]] | None:
        """Write; None when the disk stayed full until the store was closed."""
        while True:
            try:
                applied = self.disk.store(ready)
            except StorageFullError:
                if not retries:
                    raise
                if not self.is_full:
                    log.warning("disk is full: this member waits for space")
                self.is_full = True
                with self._wake:
                    if self._closing or self._wake.wait_for(lambda: self._closing, RETRY_S):
                        return None
            else:
                self.is_full = False
                return applied

    def _answer(self, applied: list[tuple[Entry, Outcome]], took_us: int) -> None:
        self.requests.applied([entry for entry, _ in applied])
        answers = [
            (proposal, outcome)
            for entry, outcome in applied
            if entry.proposal and (proposal := self._proposals.pop(entry.proposal, None))
        ]
        if answers:
            self._listener.answered(answers, took_us)

    def _send(self, messages: Sequence[tuple[str, Message | Request]]) -> None:
        if messages:
            self._listener.send([(member, self._frame(each)) for member, each in messages])

    def _frame(self, message: Message | Request) -> bytes:
        return _encoder.encode((self.disk.epoch, self.disk.migrated_at, message))

    def _forget_log(self) -> None:
        core, disk = self.core, self.disk
        disk.keep_from = (
            core.keep_from(disk.applied, kept=LOG_ROWS_KEPT, kept_max=LOG_ROWS_MAX)
            if core.progress
            else None
        )
        if disk.log_first > core.log.first:
            core.log.forget_before(disk.log_first)

    def _release_barriers(self) -> None:
        if self._confirmed:
            for index, barrier in self._confirmed:
                if index <= self.disk.applied:
                    finish(barrier, None)
            self._confirmed = [each for each in self._confirmed if not each[1].done()]
        for index, term, change in self._changes:
            if index <= self.disk.applied:
                if self.core.log.term_at(index) == term:
                    finish(change, None)
                else:
                    with contextlib.suppress(InvalidStateError):
                        change.set_exception(ConflictError("another leader came first"))
        self._changes = [each for each in self._changes if not each[2].done()]

    def _show(self) -> None:
        """Tell who leads and who belongs to us, if that is new."""
        core = self.core
        view = self._view
        if view is None or (view.leader, view.term, view.membership_index) != (
            core.leader,
            core.term,
            core.membership_index,
        ):
            self._view = ClusterView(
                member=core.member,
                leader=core.leader,
                term=core.term,
                membership=core.membership,
                membership_index=core.membership_index,
            )
            self._listener.changed(self._view)

    # --- jobs for ``call`` ------------------------------------------------------------------------

    def set_standing(self, *, stands: bool) -> None:
        """Whether this member may lead while others can."""
        self.core.stands = stands

    def give_up(self, proposal: Proposal) -> bool:
        """Forget a command; whether it surely did not and will not happen."""
        is_undone = self.requests.withdraw(proposal.number)
        if self._proposals.pop(proposal.number, None) is not None:
            error = TimeoutError("nobody waits for the command any more", certain=is_undone)
            self._listener.answered([(proposal, Outcome(error=error))], 0)
        return is_undone

    def member_states(self) -> list[MemberState]:
        """All members as the leader sees them.

        Raises:
            RefusedError: this member does not lead.
        """
        core, now_us = self.core, self._clock.monotonic_us()
        if core.role is not Role.LEADER:
            raise RefusedError("this member does not lead")
        states = []
        for member in core.membership.everyone:
            progress = core.progress.get(member)
            heard_us = self._heard.get(member, (0, now_us))[1] if progress else now_us
            behind = core.log.last - progress.match if progress else 0
            silent_s = (now_us - heard_us) / 1e6
            has_answered = progress is None or progress.match > 0
            states.append(
                MemberState(
                    member=member, behind=behind, silent_s=silent_s, has_answered=has_answered
                )
            )
        return states

    def barrier(self, done: Future[None]) -> None:
        """Finish the future when everything committed until now is applied here."""
        self._proposal_number += 1
        self._barriers = {
            token: each for token, each in self._barriers.items() if not each.cancelled()
        }
        self._barriers[self._proposal_number] = done
        self.requests.read(self._proposal_number)

    def change_members(self, previous_index: int, new: Membership, done: Future[None]) -> None:
        """Propose a membership; the future finishes when it is committed and applied here."""
        self._changes.append((self.core.change(previous_index, new), self.core.term, done))

    def install(self, path: Path) -> bool:
        """Replace our state by a copy of the leader's; False when we do not need it."""
        copy = snapshot.inspect(path)
        try:
            if not self.core.wants_snapshot(copy.index, copy.term):
                self.disk.align(path, copy)
                return False
            log.info("state is replaced by the leader's", log_index=copy.index)
            self.disk.replace(path)
        except InternalError as error:
            raise RuntimeError(f"half replaced: {error}") from error  # Not to be gone on with.
        self.core.restored(copy.index, copy.term, (copy.membership_index, copy.membership))
        unknown = [self._proposals.pop(number, None) for number in self.requests.restored()]
        late = TimeoutError("the state was replaced while the command waited", certain=False)
        answers = [(each, Outcome(error=late)) for each in unknown if each is not None]
        self._listener.answered(answers, 0)
        return True
