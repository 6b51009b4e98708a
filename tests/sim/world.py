"""A whole cluster in one process under virtual time: every run is its seed.

Members are the real cores and request carriers of ``hostd.store.raft`` on simulated disks. The world
loses, delays, reorders and repeats messages, cuts links (also one way), pauses and kills members,
stalls their disks, cuts the power of all, changes members, moves the leadership, drops logs and sends snapshots. Each
seed draws its own mix (swarm testing). After every step the invariants are checked:

- one leader per term, and it has every committed entry;
- all members apply the same entry at the same place, and no command twice;
- a confirmed read is not stale;
- in the end, when the faults have ceased: everybody has everything, and everybody who asked for
  something and still lives has an answer.
"""

from __future__ import annotations

import heapq
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import msgspec

from hostd.store.raft import Entry, Kind, Log, Membership, Message, Raft, Ready, RefusedError, Role
from hostd.store.raft.requests import Request, Requests

TICK_MS = 50


class ViolationError(AssertionError):
    """An invariant does not hold."""


@dataclass(frozen=True)
class Mix:
    """How rough a run is. Probabilities are per message, rates per virtual second."""

    members: int = 3
    seconds: float = 8.0
    loss: float = 0.02
    twice: float = 0.02
    delay_ms: float = 5.0
    slow: float = 0.02
    """Probability of a delay fifty times as long: these messages arrive out of order."""
    disk_ms: float = 1.0
    stalls: float = 0.0
    """Probability that a sync takes up to five seconds."""
    cuts: float = 0.3
    pauses: float = 0.1
    crashes: float = 0.2
    power_cuts: float = 0.03
    changes: float = 0.2
    transfers: float = 0.1
    commands: float = 30.0
    reads: float = 10.0
    kept: int = 40
    """Log entries that stay behind what was applied."""

    @classmethod
    def draw(cls, chance: random.Random) -> Mix:
        """A mix of its own for each seed: some faults often, some never."""

        def rate(*choices: float) -> float:
            return chance.choice(choices)

        return cls(
            members=chance.choice((1, 2, 3, 3, 3, 4, 5, 5)),
            loss=rate(0, 0.01, 0.1, 0.3),
            twice=rate(0, 0.02, 0.2),
            delay_ms=rate(1, 5, 30),
            slow=rate(0, 0.02, 0.1),
            disk_ms=rate(0.1, 2, 20),
            cuts=rate(0, 0.3, 1),
            pauses=rate(0, 0.2, 0.5),
            crashes=rate(0, 0.3, 1),
            power_cuts=rate(0, 0, 0.1),
            changes=rate(0, 0.3, 1.5),
            transfers=rate(0, 0.1, 0.5),
            commands=rate(5, 30, 80),
            reads=rate(0, 10),
            kept=chance.choice((2, 20, 1000)),
            stalls=rate(0, 0, 0.005, 0.03),
        )


@dataclass
class Disk:
    """What a member has written. Entries and votes are synced; what was applied may be lost."""

    term: int = 0
    vote: str = ""
    base: tuple[int, int] = (0, 0)
    entries: list[Entry] = field(default_factory=list)
    applied: int = 0
    synced: int = 0
    memberships: list[tuple[int, Membership]] = field(default_factory=list)
    """Those applied, oldest first."""

    @property
    def last(self) -> int:
        return self.base[0] + len(self.entries)

    def read(self, first: int, last: int) -> Sequence[Entry]:
        assert first > self.base[0], (first, self.base)
        return self.entries[first - self.base[0] - 1 : last - self.base[0]]

    def runs(self) -> list[tuple[int, int]]:
        found = [self.base]
        for index, entry in enumerate(self.entries, self.base[0] + 1):
            if entry.term != found[-1][1]:
                found.append((index, entry.term))
        return found

    def known_memberships(self) -> list[tuple[int, Membership]]:
        """The one in force at ``applied`` and those after it in the log."""
        base = [each for each in self.memberships if each[0] <= self.applied][-1:]
        later = [
            (index, msgspec.json.decode(entry.data, type=Membership))
            for index, entry in enumerate(self.entries, self.base[0] + 1)
            if entry.kind == Kind.MEMBERSHIP and index > self.applied
        ]
        return base + later


