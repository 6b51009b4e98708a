"""The thread of a member whose log is in etcd: ``Replica`` with ``Member`` as its core."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass
from pathlib import Path

from hostd.store.etcd.member import Member, Wishes
from hostd.store.raft import Raft
from hostd.store.replica import Replica, finish


@dataclass(frozen=True, slots=True, kw_only=True)
class Position:
    """What a member has applied, and what follows from it."""

    log: str
    """The name of its log in etcd; empty: none yet."""
    index: int
    chain: bytes
    term: int
    is_member: bool
    is_alone: bool
    may_lead: bool
    everywhere: int
    """Of the leader: all members have applied this index."""


class EtcdReplica(Replica):
    """One member. ``position`` and ``feed`` are for other threads."""

    core: Member  # type: ignore[mutable-override]  # made once, of core_kind
    core_kind: type[Raft] = Member
    position: Position

    def begin(self, wishes: Wishes) -> None:
        """Before ``start``."""
        self._fed: list[Future[None]] = []
        self.core.begin(wishes, chain=self.disk.chain)
        self._publish()

    def feed(self, function: Callable[[], None]) -> Future[None]:
        """``call``, done when what follows from it is on the disk and in the view.

        It never is if the thread ends first.
        """
        done: Future[None] = Future()

        def job() -> None:
            function()
            self._fed.append(done)

        self.call(job)
        return done

    def install(self, path: Path) -> bool:
        """As ``Replica.install``."""
        if is_installed := super().install(path):
            self.core.chain, self.core.wants_copy = self.disk.chain, False
        return is_installed

    def _is_idle_learner(self) -> bool:
        return False  # With etcd, any member may come to lead.

    def _work(self, *, retries: bool) -> None:
        super()._work(retries=retries)
        if not self.is_full:
            self._publish()
            fed, self._fed = self._fed, []
            for each in fed:
                finish(each, None)

    def _publish(self) -> None:
        core, everyone = self.core, self.core.membership.everyone
        self.position = Position(
            log=self.disk.etcd_log,
            index=core.log.last,
            chain=core.chain,
            term=core.term,
            is_member=core.member in everyone and not core.abstains,
            is_alone=everyone == (core.member,),
            may_lead=core.may_campaign,
            everywhere=min((each.match for each in core.progress.values()), default=core.log.last),
        )
