"""The interface of a holder of content that is no host: a bucket, or a directory on a NAS."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, Literal, Protocol

Role = Literal["extra", "replica", "owner"]
"""``extra`` gets all content in the background, and does not count. ``replica`` is one of the
``peer.replicas`` copies. ``owner`` has the only copy that is needed, and hosts are caches."""
FOR_NAMING_S: Final = 1800.0
"""A writer relies on a confirmation of this age. Garbage stays readable for four times as long."""
FOR_DROPPING_S: Final = 60.0
"""A host drops its own copy of what it has stored there, or found there, within this time."""


class ExternalStore(Protocol):
    """Holds blobs and manifests. A name is a blob's digest, or an image's id for its manifest.

    Every host of the lab calls it, on the event loop and concurrently. Each method raises a
    ``hostd.errors.Error`` when the store fails, or makes no progress for a bounded time.
    """

    name: str
    """What messages call it."""
    role: Role
    refusal: str
    """Why it cannot be used at present, or an empty string."""

    def confirmed_lately(self, names: Collection[str], within_s: float) -> set[str]:
        """Return those that this host has saved or confirmed within this time. Asks nobody."""
        ...

    async def confirm(self, names: Collection[str], *, with_trash: bool = True) -> set[str]:
        """Return those that are there at this moment and will not be collected for an hour.

        The caller acknowledges a write, or drops its own copy, because of the answer.
        Without the trash, an absent name costs one request less.
        """
        ...

    async def without_damaged(self, names: Collection[str]) -> set[str]:
        """Return those of the confirmed names whose bytes can be relied on. It may read them."""
        ...

    async def save(self, names: Collection[str]) -> None:
        """Store these durably. This host has them, and they were not confirmed."""
        ...

    async def listing(self, partition: int) -> set[str]:
        """Return all names of a partition (``partition_of``), for counting copies."""
        ...
