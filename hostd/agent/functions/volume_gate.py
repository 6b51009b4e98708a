"""Stands between a function's container and its inputs and answers, for the sake of its volumes.

An input waits here until the container has every version that the leader has stamped on it. An
answer waits until the container's files are committed. So an input sees the files of all inputs
that had returned when it arrived. If nothing is new and nothing was written, neither waits.

One commit releases all answers that were there when it began. It cannot tell whose files it holds,
so a collision fails every input that may have written since the commit before.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Coroutine, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple, Protocol

import msgspec

from hostd.agent.functions.events import DECLINED
from hostd.agent.functions.runner_link import RunnerLink
from hostd.errors import Error, StorageFullError, is_disk_full, to_problem, unforeseen
from hostd.ids import ContainerId
from hostd.model import InputTimings, Mount, OutputStatus, RunnerInput, VolumeMount
from hostd.runtime.attachments import Attachments
from hostd.runtime.saving.pending import NO_LEADER
from hostd.runtime.volumes.attached_volume import AttachedVolume

RETRY_S: Final = 0.25
"""The pause after a try that has found no leader. The input's timeout bounds the tries."""
GATHER_S: Final = 0.1
"""A container that goes on answering commits at most this often, since a commit costs as much as
a hundred empty inputs."""
QUIET_S: Final = 0.004
"""A container whose next answer has not come within this time commits at once."""
HELD_BYTES_MAX: Final = 16 << 20
"""Generators pause while so much of their values waits."""
LAST_COMMIT_WAIT_S: Final = 600.0


class Answer(NamedTuple):
    """An output of the runner."""

    token: int
    status: OutputStatus
    fields: Sequence[bytes]
    timings: InputTimings


class GateOwner(Protocol):
    """The container, as its gate needs it."""

    id: ContainerId

    def release_answer(self, answer: Answer) -> None:
        """Pass an answer on to the leader."""

    def announce_answer(self, answer: Answer) -> None:
        """Tell the leader that an input has ended well, and that its answer waits."""

    def decline_input(self, token: int, timings: InputTimings) -> None:
        """Answer an input that the runner has never got."""

    def notify(self, text: str) -> None:
        """Write a line to the container's log."""

    def note_fullness(self) -> None:
        """Look at ``VolumeGate.is_full`` again."""


