"""Keeps the list of all blobs that a changing set of images needs.

The list counts references, so an update costs what has changed. A blob takes 44 bytes and no
Python object, so millions of them cause no long pauses of the interpreter.
"""

from __future__ import annotations

import itertools
import threading
from collections.abc import Iterable, Sequence, Set
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from hostd.errors import BlobError, NotFoundError
from hostd.fs.image import ImageStore
from hostd.fs.reclaim import image_parts
from hostd.fs.reclaim.image_parts import Blob, Part
from hostd.fs.reclaim.partitions import PARTITIONS, is_image, paced, partition_of
from hostd.fs.reclaim.reference_records import RECORD, merge_records, records_of_index
from hostd.fs.versions.patches import Patch, hides
from hostd.ids import Digest, ImageId
from hostd.pool.processes import POOL
from hostd.pool.tasks import Lane

POOLED_ENTRIES_MIN: Final = 50_000
"""Listing a smaller index takes about as long as starting a process."""
POOLED_RECORDS_MIN: Final = 1_000
"""A partition with so many records is merged in the pool. The others are as large, and follow."""
_LANE: Final = Lane("listing needed blobs")
_UNMERGED_BYTES_MIN: Final = 64 << 10
_UNREADABLE: Final = (NotFoundError, BlobError, FileNotFoundError)


class _References:
    """Counts the references to blobs, in one log for each partition."""

    def __init__(self) -> None:
        self._logs = [bytearray() for _ in range(PARTITIONS)]
        self._merged_bytes = [0] * PARTITIONS

    def add(self, blobs: Iterable[Blob], count: int) -> None:
        for name, size in blobs:
            key = bytes.fromhex(name[7:])
            self._append(key[0], RECORD.pack(key, size, count))

    def add_part(self, store: ImageStore, part: Part, count: int) -> None:
        if isinstance(part, Patch) or store.manifest(part).entries < POOLED_ENTRIES_MIN:
            self.add(image_parts.blobs_of(store, part), count)
            return
        logs = POOL.compute(partial(records_of_index, store.open_index(part).path, count), _LANE)
        for partition, records in enumerate(logs):
            self._append(partition, records)

    def _append(self, partition: int, records: bytes | bytearray) -> None:
        log = self._logs[partition]
        log += records
        if len(log) > 2 * self._merged_bytes[partition] + _UNMERGED_BYTES_MIN:
            self.merged(partition)

    def merged(self, partition: int) -> bytes:
        """Return a partition's records, with one for each blob that has references."""
        log = self._logs[partition]
        if len(log) != self._merged_bytes[partition]:
            merge = partial(merge_records, bytes(log))
            is_large = len(log) >= POOLED_RECORDS_MIN * RECORD.size
            log[:] = POOL.compute(merge, _LANE) if is_large else merge()
            self._merged_bytes[partition] = len(log)
        return bytes(log)


@dataclass(slots=True)
class _SharedPart:
    """An index or a patch whose blobs are counted once for all images that use it."""

    users: dict[ImageId, int] = field(default_factory=dict)
    """The images, each with the part's position in it."""
    hidden: dict[bytes, list[Blob]] = field(default_factory=dict)
    """The files that all users hide. They are not counted."""


class _Image(NamedTuple):
    parts: Sequence[Part]
    own: Sequence[Blob]
    """Its index and patches."""
    inline: Sequence[Blob]
    """The files of those patches that lie in its manifest."""


