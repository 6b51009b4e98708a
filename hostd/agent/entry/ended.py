"""The sandboxes and shells that have ended on this host, and whose output can still be read."""

from __future__ import annotations

from collections import OrderedDict

from hostd.agent.entry.interactive import InteractiveAttempt

NEWEST_KEPT = 32
"""So many stay, whether their results were read or not."""
UNREAD_BYTES_MAX = 512 << 20
"""Earlier ones stay if a result is unread, up to this size in all."""
BYTES_MIN = 256 << 10
"""Each of those counts as at least this much."""


class EndedAttempts:
    """Keeps ended attempts within those limits, and frees the output of the others."""

    def __init__(self) -> None:
        self._newest: OrderedDict[str, InteractiveAttempt] = OrderedDict()
        self._unread: OrderedDict[str, tuple[InteractiveAttempt, int]] = OrderedDict()
        self._unread_bytes = 0

    def get(self, container_id: str) -> InteractiveAttempt | None:
        """Return an attempt by its whole id, if it is still kept."""
        if (found := self._unread.get(container_id)) is not None:
            return found[0]
        return self._newest.get(container_id)

    def add(self, attempt: InteractiveAttempt) -> None:
        """Take an attempt that has just ended."""
        self._newest[attempt.id] = attempt
        if len(self._newest) <= NEWEST_KEPT:
            return
        _, older = self._newest.popitem(last=False)
        if not older.has_unread_results():
            older.commands.forget_all()
            return
        size_bytes = max(older.commands.kept_bytes(), BYTES_MIN)
        self._unread[older.id] = older, size_bytes
        self._unread_bytes += size_bytes
        if self._unread_bytes > UNREAD_BYTES_MAX:
            self._make_room()

    def _make_room(self) -> None:
        """Forget those that were read in the meantime, and then the oldest."""
        read = [key for key, (each, _) in self._unread.items() if not each.has_unread_results()]
        for container_id in read:
            self._forget(container_id)
        while self._unread_bytes > UNREAD_BYTES_MAX * 7 // 8:
            self._forget(next(iter(self._unread)))

    def _forget(self, container_id: str) -> None:
        attempt, size_bytes = self._unread.pop(container_id)
        self._unread_bytes -= size_bytes
        attempt.commands.forget_all()
