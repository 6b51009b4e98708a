"""While a lab has hosts of a release before 0.6, the leader copies the log lines of attempts.

So the lines outlive their host (``saved_logs.py``), and can be followed. The leader finds the
attempts in the state, and asks each host for the lines after those that it has. Once all hosts of
the lab are upgraded, they send their logs to each other (``agent/logs/``), and the leader copies
only the logs of older guests.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import dataclass

import msgspec

from hostd.agent.logs.holder import SCHEMA
from hostd.errors import Error
from hostd.ids import HostId, is_guest
from hostd.model import LogLine
from hostd.peer import Cluster, Peers
from hostd.runtime.logs.logread import PAGE_BYTES, Cursor
from hostd.runtime.logs.logstore import LogStore
from hostd.store import Store
from hostd.store.work.job_records import JobAttemptRow, app_id_of

SERVICE = "jobs.lines"
BUSY_S, IDLE_S = 0.2, 1.0
"""Between rounds, with and without attempts on other hosts."""
ASK_TIMEOUT_S = 10.0
ANSWER_LINES = 10_000
"""An answer takes no further container when it has so many."""
CATCH_UP_S = 30.0


class _Wanted(msgspec.Struct, frozen=True):
    cursors: dict[str, Cursor]


class _Lines(msgspec.Struct, frozen=True):
    lines: list[LogLine]
    cursors: dict[str, Cursor]
    """Of the containers that have more, or had some."""


@dataclass(slots=True)
class _Copy:
    job_id: str
    cursor: Cursor


class LogCopies:
    """Both sides; on the event loop."""

    def __init__(self, cluster: Cluster, store: Store, logs: LogStore) -> None:
        self._cluster = cluster
        self._store = store
        self._logs = logs
        self._copies: dict[HostId, dict[str, _Copy]] = {}
        self._serial = -1
        """Of the last attempt that was looked at."""
        self._older_guests: set[HostId] = set()
        self._wake = asyncio.Event()
        self._looked = asyncio.Event()

    def offer(self, peers: Peers) -> None:
        """Let the leader ask for this host's lines."""
        peers.answer(SERVICE, _Wanted, self._answer)

    async def _answer(self, _: HostId, wanted: _Wanted) -> _Lines:
        answer = _Lines([], {})
        for container_id, cursor in wanted.cursors.items():
            if self._logs.has_more(container_id, cursor):
                answer.cursors[container_id] = cursor
                if len(answer.lines) < ANSWER_LINES:
                    lines, after = await self._logs.read_on(container_id, cursor)
                    answer.lines.extend(lines)
                    answer.cursors[container_id] = after
        return answer

    async def catch_up(self, job_id: str) -> None:
        """Wait until the lines of a job's ended attempts are here, from hosts that answer."""
        await self._catch_up(lambda _, copy: copy.job_id == job_id)

    async def catch_up_host(self, host_id: HostId) -> None:
        """The same for the ended attempts of one host, which is about to go for good."""
        await self._catch_up(lambda holder, _: holder == host_id)

    async def _catch_up(self, is_wanted: Callable[[HostId, _Copy], bool]) -> None:
        if (peers := self._cluster.peers) is None or not peers.connected:
            return
        if not self._cluster.leads or not any(map(self._is_copied, peers.connected)):
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(CATCH_UP_S):
                serial = await self._store.jobs.last_serial()
                running = {each.container_id for each in await self._running()}
                while any(map(self._is_copied, peers.connected)) and (
                    self._serial < serial
                    or any(
                        is_wanted(host_id, copy) and name not in running
                        for host_id in peers.connected
                        for name, copy in self._copies.get(host_id, {}).items()
                    )
                ):
                    self._looked.clear()
                    self._wake.set()
                    await self._looked.wait()

    def _is_copied(self, host_id: HostId) -> bool:
        return host_id in self._older_guests or not self._store.all_hosts_know(SCHEMA)

    def _note_releases(self, peers: Peers) -> None:
        """Begin to copy from older guests, and stop copying from hosts that need it no longer."""
        for guest in filter(is_guest, peers.connected):
            hello = peers.hello_of(guest)
            if hello is None or hello.schema >= SCHEMA:
                self._older_guests.discard(guest)
            elif guest not in self._older_guests:
                self._older_guests.add(guest)
                self._serial = -1
        for host_id in [each for each in self._copies if not self._is_copied(each)]:
            for container_id in self._copies.pop(host_id):
                self._logs.end(container_id)

    async def _running(self) -> list[JobAttemptRow]:
        return [each for each in await self._store.jobs.unsettled() if not each.ended_at_us]

    async def run(self) -> None:
        """Copy until cancelled; on the leader."""
        asking: dict[HostId, asyncio.Task[None]] = {}
        self._serial = -1
        try:
            async with asyncio.TaskGroup() as tasks:
                while True:
                    self._wake.clear()
                    peers = self._cluster.peers
                    if peers is not None:
                        self._note_releases(peers)
                        running = await self._look()
                        for host_id in peers.connected:
                            is_free = host_id not in asking or asking[host_id].done()
                            if is_free and self._copies.get(host_id):
                                ask = self._copy_from(peers, host_id, running)
                                asking[host_id] = tasks.create_task(ask)
                    if peers is None or not any(map(self._copies.get, peers.connected)):
                        self._looked.set()
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout(BUSY_S if self._copies else IDLE_S):
                            await self._wake.wait()
        finally:
            for copies in self._copies.values():
                for container_id in copies:
                    self._logs.end(container_id)
            self._copies = {}

    async def _look(self) -> set[str]:
        """Take up new attempts; the containers that run."""
        if self._store.all_hosts_know(SCHEMA) and not self._older_guests:
            self._serial = -1
            return set()
        jobs = self._store.jobs
        serial = await jobs.last_serial()
        new: list[JobAttemptRow] = []
        if self._serial < 0:
            new = await jobs.unsettled()
        elif serial != self._serial:
            new = await jobs.attempts_after(self._serial, until=serial)
        for each in new:
            if each.host_id != self._cluster.host_id and self._is_copied(each.host_id):
                self._logs.begin(each.container_id, app_id_of(each.job_id))
                self._logs.spared.add(each.container_id)
                copy = _Copy(each.job_id, Cursor(0, self._logs.last_at_us(each.container_id)))
                self._copies.setdefault(each.host_id, {}).setdefault(each.container_id, copy)
        self._serial = serial
        self._copies = {host_id: copies for host_id, copies in self._copies.items() if copies}
        return {each.container_id for each in await self._running()} if self._copies else set()

    async def _copy_from(self, peers: Peers, host_id: HostId, running: set[str]) -> None:
        copies = self._copies.get(host_id, {})
        wanted = _Wanted({name: copy.cursor for name, copy in copies.items()})
        try:
            answer = await peers.request(host_id, SERVICE, wanted, _Lines, timeout_s=ASK_TIMEOUT_S)
        except Error:
            return  # The next round asks again.
        if self._copies.get(host_id) is not copies:  # The last host was upgraded meanwhile.
            return
        for line in answer.lines:
            if line.container_id in wanted.cursors:  # A guest writes into no other log.
                self._logs.append(line, app_id_of(copies[line.container_id].job_id))
        for container_id in wanted.cursors:
            if container_id in answer.cursors:
                copies[container_id].cursor = answer.cursors[container_id]
            elif container_id not in running:
                self._logs.end(container_id)
                del copies[container_id]
        is_behind = any(
            cursor.offset - wanted.cursors[name].offset > PAGE_BYTES // 2
            for name, cursor in answer.cursors.items()
            if name in wanted.cursors
        )
        if is_behind or len(answer.lines) >= ANSWER_LINES:
            self._wake.set()
        self._looked.set()