class VolumeGate:
    """The gate of one container. It is used on the event loop."""

    def __init__(
        self, owner: GateOwner, link: RunnerLink, volumes: Callable[[], Sequence[AttachedVolume]]
    ) -> None:
        """``volumes`` returns the container's versioned volumes, once they are mounted."""
        self._owner, self._link, self._volumes = owner, link, volumes
        self._floors: dict[str, int] = {}
        self._is_in_batch = False
        self._catching_up: asyncio.Task[None] | None = None
        self._committing: asyncio.Task[None] | None = None
        self._held: list[Answer] = []
        self._held_bytes = 0
        self._waiters: list[asyncio.Future[Error | None]] = []
        self._failed: dict[int, bytes] = {}
        """The problem of each input that may have written what a commit has lost."""
        self._is_ending = False

    @property
    def is_full(self) -> bool:
        """Whether the container's generators should wait."""
        return self._held_bytes > HELD_BYTES_MAX

    # --- inputs --------------------------------------------------------------------------------

    def before_input(self, entry: RunnerInput) -> None:
        """Make the link keep an input back, if it needs newer files or begins a batch."""
        for volume_id, version in (entry.floors or {}).items():
            if version > self._floors.get(volume_id, 0):
                self._floors[volume_id] = version
        # A batch is kept together, since a runner cannot do anything with half of one.
        self._is_in_batch = entry.goes_on
        if entry.goes_on or self._behind():
            self._link.keep_inputs_back()

    def after_input(self) -> None:
        """See to the inputs that the link keeps back."""
        if self._link.keeps_inputs_back and not self._is_in_batch and self._catching_up is None:
            if self._behind():
                self._catching_up = _begin(self._catch_up())
            else:
                self._link.send_kept_inputs()

    def _behind(self) -> Mapping[AttachedVolume, int]:
        floors = ((each, self._floors.get(each.mount.volume_id, 0)) for each in self._volumes())
        return {volume: floor for volume, floor in floors if volume.is_behind(floor)}

    async def _catch_up(self) -> None:
        tried: dict[str, int] = {}
        problem: Error | None = None
        while problem is None and (tried != self._floors or self._is_in_batch):
            tried = dict(self._floors)
            try:
                for volume, floor in self._behind().items():
                    await volume.catch_up(floor)
            except NO_LEADER:
                tried = {}
            except Exception as error:  # noqa: BLE001 - the inputs must get an answer
                problem = _as_error(error)
            if not tried or self._is_in_batch:
                await asyncio.sleep(RETRY_S)
        self._catching_up = None
        if problem is None:
            self._link.send_kept_inputs()
            return
        # A new container begins with the newest files, or fails its start with the real cause.
        self._owner.notify(f"a new container takes the next inputs, because {problem.text}")
        for token in self._link.drop_kept_inputs():
            self._owner.decline_input(token, InputTimings(is_retiring=True))

    # --- answers -------------------------------------------------------------------------------

    def pass_on(self, answer: Answer) -> None:
        """Release an answer now, or when the files that were written before it are committed."""
        if self._committing is None and self._is_clean():
            self._release(answer)
            return
        self._held.append(answer)
        self._count_bytes(sum(map(len, answer.fields)) if answer.status == "yield" else 0)
        self._committing = self._committing or _begin(self._commit_all())
        if answer.status == "ok" and not answer.timings.is_retiring:
            self._owner.announce_answer(answer)

    async def wait_committed(self) -> None:
        """Wait until all that the container has written is committed, for a web response.

        Raises:
            Error: that has failed.
        """
        if self._committing is not None or not self._is_clean():
            self._waiters.append(waiter := asyncio.get_running_loop().create_future())
            self._committing = self._committing or _begin(self._commit_all())
            if (error := await waiter) is not None:
                raise error

    async def finish(self) -> None:
        """Release the answers of a container that has ended. Its other inputs are lost with it."""
        self._is_ending = True
        if self._catching_up is not None:
            self._catching_up.cancel()
        if self._committing is not None:
            await asyncio.wait({self._committing}, timeout=LAST_COMMIT_WAIT_S)

    def _is_clean(self) -> bool:
        return all(each.is_clean for each in self._volumes())

    async def _commit_all(self) -> None:
        try:
            while self._held or self._waiters:
                await self._gather()
                answers, waiters = self._held, self._waiters
                self._held, self._waiters = [], []
                if (error := await self._commit()) is not None:
                    self._fail_writers(answers, error)
                for answer in answers:
                    self._release(answer)
                self._count_bytes(
                    -sum(len(e) for each in answers if each.status == "yield" for e in each.fields)
                )
                for waiter in waiters:
                    with contextlib.suppress(asyncio.InvalidStateError):  # Its client has left.
                        waiter.set_result(error)
        finally:
            self._committing = None

    async def _gather(self) -> None:
        """Wait for further answers while they come quickly."""
        loop, count = asyncio.get_running_loop(), 0
        until_s = loop.time() + GATHER_S
        await asyncio.sleep(0)
        while self._link.inputs and len(self._held) > count and not self._waiters:
            if loop.time() >= until_s or self._held[-1].status == "yield":
                return
            count = len(self._held)
            await asyncio.sleep(QUIET_S)

    async def _commit(self) -> Error | None:
        """Commit every volume, and return the first error."""
        errors = []
        for volume in self._volumes():
            while True:
                try:
                    await volume.settle()
                except Exception as error:  # noqa: BLE001 - the answers must be released
                    if isinstance(error, NO_LEADER) and not self._is_ending:
                        await asyncio.sleep(RETRY_S)
                        continue
                    errors.append(_as_error(error))
                break
        return errors[0] if errors else None

    def _fail_writers(self, answers: Sequence[Answer], error: Error) -> None:
        tokens = [each.token for each in answers]
        if error.fields.get("is_collision"):  # Any other failure comes again at the next commit.
            tokens += [*(each.token for each in self._held), *self._link.begun_tokens()]
        self._failed |= dict.fromkeys(tokens, msgspec.json.encode(to_problem(error)))

    def _release(self, answer: Answer) -> None:
        if answer.token in self._failed:
            if answer.status == "yield":
                return
            problem = self._failed.pop(answer.token)
            if answer.status != "failed" or answer.fields[0] != DECLINED:
                answer = Answer(answer.token, "failed", [problem], answer.timings)
        self._owner.release_answer(answer)

    def _count_bytes(self, size: int) -> None:
        was_full = self.is_full
        self._held_bytes += size
        if was_full != self.is_full:
            self._owner.note_fullness()


def gate_for(
    owner: GateOwner, link: RunnerLink, attachments: Attachments | None, mounts: Sequence[Mount]
) -> VolumeGate | None:
    """Return the gate of a container, or None if it has no volume."""
    if attachments is None or not any(isinstance(each, VolumeMount) for each in mounts):
        return None
    return VolumeGate(owner, link, partial(attachments.followed, owner.id))


def _begin(work: Coroutine[object, object, None]) -> asyncio.Task[None]:
    return asyncio.create_task(work)  # noqa: TID251 - it raises nothing, and ``finish`` ends it


def _as_error(error: Exception) -> Error:
    if isinstance(error, Error):
        return error
    if isinstance(error, OSError) and is_disk_full(error):
        return StorageFullError("the host's disk has no room for the files of a volume")
    return unforeseen(error, f"the files of a volume cannot be read or stored: {error}")
