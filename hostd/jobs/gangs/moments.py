"""Saves the files of all ranks of a gang as they were at one moment.

The lowest rank that still runs leads. It has all ranks save while they run, several times, so that
each pass copies only what was written during the one before. If two passes bring the same layers,
those were the ranks' files between the passes. Otherwise the ranks are paused for a last pass:

    save_paused ─▶ each rank is frozen, and begins to read
    wait_paused ─▶ returns when that rank is frozen
    resume ──────▶ is sent when all are frozen, which is the moment

A rank thaws when it has both read its files and heard ``resume``, so its files cannot have changed
between its reading and the moment. It replicates them afterwards. It also thaws when the pause
has reached its limit, and the pass then counts only as its own save.

``commits.py`` finds the moments of the ranks' volumes in the same way.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from hostd.clock import scaled
from hostd.errors import ConflictError, DaemonStoppedError, Error, NotFoundError
from hostd.fs.saving.layer_saver import SAVE_EVERY_S, SAVE_SHARE
from hostd.ids import ContainerId, ImageId, new_id, now_us
from hostd.jobs.attempt_saves import AttemptSaves
from hostd.jobs.gangs.requests import Answer, RankRequests, Request
from hostd.model.gangs import Gang, Member
from hostd.runtime.container import Container
from hostd.runtime.finishing import finish
from hostd.runtime.saving.pending import NO_LEADER
from hostd.store import Store
from hostd.store.files.gang_files import SaveGang
from hostd.store.work.job_records import JobAttemptRow

PASSES_MAX: Final = 4
SHORT_PASS_S: Final = 2.0
"""After a pass of this length, little is left to copy while the ranks are paused."""
PAUSE_S, PAUSE_S_MAX = 5.0, 120.0
"""A pause's limit doubles with each failure. It stays far below NCCL's timeout of ten minutes."""
AGAIN_S: Final = scaled(5.0)
OVERDUE_S: Final = scaled(300.0)
"""After failures for so long, the log is told, and half-rewritten files are saved as they are."""
SAVE_S_MAX: Final = 6 * 3_600.0

ABSENT: Final = (*NO_LEADER, NotFoundError, DaemonStoppedError)
"""A rank fails so if its host is away or has not taken it up. It either returns or is lost."""

Layers = tuple[tuple[ContainerId, ImageId | None], ...]


class _Pause:
    """One pause of one rank."""

    def __init__(self, pause_id: str) -> None:
        self.id = pause_id
        self.has_begun, self.has_read, self.may_end = (asyncio.Event() for _ in range(3))
        self.has_lasted = False
        """The rank stayed frozen until it had read its files and all others were frozen too."""

    async def hold(self, container: Container, limit_s: float) -> None:
        """Keep a container frozen until the pause is complete or has reached its limit."""
        try:
            with contextlib.suppress(ConflictError, OSError):  # It does not freeze, or has ended.
                async with container.frozen(), asyncio.timeout(limit_s):
                    self.has_begun.set()
                    await self.has_read.wait()
                    await self.may_end.wait()
                    self.has_lasted = True
        finally:
            self.has_begun.set()


class RankPasses(ABC):
    """Does what the leading rank asks of one rank to find a moment. Used on the event loop."""

    def __init__(self, container: Container | None) -> None:
        self.container = container
        """None means that its processes have ended, so it needs no pause."""
        self._pause = _Pause("")

    @abstractmethod
    def _turn(self) -> contextlib.AbstractAsyncContextManager[object]:
        """Keep other readings out."""

    @abstractmethod
    async def _save(self, request: Request, on_read: Callable[[], None] = lambda: None) -> Answer:
        """Read the rank's files, and call ``on_read`` as soon as they may change again."""

    async def answer(self, request: Request) -> Answer:
        """Carry out one step. Raises Error if the rank's files cannot be saved."""
        if request.action == "save":
            async with self._turn():
                return await self._save(request)
        if self._pause.id != request.pause_id:
            self._pause = _Pause(request.pause_id)
        pause = self._pause
        if request.action == "save_paused":
            return await self._save_paused(request, pause)
        if request.action == "resume":
            pause.may_end.set()
        else:
            async with asyncio.timeout(request.pause_s_max):
                await pause.has_begun.wait()
        return Answer()

    async def _save_paused(self, request: Request, pause: _Pause) -> Answer:
        async with self._turn():
            if (container := self.container) is None:
                pause.has_begun.set()
                return await self._save(request)
            if pause.may_end.is_set():  # The other ranks have given up waiting for this one.
                return Answer()
            # It is never cancelled, because a thaw could then overtake the freeze.
            holding = asyncio.create_task(pause.hold(container, request.pause_s_max))  # noqa: TID251
            try:
                await pause.has_begun.wait()
                answer = await self._save(request, pause.has_read.set)
                await asyncio.shield(holding)
            finally:
                pause.has_read.set()
                pause.may_end.set()
                await finish(holding)
        return answer if pause.has_lasted else Answer(rest_s=answer.rest_s)