class Member:
    """One process with its disk; the disk outlives it."""

    def __init__(self, world: World, name: str, membership: Membership) -> None:
        self.world, self.name = world, name
        self.disk = Disk(memberships=[(0, membership)])
        self.is_up = False
        self.is_paused = False
        self.epoch = 0
        self.sync_ms = 0.0
        """What each sync of this member takes in addition."""
        self.writing_since = 0.0
        self.inbox: list[tuple[str, Any]] = []
        self.writing: Ready | None = None
        self.start()

    def start(self) -> None:
        disk = self.disk
        self.epoch += 1
        self.is_up, self.is_paused, self.writing, self.inbox = True, False, None, []
        self.core = Raft(
            self.name,
            Log(disk, runs=disk.runs(), last=disk.last),
            term=disk.term,
            vote=disk.vote,
            commit=disk.applied,
            memberships=disk.known_memberships(),
            draw=self.world.chance.randrange,
        )
        self.requests = Requests(self.core, stream=self.epoch)
        self.proposals: set[int] = set()
        self.reads: dict[int, int] = {}  # token: what was committed when it was asked
        self.world.after(self.world.chance.uniform(0, TICK_MS), self._tick, self.epoch)

    def stop(self, *, is_power_cut: bool) -> None:
        """End the process. A power cut also takes what was written and not synced."""
        self.is_up = False
        if is_power_cut:
            self.disk.applied = self.world.chance.randint(self.disk.synced, self.disk.applied)

    def _tick(self, epoch: int) -> None:
        if not self.is_up or epoch != self.epoch:
            return
        self.world.after(TICK_MS, self._tick, epoch)
        stalled_ms = self.world.now - self.writing_since
        if self.writing is not None and not self.is_paused and stalled_ms > 2 * TICK_MS:
            others = [each for each in self.core.membership.everyone if each != self.name]
            self._send([(each, self.core.busy(stalled_ms / 1000)) for each in others])
        if self.writing is None and not self.is_paused:
            self.core.tick()
            self.requests.tick()
            self.work()

    def receive(self, sender: str, message: Any) -> None:
        if self.is_up:
            self.inbox.append((sender, message))
            self.work()

    def work(self) -> None:
        """Take all messages and begin one write, unless one is under way."""
        if self.writing is not None or self.is_paused or not self.is_up:
            return
        inbox, self.inbox = self.inbox, []
        for sender, message in inbox:
            if isinstance(message, Request):
                self.requests.step(sender, message)
            elif isinstance(message, Snapshot):
                self._install(message)
            else:
                self.core.step(sender, message)
            self.world.check_leader(self)
        self._send(self.requests.flush())
        ready = self.core.ready()
        if ready is None:
            return
        self.writing = ready
        self._send(ready.early)
        if self.world.fault == "answers first":
            self._send(ready.late)
        must_sync = bool(ready.entries) or ready.is_vote_new
        took = self.sync_ms + self.world.draw_sync_ms() if must_sync else 0.01
        self.writing_since = self.world.now
        self.world.after(took, self._written, (self.epoch, ready, must_sync))

    def _written(self, write: tuple[int, Ready, bool]) -> None:
        epoch, ready, must_sync = write
        if not self.is_up or epoch != self.epoch:
            return
        disk, fault = self.disk, self.world.fault
        if fault != "vote unsaved":
            disk.term, disk.vote = ready.term, ready.vote
        if ready.entries:
            del disk.entries[ready.first - disk.base[0] - 1 :]
            if fault != "log unsynced" or self.world.chance.random() < 0.9:
                disk.entries.extend(ready.entries)
        self._apply(ready.committed)
        if must_sync:
            disk.synced = disk.applied
            self.core.own_delay_s = (self.world.now - self.writing_since) / 1000
        self.writing = None
        self.core.stored()
        self.world.check_leader(self)
        if fault != "answers first":
            self._send(ready.late)
        for token, index in self.requests.confirmed(ready.reads):
            self.world.check_read(self, token, index)
        for member in ready.snapshots:
            self._send_snapshot(member)
        self._drop_log()
        self.work()

    def _apply(self, entries: Sequence[Entry]) -> None:
        disk = self.disk
        if list(disk.read(disk.applied + 1, disk.applied + len(entries))) != list(entries):
            raise ViolationError(f"{self.name} applies what is not on its disk")
        for entry in entries:
            disk.applied += 1
            self.world.check_applied(self, disk.applied, entry)
            if entry.kind == Kind.MEMBERSHIP:
                new = msgspec.json.decode(entry.data, type=Membership)
                disk.memberships.append((disk.applied, new))
            self.proposals.discard(entry.proposal)
        self.requests.applied(entries)

    def _drop_log(self) -> None:
        disk, kept = self.disk, self.world.mix.kept
        first = min(
            self.core.keep_from(disk.applied, kept=kept, kept_max=4 * kept), disk.synced + 1
        )
        if first > disk.base[0] + 1:
            term = disk.entries[first - disk.base[0] - 2].term
            del disk.entries[: first - disk.base[0] - 1]
            disk.base = (first - 1, term)
            self.core.log.forget_before(first)

    def _send(self, messages: Sequence[tuple[str, Message | Request]]) -> None:
        for member, message in messages:
            self.world.send(self.name, member, message)

    def _send_snapshot(self, member: str) -> None:
        disk, index = self.disk, self.disk.applied
        term = self.core.log.term_at(index)
        assert term is not None
        self.core.snapshot_begun(member, index)
        membership = [each for each in disk.memberships if each[0] <= index][-1]
        copy = Snapshot(self.world.count, self.name, self.epoch, index, term, membership)
        self.world.send(self.name, member, copy)
        self.world.after(4_000, self.world.snapshot_lost, (copy, member))

    def _install(self, copy: Snapshot) -> None:
        if self.core.wants_snapshot(copy.index, copy.term):
            disk = self.disk
            disk.base, disk.entries = (copy.index, copy.term), []
            disk.applied = disk.synced = copy.index
            disk.memberships = [copy.membership]
            self.core.restored(copy.index, copy.term, copy.membership)
            self.proposals -= set(self.requests.restored())
        self.world.snapshot_ended(copy, self.name)


