"""Commits what the ranks of a gang have written to a versioned volume, as it was at one moment.

If each rank committed by itself, a lost host would leave a checkpoint's marker without its shards.
So the lowest rank that still takes part leads these steps:

    the passes of moments.py ─▶ each rank has read its changes, and names them by a key
    stage ────────────────────▶ each in turn puts them over the image of the one before
    CommitRanks ──────────────▶ the last image becomes one version
    confirm ──────────────────▶ each rank notes that its changes are committed

A rank that has ended with uncommitted changes asks for such a commit (``lead``), and waits while a
host is away. If that host is lost, the state has fenced all ranks, and their last changes are kept
as conflicts. A rank whose program calls ``commit()`` or ``reload()`` asks in the same way.

A rank that commits alone all the same, as when a lock passes on, records that in the state until a
common commit has followed. A gang that loses a rank meanwhile fails (``rank_files.why_torn``).
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from hostd.clock import scaled
from hostd.errors import ConflictError, Error, NotFoundError, QuotaExceededError
from hostd.fs.saving.layer_saver import SAVE_EVERY_S, SAVE_SHARE
from hostd.ids import now_us
from hostd.jobs.gangs.moments import (
    OVERDUE_S,
    Moments,
    RankPasses,
    all_answers,
    is_absence,
    running_members,
)
from hostd.jobs.gangs.requests import Action, Answer, RankRequests, Request
from hostd.log import get_logger
from hostd.model.gangs import Member
from hostd.runtime.container import Container
from hostd.runtime.finishing import finish
from hostd.runtime.volumes.committing_volume import COMMIT_EVERY_S
from hostd.runtime.volumes.rank_share import SharingVolume
from hostd.runtime.volumes.volumes import Staged
from hostd.store import Store
from hostd.store.work.job_records import JobAttemptRow
from hostd.store.work.rank_findings import ReportRankFinding

log = get_logger(__name__)

LAST_TRIES: Final = 5
"""After so many failures with all ranks present, a rank makes its commit by itself."""
LAST_AGAIN_S: Final = scaled(1.0)
CONFIRM_S: Final = 10.0
"""A commit whose leading rank ends gets so long to reach its confirmations."""


class _RankVolumes(RankPasses):
    """One rank's side of the steps."""

    def __init__(self, volumes: Sequence[SharingVolume]) -> None:
        super().__init__(None)
        self.volumes = {each.mount.volume_id: each for each in volumes}
        self._reading = asyncio.Lock()
        self._last_keys: dict[str, str] | None = None
        """What a reading after the rank's end has found, and is not committed yet."""

    @property
    def has_read_last(self) -> bool:
        """Whether its changes have been read since its end."""
        return self._last_keys is not None

    @property
    def is_settled(self) -> bool:
        """Whether the rank has ended, and all of its changes have been in a common commit."""
        return self._last_keys == {}

    def _turn(self) -> contextlib.AbstractAsyncContextManager[object]:
        return self._reading

    async def _save(self, request: Request, on_read: Callable[[], None] = lambda: None) -> Answer:
        has_ended, keys, is_exact = self.container is None, {}, True
        try:
            for volume_id, volume in () if self.is_settled else self.volumes.items():
                key, is_quiet = await volume.read_share(takes_any=request.takes_any or has_ended)
                is_exact &= is_quiet
                if key:
                    keys[volume_id] = key
        finally:
            on_read()
        if has_ended:
            self._last_keys = dict(keys)
        return Answer(is_exact=is_exact, keys=keys)

    async def answer(self, request: Request) -> Answer:
        """Carry out one step."""
        if (staged := request.staged) is None:
            return await super().answer(request)
        volume = self.volumes[staged.volume_id]
        if request.action == "stage":
            has_ended = self.container is None
            return Answer(staged=await volume.stage_share(request.key, staged, has_ended=has_ended))
        await volume.confirm_share(request.key)
        if self._last_keys and self._last_keys.get(staged.volume_id) == request.key:
            del self._last_keys[staged.volume_id]
        return Answer()