class RankSaves(RankPasses):
    """Saves the root of one rank."""

    def __init__(self, saves: AttemptSaves, container: Container) -> None:
        super().__init__(container)
        self._saves = saves

    def _turn(self) -> contextlib.AbstractAsyncContextManager[object]:
        return self._saves.turn()

    async def _save(self, request: Request, on_read: Callable[[], None] = lambda: None) -> Answer:
        saves = self._saves
        if problem := await saves.save(is_awaited=request.takes_any, on_read=on_read):
            raise ConflictError(problem)
        saver = saves.layer.saver
        assert saver is not None, request
        return Answer(saver.latest, not saver.reader.changing, saves.rest_s)


class Moments:
    """The leading rank's side of the passes. Used on the event loop."""

    def __init__(self, requests: RankRequests, gang: Gang, *, is_for_volumes: bool = False) -> None:
        self._requests = requests
        self._gang = gang
        self._is_for_volumes = is_for_volumes
        self._pause_s_max = PAUSE_S
        self.paused_s = 0.0
        """The last search has paused the ranks for so long."""

    async def find(
        self, members: Sequence[Member], known: Sequence[Answer], *, takes_any: bool
    ) -> list[Answer]:
        """Return the ranks' answers for one moment. Raises ConflictError if there is none.

        Args:
            known: the answers for the last moment. One pass suffices if it brings them again.
        """
        found = await self.find_quiet(members, known)
        return found or await self._find_paused(members, takes_any)

    async def find_quiet(
        self, members: Sequence[Member], known: Sequence[Answer]
    ) -> list[Answer] | None:
        """Do what ``find`` does without a pause, or return None if the ranks keep writing."""
        self.paused_s, before = 0, _files_of(known)
        for number in range(1, PASSES_MAX + 1):
            began_s = time.monotonic()
            answers = await self.ask_all(members, Request("save"))
            if (files := _files_of(answers)) is not None and files == before:
                return answers
            if number > 1 and time.monotonic() - began_s < SHORT_PASS_S:
                break
            before = files
        return None

    async def _find_paused(self, members: Sequence[Member], takes_any: bool) -> list[Answer]:
        pause_id, limit_s, began_s = new_id("ps"), self._pause_s_max, time.monotonic()
        request = Request("save_paused", "", pause_id, limit_s, takes_any)
        saving = asyncio.create_task(self.ask_all(members, request))  # noqa: TID251 - awaited below
        try:
            try:
                await self.ask_all(members, Request("wait_paused", "", pause_id, limit_s))
            finally:
                await self.ask_all(members, Request("resume", "", pause_id))
            answers = await saving
        finally:
            saving.cancel()
            await asyncio.gather(saving, return_exceptions=True)
            self.paused_s = min(time.monotonic() - began_s, limit_s)
            if self.paused_s == limit_s:
                self._pause_s_max = min(2 * limit_s, PAUSE_S_MAX)
        if _files_of(answers) is None:
            raise ConflictError(
                f"a rank was rewriting a file, or needed more than {limit_s:g}s to copy its files"
            )
        self._pause_s_max = PAUSE_S
        return answers

    async def ask(self, member: Member, request: Request) -> Answer:
        """Return a rank's answer. A failure is a ConflictError with the field ``is_absent``."""
        is_short = request.action in ("wait_paused", "resume")
        request = replace(request, is_for_volumes=self._is_for_volumes)
        try:
            return await self._requests.ask(
                member, request, self._pause_s_max if is_short else SAVE_S_MAX
            )
        except (Error, OSError) as error:
            rank = self._gang.rank_of(member.container_id)
            raise ConflictError(
                f"rank {rank}: {str(error) or 'it did not answer in time'}",
                is_absent=is_absence(error),
            ) from error

    async def ask_all(self, members: Sequence[Member], request: Request) -> list[Answer]:
        """Return all answers, or raise the first failure when all ranks have finished."""
        return await all_answers(self.ask(each, request) for each in members)


