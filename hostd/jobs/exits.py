"""This host's attempts whose processes have ended, and whose ends are not in the state yet.

An end is stored only after the attempt's files have their copies, which can take minutes. The
host's report names these attempts meanwhile, so that the leader gives their resources to other
work. It also says how much of the disk their files take, because nothing else stops a series of
jobs from writing faster than the link can send.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from hostd.agent.reports import Reports
from hostd.model.allocations import ExitedAttempt
from hostd.runtime.disk_use import layer_bytes
from hostd.store.work.jobs import AttemptEnd

MEASURE_WAIT_S: Final = 2.0
"""A slow disk or a huge tree keeps the resources for at most this long."""
NOTIFY_AFTER_S: Final = 0.1
"""Most ends are stored sooner, and then cost the leader no extra report."""
NOTABLE_BYTES: Final = 1 << 20
"""Fewer unsent bytes cannot change whether this host takes work."""


class Exits:
    """Use it from the event loop."""

    def __init__(
        self, reports: Reports, release_here: Callable[[str], None], notify: Callable[[], None]
    ) -> None:
        """Prepare the list.

        Args:
            release_here: frees an allocation in this host's ledger, which counts if it leads.
            notify: makes the leader take this host's report, at once if that is this host.
        """
        self._reports = reports
        self._release_here = release_here
        self._notify = notify
        self._ends: dict[str, AttemptEnd] = {}
        self._sizes: dict[str, int] = {}
        self._timer: asyncio.TimerHandle | None = None

    def listed(self) -> list[ExitedAttempt]:
        """Return the attempts that are saving, and those whose ends wait for another try."""
        ends = self._ends | {each.container_id: each for each in self._reports.waiting_ends}
        return [ExitedAttempt(key, end.outcome, end.reason) for key, end in ends.items()]

    def unsent_bytes(self) -> int:
        """Return the disk space that the attempts take until their last saves have ended."""
        return sum(self._sizes.values())

    def is_small(self, container_id: str) -> bool:
        """Return whether an attempt has written so little that its last save is quick."""
        return self._sizes.get(container_id, 0) < NOTABLE_BYTES

    async def add(self, end: AttemptEnd, layers: Sequence[Path]) -> None:
        """Give an attempt's resources back. ``layers`` are its writable ones."""
        measuring = asyncio.get_running_loop().run_in_executor(
            None, lambda: sum(map(layer_bytes, layers))
        )
        # The size comes first, so that no job is placed on a disk that has no room for it.
        await asyncio.wait([measuring], timeout=MEASURE_WAIT_S)
        if not measuring.done():
            self._announce(end)
        self._sizes[end.container_id] = await measuring
        self._announce(end)

    def remove(self, container_id: str) -> None:
        """Forget an attempt whose end is in the state, or in ``Reports``."""
        self._ends.pop(container_id, None)
        if self._sizes.pop(container_id, 0) >= NOTABLE_BYTES:
            self._notify()

    def _announce(self, end: AttemptEnd) -> None:
        self._ends[end.container_id] = end
        if self.unsent_bytes() >= NOTABLE_BYTES:
            self._notify()
        elif self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(NOTIFY_AFTER_S, self._notify_late)
        self._release_here(end.container_id)

    def _notify_late(self) -> None:
        self._timer = None
        if self._ends:
            self._notify()
