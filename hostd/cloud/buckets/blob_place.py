"""What a bucket and a directory have in common as holders of the lab's content, and their layout.

blobs/ab/<62 hex>       blobs, as in a host's own store
images/<id>.json        manifests
trash/…                 the same two, for what the collection of garbage is about to delete
trash/damaged/<64 hex>  blobs that did not hash to their names; only a person deletes them
hostd-collector         names the cluster that may collect garbage here
hostd-store             only in a directory: shows that its file system is mounted
"""

from __future__ import annotations

import re
from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass
from typing import BinaryIO, Final, Protocol

from hostd.fs.reclaim.partitions import is_image
from hostd.ids import Digest, hex_of

IMAGES, TRASH, DAMAGED = "images", "trash/", "trash/damaged/"
COLLECTOR_MARK, MOUNT_MARK, PROBE = "hostd-collector", "hostd-store", "hostd-probe"
TOP_NAMES: Final = ("blobs", IMAGES, "trash", COLLECTOR_MARK, MOUNT_MARK, PROBE)
_PATH: Final = re.compile(r"blobs/([0-9a-f]{2})/([0-9a-f]{62})|images/(im-[0-9a-z]{26})\.json")

Progress = Callable[[], None]
"""Reports that a long operation is getting on. It raises OSError if nobody waits any more."""


@dataclass(frozen=True, slots=True)
class Entry:
    """A file or directory."""

    name: str
    is_directory: bool = False
    size: int = 0
    mtime_ns: int = 0


class BlobPlace(Protocol):
    """Files by their relative paths. Methods block, are thread-safe, and raise OSError."""

    def stat(self, path: str) -> Entry | None:
        """Return a file's size and time, or None if it is not there."""

    def entries(self, path: str) -> Iterator[Entry]:
        """Yield what lies in a directory, or nothing if it is not there."""

    def pieces(
        self, path: str, offset: int, length: int | None, on_size: Callable[[int], None]
    ) -> Generator[bytes]:
        """Yield a range of a file. If that has no length, ``on_size`` learns it first."""

    def write(self, path: str, data: bytes) -> None:
        """Store a small file. It is whole and durable before its name appears."""

    def store(self, path: str, file: BinaryIO, progress: Progress) -> None:
        """Store a file of any size in the same way."""

    def move(self, source: str, target: str, progress: Progress, *, may_keep: bool) -> None:
        """Move a file and renew its time. It is under at least one of the names at every moment.

        Args:
            may_keep: leave the source in place unless the move is a single step.
        """

    def remove(self, path: str) -> None:
        """Delete a file, if it is there."""

    def abort_uploads(self, before_ns: int, progress: Progress) -> int:
        """Abort and count the uploads that no listing shows and that have rested since a time."""


def path_of(name: str) -> str:
    """Return where a blob or a manifest lies."""
    if is_image(name):
        return f"{IMAGES}/{name}.json"
    digits = hex_of(Digest(name))
    return f"blobs/{digits[:2]}/{digits[2:]}"


def directory_of(partition: int) -> str:
    """Return the directory with the blobs of a partition."""
    return f"blobs/{partition:02x}"


def name_at(path: str) -> str | None:
    """Return the digest or image id that a path stands for, or None for any other file."""
    found = _PATH.fullmatch(path.removeprefix(TRASH))
    return None if found is None else found[3] or f"blake3:{found[1]}{found[2]}"
