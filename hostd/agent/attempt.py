"""What the attempts of all kinds of lasting work have in common on their host.

A kind supplies a subclass of ``Attempt``, which runs the container and names its end, and a
``Kind``, which makes such objects. The log, the report, and the clean-up are done here.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from hostd.agent.attempt_log import AttemptLog
from hostd.agent.logs.sender import CopySender
from hostd.agent.reports import Reports
from hostd.agent.saved_logs import LogSaver
from hostd.agent.saved_state import SavedContainer, SavedStates
from hostd.clock import Clock
from hostd.config import Config
from hostd.ids import ContainerId
from hostd.log import get_logger
from hostd.model.allocations import HeldAllocation
from hostd.model.jobs import JobOutcome
from hostd.runtime.allocation import Allocations
from hostd.runtime.logs.backlog import Backlogs
from hostd.runtime.logs.lines import SYSTEM
from hostd.runtime.logs.logstore import LogStore
from hostd.runtime.saving.pending import PendingSaves
from hostd.store.work.attempt_orders import Order
from hostd.store.work.job_logs import SavedLog
from hostd.store.work.job_records import JobAttemptRow
from hostd.store.work.jobs import CAME_BACK, AttemptEnd

log = get_logger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class HostParts:
    """What all attempts of a host share."""

    config: Config
    clock: Clock
    allocations: Allocations
    logs: LogStore
    log_sender: CopySender
    backlogs: Backlogs
    saved: SavedStates
    reports: Reports
    pending: PendingSaves
    host_name: Callable[[], str]
    wait_lib: Callable[[], Awaitable[Path]]
    """Returns the directory with the SDK, for containers."""
    read_order: Callable[[str], Awaitable[Order | None]]
    """Returns the opened order of a single attempt; None if the attempt has ended."""
    log_saver: LogSaver | None = None
    """A guest has no saver, because the host that holds the copies of its logs saves them."""


class Kind(Protocol):
    """Makes the attempts of one kind of work."""

    async def attempts(self, rows: Sequence[JobAttemptRow]) -> list[Attempt]:
        """Return the attempts for new rows, leaving out those whose work is gone."""

    async def adopt(self, saved: SavedContainer) -> Attempt | None:
        """Return the attempt that an earlier daemon saved; None if nobody wants it any more."""


class Attempt(ABC):
    """One attempt, from its start until nothing of it is left. Methods run on the event loop."""

    def __init__(
        self,
        parts: HostParts,
        held: HeldAllocation,
        work_id: str = "",
        *,
        index: int | None = None,
        rank: int | UnsetType = UNSET,
    ) -> None:
        """Enter the attempt in the host's table of allocations; ``live`` must follow.

        Args:
            work_id: the job; a single attempt has none.
        """
        self.id = ContainerId(held.id)
        self.allocation = parts.allocations.hold(held)
        backlog = parts.backlogs.open(held.id)
        self.log = AttemptLog(
            parts.logs,
            parts.log_sender,
            backlog,
            held.id,
            work_id or held.id,
            index=index,
            rank=rank,
        )
        self.gone = asyncio.Event()
        """Is set when the end is reported and the container is removed."""
        self._parts = parts
        self._is_given_up = False

    @abstractmethod
    def stop(self, outcome: JobOutcome, reason: str, *, within_s: float | None = None) -> None:
        """End the attempt, at the latest after ``within_s``. The first outcome counts."""

    @abstractmethod
    async def _run(self) -> AttemptEnd:
        """Start or adopt the container, wait for its end, and save what must outlast it."""

    def interrupt(self, cause: str, *, within_s: float | None = None) -> None:
        """End the attempt for a cause that lies with its host."""
        self.stop("interrupted", cause, within_s=within_s)

    def set_time_limit(self, time_s: float) -> None:  # noqa: B027 - only jobs have one that changes
        """Take the time limit that the state has now."""

    def save_s(self) -> float:
        """Return how long its last files are expected to need from an instance to the lab."""
        return 0.0

    def give_up(self) -> None:
        """Kill the attempt: the state has its end already, and its work may run elsewhere."""
        if not self._is_given_up:
            self._is_given_up = True
            self.stop("lost", CAME_BACK, within_s=0)

    def say(self, text: str) -> None:
        """Add a line of hostd's own to the log."""
        self.log.line(SYSTEM, text.encode(errors="replace"), self._parts.clock.wall_us())

    async def _on_reported(self) -> None:  # noqa: B027 - only jobs report their files with their end
        """Let go of what was needed until the end was safe."""

    def _ended(self, outcome: JobOutcome, reason: str) -> AttemptEnd:
        return AttemptEnd(self.id, self._parts.clock.wall_us(), outcome, reason)

    async def _save_log(self) -> SavedLog | None:
        """Return the saved log. If this host cannot save it, complete its copy instead."""
        saver, sender = self._parts.log_saver, self._parts.log_sender
        saved = await saver.pack(self.id) if saver is not None else None
        if saved is None:
            await sender.finish(self.id)
        else:
            sender.forget(self.id)
        return saved

    async def live(self) -> None:
        """Run the attempt from beginning to end; whatever happens to it, its end is reported."""
        parts = self._parts
        parts.logs.spared.add(self.id)
        parts.log_sender.begin(self.id)
        try:
            try:
                end = await self._run()
            except Exception as error:  # the root of an attempt's task: other work must go on
                log.exception("an attempt's task failed", container=self.id)
                end = self._ended("interrupted", f"was ended by a fault of its host: {error}")
                end = replace(end, lacks_files=True)
            self.log.close()
            await parts.reports.end(end, await self._save_log())
            await self._on_reported()
            parts.saved.remove(self.id)
        finally:
            try:
                await self.allocation.close()
            finally:
                self.gone.set()
