"""The rules by which a host deletes a blob. They do no I/O, so the simulator can run them.

**A spare copy.** The host first stops confirming its copy, and only then asks others to confirm
theirs. Of any hosts that drop one blob at the same time, the one that began last was confirmed by
hosts that drop nothing. So enough copies remain, whatever layout each host believes in.

**Garbage.** A writer stores blobs first and names them in the state later, so a blob that nobody
needs stays for a grace period after its last use. Time counts up to the moment at which the
collection began to read the state, because the blob may have been named since.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

HOLD_S: Final = 600.0
"""A writer names what it has secured within this time, even across an election."""
REPLACED_KEPT_S: Final = 2 * 3600.0
"""After this time the ordinary grace period of a short disk has passed."""
REPLACED_BYTES_MIN: Final = 64 << 10
"""Smaller blobs are not worth remembering, and go after the ordinary grace period."""


@dataclass(frozen=True, slots=True)
class Sweep:
    """One garbage collection. Times are monotonic."""

    began_s: float
    grace_s: float


class DeletionRules:
    """Remembers what a host has told others about its blobs, and decides what may go.

    Whoever deletes holds ``lock`` from the decision to the deletion. The other methods take it.
    """

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self._leaving: set[str] = set()
        self._borrowed: set[str] = set()
        self._holds: dict[str, dict[str, float]] = {}
        """When each writer has last secured a blob."""
        self._replaced: dict[str, float] = {}

    # --- spare copies ----------------------------------------------------------------------------

    def may_confirm(self, name: str) -> bool:
        """Return whether others may rely on this host's copy. Ask before looking for the file."""
        with self.lock:
            return name not in self._leaving and name not in self._borrowed

    def keep(self, name: str) -> None:
        """Take a copy on as one that counts, even if it was about to be dropped."""
        with self.lock:
            self._leaving.discard(name)
            self._borrowed.discard(name)

    def borrow(self, names: Iterable[str]) -> None:
        """Note copies that a reader fetches although the host has no room to keep them."""
        with self.lock:
            self._borrowed.update(names)

    def is_borrowed(self, name: str) -> bool:
        """Return whether a copy was fetched without room, so that nobody relies on it."""
        return name in self._borrowed

    def begin_dropping(self, names: Iterable[str]) -> None:
        """Stop confirming these copies, and confirm those of the last attempt again."""
        with self.lock:
            self._leaving = set(names)

    def may_drop(self, name: str, *, confirmed: int, copies: int, is_last_resort: bool) -> bool:
        """Return whether a copy may go, which so many others have confirmed since it began to."""
        required = 1 if is_last_resort and name in self._borrowed else copies
        return name in self._leaving and confirmed >= required

    def forget(self, name: str) -> None:
        """Note that a blob was deleted."""
        with self.lock:
            self._borrowed.discard(name)
            self._replaced.pop(name, None)

    # --- garbage ---------------------------------------------------------------------------------

    def hold(self, name: str, writer: str, now_s: float) -> None:
        """Note that a writer is about to name a blob."""
        with self.lock:
            self._holds.setdefault(name, {})[writer] = now_s

    def replace(self, name: str, writer: str, now_s: float) -> None:
        """Note that a writer, which has named a blob, is about to name a save without it."""
        with self.lock:
            self._holds.get(name, {}).pop(writer, None)
            self._replaced[name] = now_s

    def replaced(self) -> list[str]:
        """Return the blobs that their writers have replaced."""
        with self.lock:
            return list(self._replaced)

    def is_garbage(self, name: str, run: Sweep, *, is_needed: bool, used_at_s: float) -> bool:
        """Return whether a blob may go. One that was replaced needs no grace period."""
        if is_needed:
            return False
        if used_at_s < run.began_s - run.grace_s:
            return True
        is_held = any(at_s > run.began_s - HOLD_S for at_s in self._holds.get(name, {}).values())
        return used_at_s <= self._replaced.get(name, -math.inf) < run.began_s and not is_held

    def expire(self, now_s: float) -> None:
        """Forget what has no effect any more. No collection may be under way."""
        with self.lock:
            self._holds = {
                name: writers
                for name, writers in self._holds.items()
                if max(writers.values(), default=-math.inf) > now_s - HOLD_S
            }
            since_s = now_s - REPLACED_KEPT_S
            self._replaced = {e: at_s for e, at_s in self._replaced.items() if at_s > since_s}