@dataclass(frozen=True)
class Snapshot:
    """A copy of the state; its content is the world's list of chosen entries."""

    number: int
    sender: str
    epoch: int
    index: int
    term: int
    membership: tuple[int, Membership]


class World:
    """Time, network, faults and the checks."""

    def __init__(self, seed: int, mix: Mix | None = None, *, fault: str = "") -> None:
        """Set up the cluster.

        Args:
            seed: decides everything.
            mix: how rough it is; otherwise the seed draws it.
            fault: a mistake of the caller of the core: "answers first", "vote unsaved" or
                "log unsynced".
        """
        self.chance = random.Random(seed)
        self.mix = mix or Mix.draw(self.chance)
        self.fault = fault
        self.now = 0.0
        self.events: list[tuple[float, int, Callable[[Any], None], Any]] = []
        self.count = 0
        self.cut: set[tuple[str, str]] = set()
        self.last_request: dict[tuple[str, str], float] = {}
        self.chosen: list[Entry] = [Entry(0)]
        self.done: set[int] = set()
        self.leaders: dict[int, str] = {}
        self.copies_done: set[int] = set()
        self.submitted = 0
        self.reads_confirmed = 0
        self.is_calm = False
        names = [f"m{n}" for n in range(self.mix.members)]
        founders = Membership(voters=tuple(names))
        self.members = {name: Member(self, name, founders) for name in names}
        self.born = len(names)

    # --- time and network -------------------------------------------------------------------------

    def after(self, delay_ms: float, action: Callable[[Any], None], argument: Any) -> None:
        self.count += 1
        heapq.heappush(self.events, (self.now + delay_ms, self.count, action, argument))

    def draw_sync_ms(self) -> float:
        if self.mix.stalls and not self.is_calm and self.chance.random() < self.mix.stalls:
            return self.chance.uniform(200, 5_000)
        return self.chance.expovariate(1 / self.mix.disk_ms)

    def send(self, sender: str, receiver: str, message: Any) -> None:
        mix, chance = self.mix, self.chance
        is_request = isinstance(message, Request)
        if (sender, receiver) in self.cut or (not self.is_calm and chance.random() < mix.loss):
            return
        copies = 1
        if not self.is_calm and not is_request and chance.random() < mix.twice:
            copies = 2
        for _ in range(copies):
            delay = chance.expovariate(1 / mix.delay_ms)
            if not self.is_calm and chance.random() < mix.slow:
                delay *= 50
            if isinstance(message, Snapshot):
                delay *= 20
            at = self.now + delay
            if is_request:  # The transport keeps the order of each connection.
                at = max(at, self.last_request.get((sender, receiver), 0.0))
                self.last_request[sender, receiver] = at
            self.after(at - self.now, self._deliver, (sender, receiver, message))

    def _deliver(self, parcel: tuple[str, str, Any]) -> None:
        sender, receiver, message = parcel
        if receiver in self.members and (sender, receiver) not in self.cut:
            self.members[receiver].receive(sender, message)

    def snapshot_lost(self, parcel: tuple[Snapshot, str]) -> None:
        """What the sender learns when a copy did not arrive; too late if it did."""
        copy, receiver = parcel
        if copy.number not in self.copies_done:
            self.snapshot_ended(replace(copy, index=0), receiver)

    def snapshot_ended(self, copy: Snapshot, receiver: str) -> None:
        sender = self.members.get(copy.sender)
        self.copies_done.add(copy.number)
        if sender is not None and sender.is_up and sender.epoch == copy.epoch:
            if sender.writing is not None or sender.is_paused:
                self.after(5, self._retry_ended, (copy, receiver))
                return
            sender.core.snapshot_ended(receiver, copy.index)
            sender.work()

    def _retry_ended(self, parcel: tuple[Snapshot, str]) -> None:
        self.snapshot_ended(*parcel)

    # --- invariants -------------------------------------------------------------------------------

    def check_leader(self, member: Member) -> None:
        core = member.core
        if core.role is not Role.LEADER:
            return
        known = self.leaders.setdefault(core.term, member.name)
        if known != member.name:
            raise ViolationError(f"{known} and {member.name} lead in term {core.term}")
        last = len(self.chosen) - 1
        term = self.chosen[last].term
        if core.log.first <= last and term <= core.term and core.log.term_at(last) != term:
            raise ViolationError(f"leader {member.name} lacks committed entry {last}")

    def check_applied(self, member: Member, index: int, entry: Entry) -> None:
        if index < len(self.chosen):
            if self.chosen[index] != entry:
                raise ViolationError(f"{member.name} applied something else at {index}")
            return
        self.chosen.append(entry)
        if entry.proposal in self.done:
            raise ViolationError(f"command {entry.proposal} happened twice")
        if entry.proposal:
            self.done.add(entry.proposal)

    def check_read(self, member: Member, token: int, index: int) -> None:
        committed = member.reads.pop(token)
        self.reads_confirmed += 1
        if index < committed:
            raise ViolationError(f"{member.name} read at {index}, {committed} was committed")

    # --- what happens -----------------------------------------------------------------------------

    def repeat(self, rate: float, action: Callable[[], None]) -> None:
        """Do something so many times a virtual second, at random moments, until it is calm."""
        if rate:

            def again(_: Any) -> None:
                if not self.is_calm:
                    action()
                    self.after(self.chance.expovariate(rate / 1000), again, None)

            self.after(self.chance.expovariate(rate / 1000), again, None)

    def any_member(self) -> Member:
        return self.members[self.chance.choice(sorted(self.members))]

    def idle_leader(self) -> Member | None:
        """A member that believes it leads and is not writing."""
        found = [
            each
            for each in self.members.values()
            if each.is_up
            and each.writing is None
            and not each.is_paused
            and each.core.role is Role.LEADER
        ]
        return self.chance.choice(found) if found else None

    def submit(self) -> None:
        member = self.any_member()
        if member.is_up:
            self.submitted += 1
            member.proposals.add(self.submitted)
            member.requests.propose(self.submitted, b"%d" % self.submitted)
            member.work()

    def read(self) -> None:
        member = self.any_member()
        if member.is_up:
            self.submitted += 1
            member.reads[self.submitted] = len(self.chosen) - 1
            member.requests.read(self.submitted)
            member.work()

    def crash(self) -> None:
        member = self.any_member()
        if member.is_up:
            member.stop(is_power_cut=self.chance.random() < 0.5)
            self.after(self.chance.uniform(10, 3_000), self._restart, member)

    def _restart(self, member: Member) -> None:
        if not member.is_up and member.name in self.members:
            member.start()

    def cut_power(self) -> None:
        for member in self.members.values():
            if member.is_up:
                member.stop(is_power_cut=True)
            self.after(self.chance.uniform(10, 1_000), self._restart, member)

    def pause(self) -> None:
        member = self.any_member()
        member.is_paused = True
        self.after(self.chance.uniform(10, 3_000), self._resume, member)

    def _resume(self, member: Member) -> None:
        member.is_paused = False
        member.work()

    def cut_links(self) -> None:
        """Separate some members from the others, in one direction or both, for a while."""
        side = {name for name in sorted(self.members) if self.chance.random() < 0.4}
        pairs = {(a, b) for a in side for b in sorted(self.members) if b not in side}
        shape = self.chance.randrange(3)
        links = (pairs if shape != 1 else set()) | (
            {(b, a) for a, b in pairs} if shape != 2 else set()
        )
        self.cut |= links
        self.after(self.chance.uniform(50, 4_000), self._heal, links)

    def _heal(self, links: set[tuple[str, str]]) -> None:
        self.cut -= links

    def transfer(self) -> None:
        if leader := self.idle_leader():
            self._try(leader, lambda: leader.core.transfer(self.any_member().name))

    def change(self) -> None:
        """Add a learner, or make a learner a voter, or the other way, or remove somebody."""
        leader = self.idle_leader()
        if leader is None:
            return
        now, chance = leader.core.membership, self.chance
        voters, learners = list(now.voters), list(now.learners)
        match chance.randrange(4):
            case 0 if len(now.everyone) < 6:
                name = f"m{self.born}"
                self.born += 1
                self.members[name] = Member(self, name, Membership())
                learners.append(name)
            case 1 if learners:
                voters.append(learners.pop(chance.randrange(len(learners))))
            case 2 if len(voters) > 1:
                learners.append(voters.pop(chance.randrange(len(voters))))
            case 3 if len(now.everyone) > 2:
                group = chance.choice([each for each in (voters, learners) if each])
                group.pop(chance.randrange(len(group)))
            case _:
                return
        new = Membership(tuple(voters), tuple(learners))
        index = leader.core.membership_index - (chance.random() < 0.05)
        self._try(leader, lambda: leader.core.change(index, new))

    def _try(self, leader: Member, action: Callable[[], object]) -> None:
        try:
            action()
        except RefusedError:
            return
        self.check_leader(leader)
        leader.work()

    # --- a run ------------------------------------------------------------------------------------

    def run_until(self, end_ms: float, done: Callable[[], bool] | None = None) -> bool:
        """Play events up to a moment, or until something holds; whether it does."""
        while self.events and self.events[0][0] <= end_ms:
            self.now, _, action, argument = heapq.heappop(self.events)
            action(argument)
            if done is not None and self.count % 16 == 0 and done():
                return True
        self.now = end_ms
        return done is not None and done()

    def calm(self) -> None:
        """End all faults."""
        self.is_calm = True
        self.cut = set()
        for member in self.members.values():
            if member.is_up:
                self._resume(member)
            else:
                member.start()

    def is_settled(self) -> bool:
        """Whether the members agree on everything and nobody waits."""
        leaders = [each for each in self.members.values() if each.core.role is Role.LEADER]
        if not leaders:
            return False
        leader = max(leaders, key=lambda each: each.core.term)
        inside = [self.members[name] for name in leader.core.membership.everyone]
        last = leader.core.log.last
        return all(
            each.disk.applied == last and not each.proposals and not each.reads for each in inside
        )

    def run(self) -> World:
        """The whole story of this seed."""
        mix = self.mix
        for rate, action in (
            (mix.commands, self.submit),
            (mix.reads, self.read),
            (mix.crashes, self.crash),
            (mix.power_cuts, self.cut_power),
            (mix.pauses, self.pause),
            (mix.cuts, self.cut_links),
            (mix.changes, self.change),
            (mix.transfers, self.transfer),
        ):
            self.repeat(rate, action)
        self.run_until(mix.seconds * 1_000)
        self.calm()
        if not self.run_until(self.now + 30_000, self.is_settled):
            raise ViolationError(f"not settled 30 s after the last fault: {self.story()}")
        return self

    def story(self) -> str:
        """Who stands where."""
        return "; ".join(
            f"{name} {each.core.role} term {each.core.term} log {each.core.log.first}.."
            f"{each.core.log.last} applied {each.disk.applied} waits {len(each.proposals)}"
            f"+{len(each.reads)} members {each.core.membership}"
            for name, each in self.members.items()
        )
