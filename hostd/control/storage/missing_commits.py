"""Keeps work in the queue while one of its volumes lacks the last files of earlier work.

The leader asks the question that each start asks on its host (``runtime/volumes/writers/``). That
one is the guard, and this one keeps work from holding GPUs while it waits.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from typing import Final

from hostd.errors import Error
from hostd.log import get_logger
from hostd.runtime.volumes.writers.commit_waits import ROOM_KEPT_S, missing_text, way_out
from hostd.runtime.volumes.writers.host_commits import CommitsQuestion, OutstandingCommit
from hostd.runtime.volumes.writers.lab_commits import LabCommits
from hostd.scheduler.loop import Allocator
from hostd.scheduler.missing_commits import MissingCommit, MissingCommits
from hostd.store import Store

log = get_logger(__name__)

LOOK_S: Final = 0.2
ASK_S: Final = 1.0
"""The hosts are asked so often, and at each look while something is amiss."""
SLOW_COMMIT_S: Final = ROOM_KEPT_S / 2
"""A quicker commit holds nothing back, so that it does not change the order of starts."""


class CommitWatch:
    """Tells the allocator which commits are missing. It runs on the leader."""

    def __init__(self, store: Store, allocator: Allocator, commits: LabCommits) -> None:
        self._store = store
        self._allocator = allocator
        self._commits = commits
        self._asked_at_s = 0.0
        self._seen_at_s: dict[str, float] = {}
        """For each container, since when its commit has been outstanding."""

    async def run(self) -> None:
        """Follow the volumes' writers until cancelled."""
        try:
            while True:
                try:
                    await self._look()
                except Error as error:  # The next look tries again.
                    log.warning("the commits that volumes lack are not known", why=str(error))
                await asyncio.sleep(LOOK_S)
        finally:
            self._allocator.set_missing_commits(MissingCommits())

    async def _look(self) -> None:
        writers = await self._store.awaited_writers.all()
        subjects = (each.state.subject for each in await self._store.saves.all())
        unsaved = {each.id for each in subjects if each.kind == "volume"}
        is_amiss = bool(unsaved or self._seen_at_s) or any(
            each.is_stopping or self._commits.silent_s(each.host_id) for each in writers
        )
        if not is_amiss and time.monotonic() < self._asked_at_s + ASK_S:
            return
        self._asked_at_s = time.monotonic()
        volume_ids = tuple(unsaved | {each.volume_id for each in writers})
        question = CommitsQuestion(volume_ids=volume_ids, written_ids=volume_ids)
        found = await self._commits.outstanding(question) if volume_ids else []
        by_volume: dict[str, list[MissingCommit]] = {}
        for each in self._worth_waiting_for(found):
            volume = await self._store.objects.find(each.volume_id)
            text = missing_text(each, (volume and volume.name) or each.volume_id)
            sentence = "; ".join(filter(None, (text, way_out(each))))
            by_volume.setdefault(each.volume_id, []).append(
                MissingCommit(each.container_id, sentence, each.is_silent, each.is_stopping)
            )
        stranded = self._commits.stranded_jobs(writers, found) if by_volume else frozenset()
        self._allocator.set_missing_commits(MissingCommits(by_volume, stranded))

    def _worth_waiting_for(self, found: Sequence[OutstandingCommit]) -> list[OutstandingCommit]:
        now_s, before = time.monotonic(), self._seen_at_s
        self._seen_at_s = {e.container_id: before.get(e.container_id, now_s) for e in found}
        return [
            each
            for each in found
            if each.problem
            or each.is_silent
            or each.is_stopping
            or now_s - self._seen_at_s[each.container_id] >= SLOW_COMMIT_S
        ]