class Inventory:
    """Lists the distinct blobs of some images. Its methods block, and are thread-safe."""

    def __init__(self, images: ImageStore) -> None:
        self._store = images
        self._lock = threading.Lock()
        self.images: frozenset[ImageId] = frozenset()
        """The images that are listed, with the plain ones below patched ones."""
        self.indexes: frozenset[Digest] = frozenset()
        """The blobs with their indexes and patches, which later updates read again."""
        self._clear()

    def _clear(self) -> None:
        self._references = _References()
        self._listed: dict[ImageId, _Image] = {}
        self._parts: dict[Part, _SharedPart] = {}
        self._loose: Set[Digest] = frozenset()

    def update(self, images: Set[ImageId], blobs: Set[Digest] = frozenset()) -> set[ImageId]:
        """List exactly these images and single blobs. Return the images that cannot be read."""
        with self._lock:
            try:
                return self._update(images, blobs)
            except _UNREADABLE:  # A listed image has lost its index, so it cannot be subtracted.
                return self._update(images, blobs)

    def partition(self, number: int) -> dict[Digest, int]:
        """Return the blobs of a partition with their sizes. A single blob has the size 0."""
        with self._lock:
            records = self._references.merged(number)
        found = paced(RECORD.iter_unpack(records))
        return {Digest(f"blake3:{key.hex()}"): size for key, size, _ in found}

    def among(self, names: Iterable[str]) -> set[str]:
        """Return those of some names that are listed blobs."""
        found = set[str]()
        blobs = sorted(name for name in paced(names) if not is_image(name))
        for number, group in itertools.groupby(paced(blobs), partition_of):
            listed = self.partition(number)
            found.update(name for name in group if name in listed)
        return found

    def summary(self, number: int) -> int:
        """Return a number that changes when a partition does."""
        with self._lock:
            return hash(self._references.merged(number))

    def size_bytes(self) -> int:
        """Return the sum of the sizes of all blobs."""
        return sum(sum(self.partition(number).values()) for number in range(PARTITIONS))

    def _update(self, images: Set[ImageId], blobs: Set[Digest]) -> set[ImageId]:
        try:
            unreadable = {each for each in images - self._listed.keys() if not self._add(each)}
            self._remove(self._listed.keys() - images)
        except BaseException:
            self._clear()
            raise
        self._references.add(((name, 0) for name in paced(blobs - self._loose)), 1)
        self._references.add(((name, 0) for name in paced(self._loose - blobs)), -1)
        self._loose = frozenset(blobs)
        bases = (each for each in self._parts if not isinstance(each, Patch))
        self.images = frozenset(self._listed).union(bases)
        self.indexes = frozenset(name for e in paced(self._listed.values()) for name, _ in e.own)
        return unreadable

    def _add(self, image: ImageId) -> bool:
        store, references = self._store, self._references
        try:
            parts, layers = image_parts.parts_of(store, image), store.patches_of(image)
            own = image_parts.own_blobs(store, image)
            store.open_index(store.base_of(image))
        except _UNREADABLE:
            return False
        shared_parts, inline = list[Part](), list[Blob]()
        for number, part in enumerate(parts):
            above = layers[number:]
            if isinstance(part, Patch) and part.digest is None:
                inline += (e for _, of in image_parts.visible_files(store, part, above) for e in of)
                continue
            if (shared := self._parts.get(part)) is None:
                shared = self._parts[part] = _SharedPart()
                references.add_part(store, part, 1)
                self._set_hidden(shared, image_parts.hidden_files(store, part, above))
            else:
                self._set_hidden(shared, self._hidden_by(image, number, shared.hidden))
            shared.users[image] = number
            shared_parts.append(part)
        references.add((*own, *inline), 1)
        self._listed[image] = _Image(shared_parts, own, inline)
        return True

    def _remove(self, images: Iterable[ImageId]) -> None:
        store, changed = self._store, set[Part]()
        for image in images:
            listed = self._listed.pop(image)
            self._references.add((*listed.own, *listed.inline), -1)
            changed.update(listed.parts)
            for part in listed.parts:
                self._parts[part].users.pop(image, None)
        for part in changed:
            shared = self._parts[part]
            if not shared.users:
                self._set_hidden(self._parts.pop(part), {})
                self._references.add_part(store, part, -1)
                continue
            (first, number), *others = shared.users.items()
            hidden = image_parts.hidden_files(store, part, store.patches_of(first)[number:])
            for image, number in others:
                if len(hidden) == len(shared.hidden):  # All remaining users hide these.
                    break
                hidden = self._hidden_by(image, number, hidden)
            self._set_hidden(shared, hidden)

    def _hidden_by(
        self, image: ImageId, number: int, files: dict[bytes, list[Blob]]
    ) -> dict[bytes, list[Blob]]:
        """Return those files of an image's part that the image hides."""
        above = self._store.patches_of(image)[number:] if files else ()
        return {at: of for at, of in paced(files.items()) if any(hides(e, at) for e in above)}

    def _set_hidden(self, shared: _SharedPart, hidden: dict[bytes, list[Blob]]) -> None:
        before, shared.hidden = shared.hidden, hidden
        self._references.add((each for at in before.keys() - hidden for each in before[at]), 1)
        self._references.add((each for at in hidden.keys() - before for each in hidden[at]), -1)
