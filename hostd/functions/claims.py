"""A leader asks each host what it still runs: at the start, and whenever a host comes back.

What a host has goes to the launcher's survivors, from where pools adopt it. A survivor that nobody
adopts within ``RESUME_S`` is ended.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from msgspec.structs import replace

from hostd.agent.functions.remote_wire import CLAIM, Claim, Claimed, LeftContainer
from hostd.agent.functions.survivors import RESUME_S
from hostd.clock import Clock
from hostd.errors import Error
from hostd.functions.cluster_launcher import ClusterLauncher
from hostd.ids import ContainerId, HostId, is_guest
from hostd.log import get_logger
from hostd.store.work.attempts import AttemptRow

if TYPE_CHECKING:
    from hostd.peer import Cluster, Peers

log = get_logger(__name__)

FIRST_TIMEOUT_S = 1.0
"""For hosts to say what they run, before a new leader begins."""
TIMEOUT_S = 10.0
POLL_INTERVAL_S = 0.5

Heard = Callable[[HostId, Claimed], Awaitable[Callable[[], None]]]
"""Gets a host's answer; what it returns is called as soon as the launcher has the survivors."""


@dataclass(frozen=True, slots=True)
class _Answer:
    """What a connected host told last."""

    asked_us: int
    containers: frozenset[ContainerId]


class Claims:
    """The hosts' answers to this leader."""

    def __init__(
        self,
        launcher: ClusterLauncher,
        cluster: Cluster,
        clock: Clock,
        *,
        claim_here: Callable[[], Claimed],
    ) -> None:
        self._launcher = launcher
        self._cluster = cluster
        self._clock = clock
        self._claim_here = claim_here
        self._answers: dict[HostId, _Answer] = {}
        self._due: set[HostId] = set()
        """Hosts to ask, when they are connected."""
        self._asking: set[HostId] = set()
        self._seen_us: dict[ContainerId, int] = {}
        """When each survivor was first heard of."""
        self._wake = asyncio.Event()
        self.check_guest: Callable[[HostId, Claimed], Awaitable[Claimed]] | None = None
        """Cuts a guest's answer down to what was placed there."""
        launcher.lost = self.ask_again

    def offer(self, peers: Peers) -> None:
        """Follow the connections to other hosts."""
        peers.watch(self._connection_changed)

    def _connection_changed(self, host_id: HostId, is_up: bool) -> None:
        self._answers.pop(host_id, None)
        self._launcher.forget_survivors(host_id)
        if is_up:
            self._due.add(host_id)
            self._wake.set()

    def ask_again(self, host_id: HostId) -> None:
        """What a host told may be out of date."""
        self._due.add(host_id)

    def connected(self) -> set[HostId]:
        """The hosts that can be asked, this one included."""
        peers = self._cluster.peers
        return {self._cluster.host_id, *(peers.connected if peers is not None else ())}

    async def begin(self, heard: Heard) -> None:
        """Ask all hosts that are there: this one has begun to lead."""
        self._answers.clear()
        self._seen_us.clear()
        self._due = self.connected()
        for host_id in self._due:
            self._launcher.forget_survivors(host_id)
        async with asyncio.TaskGroup() as asking:
            for host_id in tuple(self._due):
                asking.create_task(self._ask(host_id, heard, FIRST_TIMEOUT_S))

    async def run(self, heard: Heard) -> None:
        """Ask those that come later, and end what nobody adopts, until cancelled."""
        async with asyncio.TaskGroup() as asking:
            while True:
                self._wake.clear()
                for host_id in (self._due & self.connected()) - self._asking:
                    asking.create_task(self._ask(host_id, heard, TIMEOUT_S))
                self._end_unwanted()
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(POLL_INTERVAL_S):
                        await self._wake.wait()

    async def _ask(self, host_id: HostId, heard: Heard, timeout_s: float) -> None:
        self._due.discard(host_id)
        self._asking.add(host_id)
        asked_us = self._clock.monotonic_us()
        try:
            found = await self._claim(host_id, timeout_s)
            settle = await heard(host_id, found)
        except Error as error:
            log.info("a host did not say what it runs", host=host_id, why=str(error))
            self._due.add(host_id)
            return
        finally:
            self._asking.discard(host_id)
        if host_id not in self.connected() or not self._cluster.leads:
            return
        everything = frozenset((*found.others, *(each.id for each in found.containers)))
        self._answers[host_id] = _Answer(asked_us, everything)
        self._launcher.note_survivors(host_id, found.containers)
        if found.containers:
            log.info("containers go on", host=host_id, count=len(found.containers))
        settle()

    async def _claim(self, host_id: HostId, timeout_s: float) -> Claimed:
        """A host's answer, with times as this host's clock has them."""
        peers = self._cluster.peers
        if peers is None or host_id == self._cluster.host_id:
            return self._claim_here()
        claim = Claim(self._cluster.term)
        found = await peers.request(host_id, CLAIM, claim, Claimed, timeout_s=timeout_s)
        ahead_us = found.now_us - self._clock.monotonic_us()
        if is_guest(host_id):
            assert self.check_guest is not None, host_id
            found = await self.check_guest(host_id, found)
        return replace(found, containers=[_moved(each, ahead_us) for each in found.containers])

    def _end_unwanted(self) -> None:
        now_us = self._clock.monotonic_us()
        self._seen_us = {each: self._seen_us.get(each, now_us) for each in self._launcher.survivors}
        for container_id, seen_us in self._seen_us.items():
            if now_us - seen_us > RESUME_S * 1e6:
                log.info("nobody goes on with a container", container=container_id)
                self._launcher.discard(container_id)

    def has_container(self, row: AttemptRow, since_us: int) -> bool | None:
        """As ``attempts.Recorder.has_container``."""
        answer = self._answers.get(row.host_id)
        if answer is None:
            return None
        survivor = self._launcher.survivors_on(row.host_id).get(row.container_id)
        if survivor is not None:
            # Without the token: the leader that recorded the attempt did not live to send it.
            return row.is_exclusive or any(each.token == row.token for each in survivor.inputs)
        if self._launcher.follows(row.container_id):
            return None if row.is_exclusive else False
        if answer.asked_us < since_us or row.container_id in answer.containers:
            self.ask_again(row.host_id)
            return None
        return False


def _moved(left: LeftContainer, ahead_us: int) -> LeftContainer:
    inputs = [replace(each, sent_us=each.sent_us - ahead_us) for each in left.inputs]
    return replace(left, inputs=inputs)
