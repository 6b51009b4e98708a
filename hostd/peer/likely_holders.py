"""Guesses which hosts have a small blob, so that a fetch need not ask all hosts first.

That question costs each host a request, which is more than the blob itself costs. A wrong guess
costs one round trip, after which all hosts are asked. Only hosts that have just answered are
guessed, so a reader does not wait for a host that has fallen silent meanwhile.
"""

from __future__ import annotations

import contextlib
import math
import time
from collections.abc import Iterable, Iterator, Sequence
from contextvars import ContextVar
from typing import TYPE_CHECKING, Final

from hostd.fs.reclaim.partitions import partition_of
from hostd.ids import Digest, HostId
from hostd.log import get_logger

if TYPE_CHECKING:
    from hostd.peer.storage.placement import Placements

log = get_logger(__name__)

ANSWERED_S: Final = 1.0
"""A host counts as present for so long after it has said what it has."""
ALIKE_S: Final = 0.25
"""When all blobs of a batch had the same holders, further batches go to these for so long.

It is short, so that hosts which fetch the same image soon serve each other.
"""
FAR_ALIKE_S: Final = 3.0
"""A guest trusts such a guess about the lab for longer. The question would cost it as much time as
the batch, and the lab's uplink is the limit, whichever host sends."""

_writer = ContextVar[HostId | None]("writer", default=None)


@contextlib.contextmanager
def written_by(host_id: HostId | None) -> Iterator[None]:
    """Expect the content of this task, and of the tasks that it starts, on this host."""
    token = _writer.set(host_id)
    try:
        yield
    finally:
        _writer.reset(token)


class LikelyHolders:
    """Remembers what the latest answers have shown. Use it from the event loop."""

    def __init__(self, placements: Placements | None) -> None:
        """A guest has no ``placements``, and so knows no owners."""
        self._placements = placements
        self._answered_at_s: dict[HostId, float] = {}
        self._alike: Sequence[HostId] = ()
        self._alike_until_s = -math.inf

    async def read_layout(self) -> None:
        """Learn who owns what. If the state cannot be read, the last layout is good enough."""
        if self._placements is None:
            return
        try:
            await self._placements.current()
        except Exception as error:  # noqa: BLE001 - a fetch must not depend on the state
            log.debug("the layout cannot be read", why=repr(error))

    def note_answers(self, hosts: Iterable[HostId]) -> None:
        """Record that these hosts have just said what they have."""
        self._answered_at_s.update(dict.fromkeys(hosts, time.monotonic()))

    def note_alike(self, holders: Sequence[HostId], *, is_far: bool = False) -> None:
        """Record the hosts that had every blob of a batch. An empty list forgets them."""
        self._alike = holders
        self._alike_until_s = time.monotonic() + (FAR_ALIKE_S if is_far else ALIKE_S)

    @property
    def writer(self) -> HostId | None:
        """The host whose new content the current task replicates, if there is one."""
        return _writer.get()

    def in_batch(self, d: Digest) -> Sequence[HostId]:
        """Return the hosts that probably have a blob of a batch."""
        writer = _writer.get()
        if writer is not None:
            return (writer,)
        if self._alike and time.monotonic() < self._alike_until_s:
            return self._alike
        return self.owners(d)

    def owners(self, d: Digest) -> Sequence[HostId]:
        """Return the owners of a blob that have just answered."""
        placements = self._placements
        placement = placements.latest() if placements is not None else None
        if placements is None or placement is None:
            return ()
        owners = placement.owners(partition_of(d))
        if placements.cluster.host_id in owners:
            return ()  # A blob that this owner lacks is new, so the others may lack it too.
        since_s = time.monotonic() - ANSWERED_S
        return [each for each in owners if self._answered_at_s.get(each, -math.inf) > since_s]
