"""What a host must learn from the rest of its lab before it deletes anything."""

from __future__ import annotations

import enum
from collections.abc import Awaitable, Callable, Collection, Container, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from hostd.ids import Digest, ImageId


class Need(enum.IntEnum):
    """What the lab says about a blob or a manifest."""

    NONE = 0
    NEEDED = 1
    DELETED = 2
    """Nobody needs it, and it belongs to an image that was deleted on purpose."""


AskNeeds = Callable[[Sequence[str]], Awaitable[Sequence[int]]]
"""Returns a ``Need`` for each digest or image id."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Duty:
    """What the lab expects of this host at the moment."""

    owned: Container[int] = ()
    """The partitions that it owns."""
    copies: int = 1
    """How many others must confirm a blob before this host drops its copy."""
    has_other_holders: bool = True
    is_counted: bool = True
    """Until all hosts have answered a count, copies go only to keep ``fs.cas_bytes_max``."""
    indexes: Container[Digest] = ()
    """The blobs from which this host lists the lab's content."""


class Lab(Protocol):
    """The other holders of content. Its methods are called on the event loop."""

    async def read_needs(self, uploads_kept_s: float, deleted: Collection[ImageId]) -> AskNeeds:
        """Return a source of answers that know all that was acknowledged before this call.

        Raises:
            Error: nobody can tell what is needed, so nothing may be collected.
        """
        ...

    async def duty(self) -> Duty:
        """Return what the lab expects of this host."""
        ...

    async def confirmations(
        self, names: Sequence[Digest], *, of_any_host: bool
    ) -> Mapping[str, int]:
        """Count the copies that others confirm: by default those that come before this host."""
        ...
