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
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Sequence
from typing import Final

from hostd.clock import scaled
from hostd.errors import ConflictError, Error
from hostd.fs.saving.layer_saver import SAVE_EVERY_S, SAVE_SHARE
from hostd.ids import ContainerId, ImageId, new_id, now_us
from hostd.jobs.attempt_saves import AttemptSaves
from hostd.jobs.gangs.requests import Answer, RankRequests, Request
from hostd.model.gangs import Gang, Member
from hostd.runtime.container import Container
from hostd.runtime.finishing import finish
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


class RankSaves:
    """Does what the leading rank asks of one rank. Used on the event loop."""

    def __init__(self, saves: AttemptSaves, container: Container) -> None:
        self._saves = saves
        self._container = container
        self._pause = _Pause("")

    async def answer(self, request: Request) -> Answer:
        """Carry out one step. Raises Error if the rank's files cannot be saved."""
        if request.action == "save":
            async with self._saves.turn():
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
        async with self._saves.turn():
            if pause.may_end.is_set():  # The other ranks have given up waiting for this one.
                return Answer()
            # It is never cancelled, because a thaw could then overtake the freeze.
            holding = asyncio.create_task(pause.hold(self._container, request.pause_s_max))  # noqa: TID251
            try:
                await pause.has_begun.wait()
                answer = await self._save(request, pause.has_read.set)
                await asyncio.shield(holding)
            finally:
                pause.has_read.set()
                pause.may_end.set()
                await finish(holding)
        return answer if pause.has_lasted else Answer(rest_s=answer.rest_s)

    async def _save(self, request: Request, on_read: Callable[[], None] = lambda: None) -> Answer:
        saves = self._saves
        if problem := await saves.save(is_awaited=request.takes_any, on_read=on_read):
            raise ConflictError(problem)
        saver = saves.layer.saver
        assert saver is not None, request
        return Answer(saver.latest, not saver.reader.changing, saves.rest_s)


class GangSaves:
    """Leads the saves of a gang whenever its rank is the lowest that runs. Used on the loop."""

    def __init__(
        self,
        store: Store,
        requests: RankRequests,
        row: JobAttemptRow,
        gang: Gang,
        say: Callable[[str], None],
    ) -> None:
        self._store = store
        self._requests = requests
        self._row = row
        self._gang = gang
        self._say = say
        self._saved: Layers = ()
        self._rest_s = SAVE_EVERY_S
        self._paused_s = 0.0
        self._pause_s_max = PAUSE_S

    async def run(self) -> None:
        """Save from time to time, until this is cancelled."""
        wait_s, failing_since_s, is_told = SAVE_EVERY_S, None, False
        while True:
            await asyncio.sleep(wait_s)
            failing_s = 0 if failing_since_s is None else time.monotonic() - failing_since_s
            self._paused_s = 0
            try:
                await self._save(takes_any=failing_s > OVERDUE_S)
            except (Error, OSError) as error:
                failing_since_s = failing_since_s or time.monotonic()
                wait_s = max(AGAIN_S, SAVE_SHARE * self._paused_s, min(failing_s, SAVE_EVERY_S))
                if failing_s > OVERDUE_S and not is_told:
                    is_told = True
                    self._say(
                        "warning: the files of all ranks cannot be saved together at present, so"
                        f" the loss of a host would set the job back further than usual: {error}"
                    )
            else:
                wait_s, failing_since_s, is_told = self._rest_s, None, False

    async def _save(self, *, takes_any: bool) -> None:
        members = self._gang.members
        rows = await self._store.jobs.attempts_among([each.container_id for each in members])
        running = sorted(each.rank for each in rows if not each.ended_at_us)
        if running[:1] != [self._row.rank]:
            return
        layers = await self._find_moment([members[rank] for rank in running], takes_any)
        if layers != self._saved and any(layer for _, layer in layers):
            if not await self._store.propose(SaveGang(at_us=now_us(), layers=layers)):
                raise ConflictError("the last files of a rank that has ended are missing")
            self._saved = layers

    async def _find_moment(self, members: Sequence[Member], takes_any: bool) -> Layers:
        before: Layers | None = self._saved
        for number in range(1, PASSES_MAX + 1):
            began_s = time.monotonic()
            layers = self._layers(members, await self._ask_all(members, Request("save")))
            if layers is not None and layers == before:
                return layers
            if number > 1 and time.monotonic() - began_s < SHORT_PASS_S:
                break
            before = layers
        return await self._save_paused(members, takes_any)

    async def _save_paused(self, members: Sequence[Member], takes_any: bool) -> Layers:
        pause_id, limit_s, began_s = new_id("ps"), self._pause_s_max, time.monotonic()
        request = Request("save_paused", "", pause_id, limit_s, takes_any)
        saving = asyncio.create_task(self._ask_all(members, request))  # noqa: TID251 - awaited below
        try:
            try:
                await self._ask_all(members, Request("wait_paused", "", pause_id, limit_s))
            finally:
                await self._ask_all(members, Request("resume", "", pause_id))
            layers = self._layers(members, await saving)
        finally:
            saving.cancel()
            await asyncio.gather(saving, return_exceptions=True)
            self._paused_s = min(time.monotonic() - began_s, limit_s)
            if self._paused_s == limit_s:
                self._pause_s_max = min(2 * limit_s, PAUSE_S_MAX)
        if layers is None:
            raise ConflictError(
                f"a rank was rewriting a file, or needed more than {limit_s:g}s to copy its files"
            )
        self._pause_s_max = PAUSE_S
        return layers

    def _layers(self, members: Sequence[Member], answers: Sequence[Answer]) -> Layers | None:
        """Return the layers of a pass, unless one of them is not exact."""
        self._rest_s = max(each.rest_s for each in answers)
        if not all(each.is_exact for each in answers):
            return None
        return tuple((m.container_id, a.layer) for m, a in zip(members, answers, strict=True))

    async def _ask_all(self, members: Sequence[Member], request: Request) -> list[Answer]:
        """Return all answers, or raise the first failure when all ranks have finished."""
        is_save = request.action in ("save", "save_paused")
        timeout_s = SAVE_S_MAX if is_save else self._pause_s_max
        asked = (self._requests.ask(each, request, timeout_s) for each in members)
        answers = []
        for member, found in zip(
            members, await asyncio.gather(*asked, return_exceptions=True), strict=True
        ):
            if isinstance(found, (Error, OSError)):
                rank = self._gang.rank_of(member.container_id)
                raise ConflictError(f"rank {rank}: {str(found) or 'it did not answer in time'}")
            if isinstance(found, BaseException):
                raise found
            answers.append(found)
        return answers