async def all_answers(asked: Iterable[Awaitable[Answer]]) -> list[Answer]:
    """Wait for all requests, and then raise the first failure if there is one."""
    answers = []
    for found in await asyncio.gather(*asked, return_exceptions=True):
        if isinstance(found, BaseException):
            raise found
        answers.append(found)
    return answers


def is_absence(error: Error | OSError) -> bool:
    """Return whether a step has failed only because a rank or the leader is not there."""
    return isinstance(error, ABSENT) or (
        isinstance(error, Error) and bool(error.fields.get("is_absent"))
    )


def _files_of(answers: Sequence[Answer]) -> list[object] | None:
    """Return a value that is equal for two passes with the same files, or None if it is inexact."""
    return [(e.layer, e.keys) for e in answers] if all(e.is_exact for e in answers) else None


async def running_members(store: Store, gang: Gang) -> list[Member]:
    """Return the ranks whose ends are not in the state, in their order."""
    rows = await store.jobs.attempts_among([each.container_id for each in gang.members])
    return [gang.members[rank] for rank in sorted(e.rank for e in rows if not e.ended_at_us)]


class GangSaves:
    """Leads the saves of a gang whenever its rank is the lowest that runs. Used on the loop."""

    def __init__(
        self,
        store: Store,
        requests: RankRequests,
        row: JobAttemptRow,
        gang: Gang,
        say: Callable[[str], None],
        commit_volumes: Callable[[], Awaitable[None]],
    ) -> None:
        self._store = store
        self._moments = Moments(requests, gang)
        self._row = row
        self._gang = gang
        self._say = say
        self._commit_volumes = commit_volumes
        self._saved: Layers = ()
        self._rest_s = SAVE_EVERY_S

    async def run(self) -> None:
        """Save from time to time, until this is cancelled."""
        wait_s, failing_since_s, is_told = SAVE_EVERY_S, None, False
        while True:
            await asyncio.sleep(wait_s)
            failing_s = 0 if failing_since_s is None else time.monotonic() - failing_since_s
            try:
                await self._save(takes_any=failing_s > OVERDUE_S)
            except (Error, OSError) as error:
                failing_since_s = failing_since_s or time.monotonic()
                paused_s = self._moments.paused_s
                wait_s = max(AGAIN_S, SAVE_SHARE * paused_s, min(failing_s, SAVE_EVERY_S))
                if failing_s > OVERDUE_S and not is_told:
                    is_told = True
                    self._say(
                        "warning: the files of all ranks cannot be saved together at present, so"
                        f" the loss of a host would set the job back further than usual: {error}"
                    )
            else:
                wait_s, failing_since_s, is_told = self._rest_s, None, False

    async def _save(self, *, takes_any: bool) -> None:
        members = await running_members(self._store, self._gang)
        if members[:1] != [self._gang.members[self._row.rank]]:
            return
        known = [Answer(layer, is_exact=True) for _, layer in self._saved]
        answers = await self._moments.find(members, known, takes_any=takes_any)
        self._rest_s = max(each.rest_s for each in answers)
        layers = tuple((m.container_id, a.layer) for m, a in zip(members, answers, strict=True))
        if layers != self._saved and any(layer for _, layer in layers):
            await self._commit_volumes()  # A checkpoint among the layers may rely on their files.
            if not await self._store.propose(SaveGang(at_us=now_us(), layers=layers)):
                raise ConflictError("the last files of a rank that has ended are missing")
            self._saved = layers
