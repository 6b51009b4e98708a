"""This host's attempts whose processes have ended, and whose ends are not in the state yet.

An end is stored only after the attempt's files have their copies, which can take minutes. The
host's report names these attempts meanwhile, so that the leader gives their resources to other
work. It also says how much of the disk their files take, because nothing else stops a series of
jobs from writing faster than the link can send.

Only so many attempts are named at a time. The others keep their resources until it is their turn,
so a sweep of short tasks cannot start them faster than the host finishes them.
"""

from __future__ import annotations

import asyncio
import os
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
RELEASED_MAX: Final = max(16, os.process_cpu_count() or 1)
"""So many attempts may have given their resources back while their ends are not stored."""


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
        self._held_back: dict[str, AttemptEnd] = {}
        """These attempts keep their resources until there is room in ``_ends``, oldest first."""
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

    async def add(self, end: AttemptEnd, layers: Sequence[Path], *, is_rank: bool = False) -> None:
        """Give an attempt's resources back, now or in its turn. ``layers`` are its writable ones.

        A rank of a gang does not wait, because the leader must stop the other ranks.
        """
        measuring = asyncio.get_running_loop().run_in_executor(
            None, lambda: sum(map(layer_bytes, layers))
        )
        # The size comes first, so that no job is placed on a disk that has no room for it.
        await asyncio.wait([measuring], timeout=MEASURE_WAIT_S)
        if not measuring.done():
            self._announce(end, is_rank=is_rank)
        self._sizes[end.container_id] = await measuring
        self._announce(end, is_rank=is_rank)

    def remove(self, container_id: str) -> None:
        """Forget an attempt whose end is in the state, or in ``Reports``."""
        self._ends.pop(container_id, None)
        self._held_back.pop(container_id, None)
        if self._held_back and len(self._ends) < RELEASED_MAX:
            self._announce(self._held_back.pop(next(iter(self._held_back))))
        if self._sizes.pop(container_id, 0) >= NOTABLE_BYTES:
            self._notify()

    def _announce(self, end: AttemptEnd, *, is_rank: bool = False) -> None:
        is_full = len(self._ends) >= RELEASED_MAX and end.container_id not in self._ends
        if is_full and not is_rank:
            self._held_back[end.container_id] = end
            return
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
