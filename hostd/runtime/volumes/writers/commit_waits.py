"""Lets starts, reloads and clients wait for the last commits of ended work.

None of them reads the volume without those files. A wait that lasts too long ends with an error,
after which a job or a function waits in the queue (``control/storage/missing_commits.py``).
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from msgspec.structs import replace

from hostd.clock import scaled
from hostd.errors import ConflictError
from hostd.model.conflicts import path_text
from hostd.runtime.volumes.writers.host_commits import CommitsQuestion, OutstandingCommit
from hostd.store import Store

ROUND_S: Final = 1.0
"""One question waits so long. A wait that takes more than one is shown to the user."""
PAUSE_S: Final = 0.25
ROOM_KEPT_S: Final = scaled(20.0)
"""Work that can go back to the queue holds its part of a host so long while it waits."""
PROBLEM_WAIT_S: Final = 3.0
"""A commit that has failed gets so long for another try. The leader has heard of it by then."""
RELOAD_WAIT_S_MAX: Final = 600.0
"""The SDK waits no longer for a reload (``sdk/asking.py``)."""
CLIENT_WAIT_S: Final = 20.0
"""A client's request waits so long, which is well within its timeout."""

AskLab = Callable[[CommitsQuestion], Awaitable[list[OutstandingCommit]]]


class CommitsMissingError(ConflictError):
    """A volume lacks files of ended work. The field ``away`` names the hosts that have them."""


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
        can_requeue: bool = False,
    ) -> None:
        """Wait on behalf of the question's container.

        Raises:
            CommitsMissingError: the files have not come in time.
        """
        limit_s = min(self._limit_s(), RELOAD_WAIT_S_MAX) if is_reload else self._limit_s()

        async def show(left: Sequence[OutstandingCommit]) -> None:
            text = await self._wait_text(left)
            if question.asker not in self.waits:
                notify(f"the {'reload' if is_reload else 'start'} {text}")
            self.waits[question.asker] = f"it {text}"

        try:
            missing = await self._wait(question, ROOM_KEPT_S if can_requeue else limit_s, show)
        finally:
            self.waits.pop(question.asker, None)
        if missing:
            raise await self._error(missing)

    async def before_read(self, volume_id: str) -> None:
        """Wait on behalf of a client that wants the newest version.

        Raises:
            CommitsMissingError: the files have not come in time.
        """
        if missing := await self._wait(CommitsQuestion(volume_ids=(volume_id,)), CLIENT_WAIT_S):
            hint = ""
            if (latest := await self._store.volumes.latest(volume_id)) is not None:
                hint = f"hostctl volume get --version {latest.version} reads what it has so far"
            raise await self._error(missing, hint)

    async def before_change(self, volume_id: str) -> None:
        """Let the commits that are under way come before a client's change.

        Other missing files do not stop it, because removing files may be what makes room for them.
        If they collide with the change later, both copies stay.
        """
        question = CommitsQuestion(volume_ids=(volume_id,))
        await self._wait(question, CLIENT_WAIT_S, only_under_way=True)

    async def _wait(
        self,
        question: CommitsQuestion,
        limit_s: float,
        show: Callable[[Sequence[OutstandingCommit]], Awaitable[None]] | None = None,
        *,
        only_under_way: bool = False,
    ) -> list[OutstandingCommit]:
        """Return the commits that have not come."""
        until_s = time.monotonic() + limit_s
        failing_since_s = None
        question = replace(question, wait_s=ROUND_S)
        while True:
            left = await self._ask_lab(question)
            if only_under_way:
                left = [each for each in left if not (each.problem or each.is_silent)]
            now_s = time.monotonic()
            if not left or now_s >= until_s:
                return left
            if not any(each.problem for each in left):
                failing_since_s = None
            elif failing_since_s is None:
                failing_since_s = now_s
            elif now_s - failing_since_s >= PROBLEM_WAIT_S:
                return left
            if show is not None:
                await show(left)
            if all(each.is_silent or each.problem for each in left):  # These answer at once.
                await asyncio.sleep(PAUSE_S)
            question = replace(question, only=tuple({each.container_id for each in left}))

    async def _wait_text(self, left: Sequence[OutstandingCommit]) -> str:
        first = left[0]
        text = f"the last files of {_writer(first)} in volume {await self._name(first.volume_id)}"
        if first.is_silent:
            text += ", whose host does not answer"
        more = f", and for those of {len(left) - 1:,} more" if len(left) > 1 else ""
        return f"waits for {text}{more}"

    async def _error(
        self, missing: Sequence[OutstandingCommit], hint: str = ""
    ) -> CommitsMissingError:
        first = next((each for each in missing if each.problem), missing[0])
        return CommitsMissingError(
            missing_text(first, await self._name(first.volume_id)),
            hint="; ".join(filter(None, (way_out(first) or "try again later", hint))),
            away=sorted({f"host {each.host}" for each in missing}),
        )

    async def _name(self, volume_id: str) -> str:
        row = await self._store.objects.find(volume_id)
        return (row and row.name) or volume_id


def missing_text(commit: OutstandingCommit, volume_name: str) -> str:
    """Return a sentence that says what a volume lacks, and why."""
    if commit.is_silent:
        files = f"may lack the last files of {_writer(commit)}"
        return f"volume {volume_name} {files}, and that host does not answer"
    why = "that work is being stopped" if commit.is_stopping else "they are being committed"
    files = f"lacks the last files of {_writer(commit)}"
    return f"volume {volume_name} {files}: {path_text(commit.problem) or why}"


def way_out(commit: OutstandingCommit) -> str:
    """Return what a person can do about a commit, or nothing if it comes by itself."""
    if commit.is_silent:
        command = "host remove --force" if commit.is_unsaved else "host lost"
        return f"if it is off, hostctl {command} {commit.host} gives those files up"
    if not commit.problem:
        return ""
    return "they come once the cause is gone, and cancelling that work ends the wait for them"


def _writer(commit: OutstandingCommit) -> str:
    return f"{path_text(commit.title)} on host {commit.host}"