class GangCommits:
    """One rank's part in the common commits, which it leads in its turn. Used on the event loop."""

    def __init__(
        self,
        store: Store,
        requests: RankRequests,
        row: JobAttemptRow,
        volumes: Sequence[SharingVolume],
        say: Callable[[str], None],
    ) -> None:
        assert row.gang is not None, row
        self._store = store
        self._requests = requests
        self._gang = row.gang
        self._member = row.gang.members[row.rank]
        self._say = say
        self._own = _RankVolumes(volumes)
        for each in volumes:  # The command may start before ``begin`` has recorded this.
            each.is_of_gang = True
            each.gang = self
        self._moments = Moments(requests, row.gang, is_for_volumes=True)
        self._leading = asyncio.Lock()
        self._has_begun = self._has_left = False
        self._moment_at_s = time.monotonic()
        """The search for the last moment that was committed began at this time."""
        self._search_s = 0.0
        self._own_commits = 0
        self._is_ahead = asyncio.Event()
        """The state may say that this rank has committed alone."""
        self._is_recorded = False
        """The state is known to say so."""
        self._recording = asyncio.Lock()

    async def begin(self, container: Container | None) -> None:
        """Take the volumes' commits over. An adopted rank that has ended has no container."""
        self._own.container = container
        await self._set_of_gang(is_of_gang=True)
        self._has_begun = True

    async def _set_of_gang(self, *, is_of_gang: bool) -> None:
        for volume in self._own.volumes.values():
            try:
                await volume.set_of_gang(is_of_gang=is_of_gang)
            except (Error, OSError) as error:
                log.warning("a layer's mark is not written", why=str(error))

    def note_end(self) -> None:
        """Note that the rank's processes have ended."""
        self._own.container = None

    async def answer(self, request: Request) -> Answer:
        """Do what another rank asks."""
        if not self._has_begun:
            raise NotFoundError("it is starting")
        if request.action != "lead":
            return await self._own.answer(request)
        asked_s = time.monotonic()
        async with self._leading:
            if self._has_left:
                return Answer(has_left=True)
            if self._moment_at_s <= asked_s:  # Ranks that end together need only one commit.
                await self._commit(may_pause=True, takes_any=True)
        return Answer()

    async def run(self) -> None:
        """Commit from time to time while this rank is the lowest, until this is cancelled.

        Ranks that keep writing are paused no more often than for the saves of their roots.
        """
        is_told, leads_since_s = False, time.monotonic()
        while self._own.volumes:
            await asyncio.sleep(max(COMMIT_EVERY_S, SAVE_SHARE * self._search_s))
            age_s = time.monotonic() - max(self._moment_at_s, leads_since_s)
            try:
                if (await running_members(self._store, self._gang))[:1] != [self._member]:
                    leads_since_s = time.monotonic()
                    continue
                async with self._leading:
                    await self._commit(may_pause=age_s > SAVE_EVERY_S, takes_any=age_s > OVERDUE_S)
            except (Error, OSError) as error:
                if age_s > OVERDUE_S and not is_told:
                    is_told = True
                    self._say(
                        "warning: the ranks' changes to their volumes cannot be committed at"
                        f" present, so the loss of a host would set the job back further: {error}"
                    )
            else:
                is_told = False

    async def commit_before_save(self) -> None:
        """Commit all that the ranks have written so far. Only the lowest rank calls this."""
        if self._own.volumes:
            takes_any = time.monotonic() - self._moment_at_s > OVERDUE_S
            async with self._leading:
                with contextlib.suppress(QuotaExceededError):  # The log has been told.
                    await self._commit(may_pause=True, takes_any=takes_any)

    async def finish(self) -> None:
        """Commit the changes of the rank, which has ended, and give the volumes back.

        Their own last commits follow. Those decide collisions, and keep what is refused.
        """
        is_settled = not self._own.volumes or await self._keep_trying(self._try_last_commit)
        with contextlib.suppress(Error, OSError):  # Its files must be committed in any case.
            if not is_settled:
                await self.note_own_commit()
            elif self._is_ahead.is_set():
                await self._withdraw_own_commits()
        async with self._leading:
            self._has_left = True
        self._requests.note_left(self._member.container_id)
        await self._set_of_gang(is_of_gang=False)

    async def commit_together(self) -> None:
        """Commit the changes of all ranks for this rank's program. Wait while a host is away."""
        await self._keep_trying(self._try_common_commit)

    async def note_own_commit(self) -> None:
        """Record that this rank is about to commit without the others. Raises Error."""
        self._own_commits += 1
        self._is_ahead.set()
        async with self._recording:
            if not self._is_recorded:
                await self._record_own_commit(is_withdrawn=False)
                self._is_recorded = True

    async def follow_own_commits(self) -> None:
        """Let a common commit follow those that this rank makes alone, until this is cancelled."""
        if "own_commit" in await self._store.rank_findings.of_attempt(self._member.container_id):
            self._is_ahead.set()  # It may be an earlier daemon's record.
        took_s = 0.0
        while await self._is_ahead.wait():
            await asyncio.sleep(max(LAST_AGAIN_S, min(SAVE_SHARE * took_s, SAVE_EVERY_S)))
            began_s = time.monotonic()
            with contextlib.suppress(Error, OSError):  # The next round tries again.
                await self._withdraw_own_commits()
            took_s = time.monotonic() - began_s

    async def _withdraw_own_commits(self) -> None:
        count = self._own_commits
        await self._ask_to_lead()
        if await self._store.fences.is_given_up(self._member.container_id):
            return  # The rank that was lost has had no part in that commit.
        async with self._recording:
            if count == self._own_commits:
                self._is_recorded = False
                await self._record_own_commit(is_withdrawn=True)
        if count == self._own_commits:
            self._is_ahead.clear()

    async def _record_own_commit(self, *, is_withdrawn: bool) -> None:
        await self._store.propose(
            ReportRankFinding(
                at_us=now_us(),
                container_id=self._member.container_id,
                finding="own_commit",
                is_withdrawn=is_withdrawn,
            )
        )

    async def _keep_trying(self, commit: Callable[[], Awaitable[bool]]) -> bool:
        """Return whether a common commit was made, or is pointless because the rank is fenced."""
        failures = 0
        while failures < LAST_TRIES:
            try:
                if await self._store.fences.is_given_up(self._member.container_id):
                    return True
                if await commit():
                    return True
                failures += 1
            except (Error, OSError) as error:
                log.debug("a rank's commit waits", why=str(error))
                failures += not is_absence(error)
            await asyncio.sleep(LAST_AGAIN_S)
        return False

    async def _try_common_commit(self) -> bool:
        await self._ask_to_lead()
        return True

    async def _ask_to_lead(self) -> None:
        """Let the lowest rank that still takes part make a common commit. Raises Error."""
        for member in await running_members(self._store, self._gang):
            if not (await self._moments.ask(member, Request("lead"))).has_left:
                return
        raise ConflictError("all ranks have ended")

    async def _try_last_commit(self) -> bool:
        """Return whether the rank need not try again."""
        if not self._own.has_read_last:
            await self._own.answer(Request("save"))
        lead = Request("lead")
        for member in await running_members(self._store, self._gang):
            if self._own.is_settled or not (await self._moments.ask(member, lead)).has_left:
                break
        return self._own.is_settled

    async def _commit(self, *, may_pause: bool, takes_any: bool) -> None:
        members, began_s = await running_members(self._store, self._gang), time.monotonic()
        unchanged = [Answer(is_exact=True)] * len(members)
        answers: list[Answer] | None
        try:
            if may_pause:
                answers = await self._moments.find(members, unchanged, takes_any=takes_any)
            else:
                answers = await self._moments.find_quiet(members, unchanged)
        finally:
            self._search_s = min(time.monotonic() - began_s, SAVE_EVERY_S)
        if answers is None:
            return
        for volume_id, volume in self._own.volumes.items():
            keys = {
                member: answer.keys[volume_id]
                for member, answer in zip(members, answers, strict=True)
                if volume_id in answer.keys
            }
            if keys:
                # A rank that misses its confirmation would not commit the deletion of those files.
                committing = asyncio.create_task(self._commit_volume(volume, keys))  # noqa: TID251
                try:
                    await finish(committing, patience_s=CONFIRM_S)
                finally:
                    committing.cancel()
        self._moment_at_s = began_s

    async def _commit_volume(self, volume: SharingVolume, keys: dict[Member, str]) -> None:
        async def ask_all(action: Action, staged: Staged) -> None:
            await all_answers(
                self._moments.ask(member, Request(action, staged=staged, key=key))
                for member, key in keys.items()
            )

        async def build(below: Staged) -> list[Staged]:
            steps = []
            for member, key in keys.items():
                staged = Staged(below.volume_id, below.base, below.image)
                answer = await self._moments.ask(member, Request("stage", staged=staged, key=key))
                if answer.staged is None:
                    raise ConflictError("a rank has just made its last commit by itself")
                steps.append(below := answer.staged)
            return steps

        # This replicates the ranks' files side by side, so that the steps in turn are short.
        await ask_all("stage", newest := await volume.unstaged())
        await volume.commit_shares(build)
        await ask_all("confirm", newest)
