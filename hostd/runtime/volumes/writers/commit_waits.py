"""Lets work that starts, or that reloads a volume, wait for the last commits of ended work."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from msgspec.structs import replace

from hostd.errors import Error
from hostd.ids import now_us
from hostd.log import get_logger
from hostd.model.conflicts import path_text
from hostd.runtime.volumes.writers.host_commits import CommitsQuestion, OutstandingCommit
from hostd.shared.units import spell_duration
from hostd.store import Store
from hostd.store.files.volume_writers import ChangeWriters, MissedCommits

log = get_logger(__name__)

ROUND_S: Final = 1.0
"""One question waits so long. A wait that takes more than one is shown to the user."""
SILENT_PAUSE_S: Final = 0.25
RELOAD_WAIT_S_MAX: Final = 600.0
"""The SDK waits no longer for a reload (``sdk/asking.py``)."""
CLIENT_WAIT_S: Final = 20.0
"""A client's request waits so long, which is well within its timeout."""
NAMED_MAX: Final = 3

AskLab = Callable[[CommitsQuestion], Awaitable[list[OutstandingCommit]]]


class CommitWaits:
    """Used on the event loop."""

    def __init__(self, store: Store, ask_lab: AskLab, limit_s: Callable[[], float]) -> None:
        self.waits: dict[str, str] = {}
        """This says for each container that has been waiting what it waits for."""
        self._store = store
        self._ask_lab = ask_lab
        self._limit_s = limit_s

    async def before_mount(
        self,
        question: CommitsQuestion,
        notify: Callable[[str], None],
        *,
        is_reload: bool = False,
    ) -> None:
        """Wait on behalf of the question's container, and tell its owner what it will lack."""
        limit_s = min(self._limit_s(), RELOAD_WAIT_S_MAX) if is_reload else self._limit_s()

        async def show(left: Sequence[OutstandingCommit]) -> None:
            text = await self._wait_text(left)
            if question.asker not in self.waits:
                notify(f"the {'reload' if is_reload else 'start'} {text}")
            self.waits[question.asker] = f"it {text}"

        try:
            missed = await self._wait(question, limit_s, show)
        finally:
            self.waits.pop(question.asker, None)
        rows = []
        for volume_id in dict.fromkeys(each.volume_id for each in missed):
            text = await self._missed_text([each for each in missed if each.volume_id == volume_id])
            rows.append(MissedCommits(question.asker, volume_id, text))
            notify(f"warning: {text}")
        await self._record(rows)

    async def before_read(self, volume_id: str) -> str:
        """Wait on behalf of a client. Return a warning if the volume still lacks files."""
        missed = await self._wait(CommitsQuestion(volume_ids=(volume_id,)), CLIENT_WAIT_S)
        return await self._missed_text(missed) if missed else ""

    async def before_change(self, volume_id: str) -> None:
        """Wait on behalf of a client, whose change must follow those of ended work."""
        await self._wait(CommitsQuestion(volume_ids=(volume_id,)), CLIENT_WAIT_S)

    async def _wait(
        self,
        question: CommitsQuestion,
        limit_s: float,
        show: Callable[[Sequence[OutstandingCommit]], Awaitable[None]] | None = None,
    ) -> list[OutstandingCommit]:
        """Return the commits that have not come, each with its problem."""
        began_s, missed = time.monotonic(), list[OutstandingCommit]()
        question = replace(question, wait_s=ROUND_S)
        while True:
            found = await self._ask_lab(question)
            missed += (each for each in found if each.problem)
            if not (left := [each for each in found if not each.problem]):
                return missed
            if time.monotonic() - began_s >= limit_s:
                problem = f"their commit has taken more than {spell_duration(limit_s)}"
                return missed + [replace(each, problem=problem) for each in left]
            if show is not None:
                await show(left)
            if all(each.is_silent for each in left):
                await asyncio.sleep(SILENT_PAUSE_S)
            question = replace(question, only=tuple({each.container_id for each in left}))

    async def _record(self, rows: Sequence[MissedCommits]) -> None:
        if not rows:
            return
        try:
            await self._store.propose(ChangeWriters(at_us=now_us(), missed=tuple(rows)))
        except Error as error:
            log.warning("the state does not know that a volume lacks files", why=str(error))

    async def _wait_text(self, left: Sequence[OutstandingCommit]) -> str:
        first = left[0]
        text = f"the last files of {_writer(first)} in volume {await self._name(first.volume_id)}"
        if first.is_silent:
            text += ", whose host does not answer"
        more = f", and for those of {len(left) - 1:,} more" if len(left) > 1 else ""
        return f"waits for {text}{more}"

    async def _missed_text(self, missed: Sequence[OutstandingCommit]) -> str:
        """Return a sentence about the missed commits of one volume."""
        texts = [
            f"{'may lack the latest' if each.is_silent else 'lacks the last'} files"
            f" of {_writer(each)}: {path_text(each.problem)}"
            for each in missed[:NAMED_MAX]
        ]
        text = f"volume {await self._name(missed[0].volume_id)} {'; it '.join(texts)}"
        if len(missed) > NAMED_MAX:
            text += f"; the same holds for {len(missed) - NAMED_MAX:,} more"
        return text

    async def _name(self, volume_id: str) -> str:
        row = await self._store.objects.find(volume_id)
        return (row and row.name) or volume_id


def _writer(commit: OutstandingCommit) -> str:
    return f"{path_text(commit.title)} on host {commit.host}"
