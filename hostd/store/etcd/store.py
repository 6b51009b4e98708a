"""The store of a host whose cluster has its log in etcd."""

from __future__ import annotations

import asyncio
import builtins
import contextlib
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Self

from hostd.clock import Clock
from hostd.config import StoreConfig
from hostd.errors import (
    ConfigError,
    ConflictError,
    Error,
    InternalError,
    StorageFullError,
    TimeoutError,
)
from hostd.log import get_logger
from hostd.store.change import Change
from hostd.store.disk import Disk
from hostd.store.etcd.following import RECOVER, Follower
from hostd.store.etcd.gateway import Gateway
from hostd.store.etcd.replica import EtcdReplica
from hostd.store.files.ballast import BALLAST_BYTES
from hostd.store.raft import Entry
from hostd.store.replica import Proposal
from hostd.store.store import MOVE_HINT, Store
from hostd.store.transport import Transport

log = get_logger(__name__)

START_S = 15.0
"""A host alone waits so long for etcd, which may be starting beside it."""
LEAD_S = 60.0
"""And so much longer for the lead, when etcd answers."""


class EtcdStore(Store):
    """A ``Store`` whose commands etcd puts in order; open it with ``open_on``."""

    engine = "etcd"
    _replica: EtcdReplica  # type: ignore[mutable-override]  # made once, by _make_replica
    _follower: Follower
    _gateway: Gateway
    _following: asyncio.Task[None] | None = None

    @classmethod
    async def open_on(
        cls,
        config: StoreConfig,
        path: Path,
        *,
        clock: Clock,
        transport: Transport | None = None,
        joins: bool = False,
        ballast_bytes: int = BALLAST_BYTES,
    ) -> Self:
        """As ``Store.open``. A host alone leads when this returns; others do not wait for etcd.

        Raises:
            ConfigError: the certificates are unusable, or this cluster has the embedded engine.
            Error: this host is alone, and etcd does not answer or lacks its log.
        """
        async with contextlib.AsyncExitStack() as undo:
            gateway = Gateway(config)
            undo.push_async_callback(gateway.close)
            store = await cls.open(
                path, clock=clock, transport=transport, joins=joins, ballast_bytes=ballast_bytes
            )
            undo.push_async_callback(store.close)
            store._gateway, store._follower = gateway, Follower(config, gateway, store._replica)
            store._following = store._loop.create_task(store._follow())
            await store._wait_if_alone()
            undo.pop_all()
        return store

    @classmethod
    def _check_engine(cls, disk: Disk) -> None:
        others = set(disk.memberships()[-1][1].everyone) - {disk.identity}
        if others and not disk.etcd_log:
            raise ConfigError(
                "store.engine is etcd, but this host's cluster has the embedded engine",
                hint=f'set store.engine = "embedded"; {MOVE_HINT}',
            )

    def _make_replica(self, clock: Clock, draw: Callable[[int], int]) -> EtcdReplica:
        replica = EtcdReplica(self._disk, self, clock=clock, draw=draw)
        replica.begin(self)
        return replica

    async def _follow(self) -> None:
        try:
            await self._follower.run()
        except Exception as error:  # the task's root: callers must hear of it
            log.exception("the store stopped")
            self._failure = InternalError(f"the store stopped: {error!r}")
            self._replica.call(self._replica.core.resign)

    async def _wait_if_alone(self) -> None:
        deadline_s = self._loop.time() + START_S
        while self._replica.position.is_alone and not self.cluster.is_leader:
            if self._failure is not None:
                raise self._failure
            problem = self.problem
            is_lasting = problem is not None and not isinstance(problem, builtins.ConnectionError)
            if problem is not None and (is_lasting or self._loop.time() > deadline_s):
                raise problem
            if self._replica.core.wants_copy:
                text = "this host's state is older than what etcd has left of its log"
                raise ConflictError(text, hint=RECOVER)
            if self._loop.time() > deadline_s + LEAD_S:
                raise TimeoutError("another host with this host's state leads its log in etcd")
            await asyncio.sleep(0.01)

    @property
    def problem(self) -> Error | None:
        """Why this host cannot use etcd at the moment; None when it can."""
        return self._follower.problem or self._follower.write_problem

    def voters_needed(self, voters: int) -> int:
        """One, to lead."""
        return 1

    async def close(self) -> None:
        """As ``Store.close``."""
        await self._hand_over()
        if self._following is not None:
            self._following.cancel()
            await asyncio.wait([self._following])
            await self._gateway.close()
        await self._close_files()

    async def barrier(self, *, timeout_s: float | None = None) -> None:
        """As ``Store.barrier``; it asks etcd, and needs no leader."""
        try:
            await self._wait(self._follower.barrier(), timeout_s)
        except builtins.TimeoutError:
            late = self._late_read("the log in etcd was not read to its end", timeout_s)
            raise self._explained(late) from None

    def _enqueue(self, command: Change) -> Proposal:
        if isinstance(full := self._follower.write_problem, StorageFullError):
            raise StorageFullError(full.text, hint=full.hint)
        return super()._enqueue(command)

    def _late(self, command: Change, timeout_s: float, *, withdrawn: bool) -> TimeoutError:
        return self._explained(super()._late(command, timeout_s, withdrawn=withdrawn))

    def _explained(self, late: TimeoutError) -> TimeoutError:
        if (problem := self.problem) is None:
            return late
        return TimeoutError(f"{late} ({problem})", hint=problem.hint, **late.fields)

    # --- Wishes and Listener: called in the replica's thread --------------------------------------

    def append(self, entries: Sequence[Entry]) -> None:
        """Pass entries on to etcd."""
        self._call_soon(lambda: self._follower.append(entries))

    def succeed(self, term: int) -> None:
        """Take the lead from the leader of this term."""
        self._call_soon(lambda: self._follower.succeed(term))

    def failed(self, error: Error) -> None:
        """Refuse everything from now on, and give up the lead."""
        super().failed(error)
        self._call_soon(self._stop_following)

    def _stop_following(self) -> None:
        if self._following is not None:
            self._following.cancel()
