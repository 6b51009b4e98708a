"""Asks the hosts of a volume's listed writers for their outstanding commits.

A member does that itself. A guest has no list and reaches no other host, so it asks the leader.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from hostd.clock import scaled
from hostd.errors import Error
from hostd.ids import HostId
from hostd.peer.guest_store import Lab, Request
from hostd.runtime.volumes.writers.host_commits import (
    SERVICE,
    CommitsAnswer,
    CommitsQuestion,
    HostCommits,
    OutstandingCommit,
)
from hostd.store import Store
from hostd.store.files.awaited_writers import Writer

if TYPE_CHECKING:
    from hostd.peer import Cluster, Peers

SILENT_WAIT_S: Final = scaled(20.0)
"""A longer silence than a daemon's restart counts as a problem, which ends a wait on a host."""
ANSWER_WAIT_S: Final = 10.0
BARRIER_WAIT_S: Final = 10.0
SILENT: Final = "that host does not answer"
NAME_MAX: Final = 200


class LabCommits:
    """Used on the event loop of a host that has the state."""

    def __init__(self, store: Store, cluster: Cluster, here: HostCommits) -> None:
        self._store = store
        self._cluster = cluster
        self._here = here
        self._started_s = time.monotonic()
        self._lost_at_s: dict[HostId, float] = {}

    def offer(self, peers: Peers) -> None:
        """Answer other hosts, and note when each of them is lost."""
        self._here.offer(peers)
        peers.watch(self._note_connection)

    def _note_connection(self, host_id: HostId, is_up: bool) -> None:
        if not is_up:
            self._lost_at_s[host_id] = time.monotonic()

    def silent_s(self, host_id: HostId) -> float:
        """Return for how long a host has had no connection to this one."""
        peers = self._cluster.peers
        if host_id == self._cluster.host_id or (peers is not None and host_id in peers.connected):
            return 0.0
        return time.monotonic() - self._lost_at_s.get(host_id, self._started_s)

    async def outstanding(self, question: CommitsQuestion) -> list[OutstandingCommit]:
        """Return the commits that the volumes lack after the question's wait.

        All others are in this host's state after a wait, if the lab has a leader.
        """
        if len(self._cluster.hosts) <= 1:
            found = (await self._here.answer(question)).outstanding
        else:
            found = await self._of_all_hosts(question)
        if any(each.problem for each in found):
            given_up = await self._store.awaited_writers.given_up()
            found = [e for e in found if not (e.problem and e.container_id in given_up)]
        if question.asker and any(each.is_silent for each in found):
            attempt = await self._store.jobs.attempt(question.asker)
            writers = await self._store.awaited_writers.all()
            if attempt is not None and attempt.job_id in self.stranded_jobs(writers, found):
                found = [each for each in found if not each.is_silent]
        return found

    def stranded_jobs(
        self, writers: Sequence[Writer], found: Sequence[OutstandingCommit]
    ) -> frozenset[str]:
        """Return the jobs that have writers on silent hosts (``scheduler/missing_commits.py``)."""
        silent = {each.container_id for each in found if each.is_silent}
        return frozenset(
            each.job_id
            for each in writers
            if each.job_id and (each.container_id in silent or self.silent_s(each.host_id))
        )

    async def _of_all_hosts(self, question: CommitsQuestion) -> list[OutstandingCommit]:
        cluster = self._cluster
        if question.asker:  # The leader itself answers clients.
            await self._catch_up()
        writers = await self._store.awaited_writers.of_volumes(question.volume_ids)
        stopping = tuple(each.container_id for each in writers if each.is_stopping)
        question = replace(question, stopping=stopping)
        rows: dict[HostId, list[Writer]] = {cluster.host_id: []}
        for row in writers:
            is_meant = question.only is None or row.container_id in question.only
            if is_meant and row.container_id != question.asker and row.host_id in cluster.hosts:
                rows.setdefault(row.host_id, []).append(row)
        answers = await asyncio.gather(
            *(self._of_host(host_id, own, question) for host_id, own in rows.items())
        )
        # Another host's commit may be acknowledged before it is applied here. Who does not wait
        # for commits is not about to read them.
        if len(rows) > 1 and question.wait_s:
            await self._catch_up()
        found = [each for answer in answers for each in answer]
        return found + await self._unsaved_elsewhere(question, found)

    async def ask(self, host_id: HostId, question: CommitsQuestion) -> CommitsAnswer | None:
        """Return a host's answer, or None if it gives none."""
        if host_id == self._cluster.host_id:
            return await self._here.answer(question)
        if (peers := self._cluster.peers) is None:
            return None
        try:
            timeout_s = question.wait_s + ANSWER_WAIT_S
            return await peers.request(
                host_id, SERVICE, question, CommitsAnswer, timeout_s=timeout_s
            )
        except Error:
            return None

    async def _catch_up(self) -> None:
        # Without a leader nothing can be committed, and the writers' hosts say what is missing.
        if self._store.cluster.leader:
            with contextlib.suppress(Error):
                await self._store.barrier(timeout_s=BARRIER_WAIT_S)

    async def _of_host(
        self, host_id: HostId, rows: Sequence[Writer], question: CommitsQuestion
    ) -> list[OutstandingCommit]:
        answer = await self.ask(host_id, question)
        if host_id == self._cluster.host_id:
            assert answer is not None
            return answer.outstanding
        host = self._cluster.hosts.get(host_id)
        name = host_id if host is None else host.name
        if answer is not None:
            # A guest is not trusted, so an answer counts only for the listed writers of its host.
            listed = {(row.container_id, row.volume_id): row for row in rows}
            return [
                _outstanding(row, name, each.problem[:NAME_MAX], is_stopping=each.is_stopping)
                for each in answer.outstanding
                if (row := listed.pop((each.container_id, each.volume_id), None)) is not None
            ]
        # A host that is connected and has not answered has had its wait already.
        may_return = 0 < self.silent_s(host_id) < SILENT_WAIT_S
        return [
            _outstanding(row, name, "" if may_return else SILENT, is_silent=True)
            for row in rows
            if row.may_have_ended
        ]

    async def _unsaved_elsewhere(
        self, question: CommitsQuestion, known: Sequence[OutstandingCommit]
    ) -> list[OutstandingCommit]:
        """Return the failed last commits that silent hosts have left in the state."""
        named = {each.container_id for each in known}
        return [
            OutstandingCommit(
                container_id=state.subject.container_id,
                volume_id=state.subject.id,
                title=state.subject.title,
                host=state.host,
                problem=state.problem,
                is_silent=True,
                is_unsaved=True,
            )
            for host_id, state, *_ in await self._store.saves.all()
            if state.is_last
            and state.subject.kind == "volume"
            and state.subject.id in question.volume_ids
            and state.subject.container_id not in named
            and (question.only is None or state.subject.container_id in question.only)
            and self.silent_s(HostId(host_id))
            and host_id != self._cluster.host_id
        ]


async def ask_leader(
    lab: Lab, here: HostCommits, question: CommitsQuestion
) -> list[OutstandingCommit]:
    """Do on a guest what ``LabCommits.outstanding`` does on a member."""
    if lab.cluster.peers is None:
        return (await here.answer(question)).outstanding
    request = Request("commits", msgspec.json.encode(question).decode())
    found: list[OutstandingCommit] = await lab.ask(request, list[OutstandingCommit])
    return found


def _outstanding(
    row: Writer, host: str, problem: str, *, is_silent: bool = False, is_stopping: bool = False
) -> OutstandingCommit:
    return OutstandingCommit(
        container_id=row.container_id,
        volume_id=row.volume_id,
        title=row.title,
        host=host,
        problem=problem,
        is_silent=is_silent,
        is_stopping=is_stopping,
    )
