"""What hosts tell each other about copies. A name is a digest, or the id of a manifest."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

import msgspec

from hostd.fs.reclaim.local_store import Check
from hostd.ids import ImageId

ORDER_NAMES_MAX, ORDER_BYTES_MAX = 2_000, 256 << 20
TAKE: Final = "storage.take"
CONFIRM: Final = "storage.confirm"
FIND: Final = "storage.find"
IN_USE: Final = "storage.in_use"
REPLACED: Final = "storage.replaced"
SUMMARY: Final = "storage.summary"
LIST: Final = "storage.list"
READ_NEEDS: Final = "storage.read_needs"
NEEDS: Final = "storage.needs"
COUNT_SOON: Final = "storage.count_soon"
HANDED_OVER: Final = "storage.handed_over"
STREAM: Final = "storage.stream"
BUSY: Final = "storage.busy"
MOVED: Final = "storage.moved"
BRING: Final = "content.bring"


class Nothing(msgspec.Struct, frozen=True):
    """A request or an answer without content."""


class Names(msgspec.Struct, frozen=True):
    """Some blobs and manifests."""

    names: list[str]
    writer: str = ""
    is_partial: bool = False
    """In an answer: a disk of the host is silent, and may have more of them."""
    check: Check = "name"
    """In a search: how closely a host looks at its copies."""


class Order(msgspec.Struct, frozen=True):
    """Asks a host to keep copies."""

    sizes: dict[str, int]
    """The size of each in bytes, or 0 if it is not known."""
    writer: str | None = None
    """Who is about to name them in the state; None for a repair."""
    is_for_external: bool = False
    """The host puts them into the external store instead."""
    may_make_room: bool = True
    """This is false if the sender is making room itself: two hosts must not wait for each other."""


class Taken(msgspec.Struct, frozen=True):
    """Answers an order. What it does not list is on the host's disk."""

    without_room: list[str] = []
    missing: list[str] = []
    """No holder gave them."""
    why: str = ""


class Summary(msgspec.Struct, frozen=True):
    """Describes a host's store."""

    capacity_bytes: int
    is_capacity_set: bool
    """The admin has chosen it."""
    versions: list[int]
    """For each partition, a number that changes with its content."""
    silent_disks: list[str] = []
    quarantined: int = 0
    """So many damaged copies were set aside lately."""


class ListRequest(msgspec.Struct, frozen=True):
    """Asks for all names of some partitions, and for the sizes of some blobs."""

    partitions: list[int]
    unsized: list[str]


class Listing(msgspec.Struct, frozen=True):
    """Answers a ``ListRequest``."""

    names: list[str]
    sizes: dict[str, int] = {}


class NeedsRequest(msgspec.Struct, frozen=True):
    """Asks which of these names the lab needs."""

    names: list[str]
    uploads_kept_s: float
    deleted: list[ImageId]


class Needs(msgspec.Struct, frozen=True):
    """Has a ``Need`` for each name."""

    needs: bytes


class Images(msgspec.Struct, frozen=True):
    """Asks a host to fetch whole images, which it then keeps as a cache."""

    images: list[ImageId]


def batches(sizes: Mapping[str, int], bytes_max: int = ORDER_BYTES_MAX) -> Iterator[dict[str, int]]:
    """Cut names into orders. A blob that is larger than the limit has an order of its own."""
    batch, room = dict[str, int](), bytes_max
    for name, size in sizes.items():
        if batch and (size > room or len(batch) == ORDER_NAMES_MAX):
            yield batch
            batch, room = {}, bytes_max
        batch[name], room = size, room - size
    if batch:
        yield batch
