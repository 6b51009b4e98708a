"""Bounds the disk space that a reading takes for its copies.

Once a batch has taken a third of the free space, it goes to other hosts and is deleted here. So a
save needs room for its largest file, and not for all that has changed. A file that does not fit is
left out, and holds up no other.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from typing import Final

from hostd.errors import StorageFullError
from hostd.fs.batch import Batch
from hostd.fs.cas import CAS, SMALL_BYTES
from hostd.ids import Digest
from hostd.model.conflicts import files_text

MEASURE_EVERY_BYTES: Final = 1 << 20
RENEW_EVERY_S: Final = 600.0
"""Nothing references a batch until the save ends, so its grace period is renewed so often."""
SPARED_SHARE: Final = 10
"""Copies of optional files leave one part in so many of the disk to the work that runs."""


class BatchRoom:
    """Watches the room for one reading. Its methods block."""

    def __init__(
        self,
        cas: CAS,
        batch: Batch,
        is_optional: Callable[[bytes], bool],
        *,
        is_last_of_layer: bool,
    ) -> None:
        """A layer is deleted after its last reading, so that reading keeps its blobs here."""
        self.unfit: dict[bytes, int] = {}
        """The paths and sizes of the files that were left out."""
        self._cas = cas
        self._batch = batch
        self._is_optional = is_optional
        self._is_last_of_layer = is_last_of_layer
        self._may_offload = not is_last_of_layer
        self._measure_at_bytes = MEASURE_EVERY_BYTES
        self._refused_bytes = math.inf
        self._offloaded: dict[Digest, int] = {}
        self._renewed_at_s = time.monotonic()

    def before_file(self) -> None:
        """Send the batch away if it has reached its bound."""
        if self._may_offload and self._batch.copied_bytes >= self._measure_at_bytes:
            if 2 * self._batch.copied_bytes > self._free_bytes():
                self.offload()
            self._measure_at_bytes = self._batch.copied_bytes + MEASURE_EVERY_BYTES

    def offload(self) -> bool:
        """Bring the batch to other hosts, and return whether that has made room here."""
        reclaimer = self._cas.reclaimer
        sizes = self._batch.sizes() if self._may_offload else {}
        if reclaimer is None or not sizes:
            return False
        earlier: dict[Digest, int] = {}
        if time.monotonic() > self._renewed_at_s + RENEW_EVERY_S:
            earlier = self._offloaded
            self._renewed_at_s = time.monotonic()
        self._may_offload = reclaimer.offload_from_thread(sizes, self._batch.commit, earlier)
        self._offloaded |= sizes
        self._measure_at_bytes = MEASURE_EVERY_BYTES
        return self._may_offload

    def admits(self, path: bytes, size_bytes: int) -> bool:
        """Return whether a file is worth trying. If it is not, it is noted as left out."""
        # Each refusal has waited for a garbage collection, so a larger file is not even tried.
        fits = size_bytes < self._refused_bytes
        is_copied = size_bytes > SMALL_BYTES and not self._is_last_of_layer
        if fits and is_copied and self._is_optional(path):
            spared_bytes = self._cas.space().total_bytes // SPARED_SHARE
            fits = size_bytes + spared_bytes <= self._free_bytes()
        if not fits:
            self.unfit[path] = size_bytes
        return fits

    def note_refused(self, path: bytes, size_bytes: int) -> None:
        """Note that the store had no room for a file."""
        self.unfit[path] = size_bytes
        self._refused_bytes = min(self._refused_bytes, size_bytes)

    def shortfall(self) -> StorageFullError | None:
        """Return the error of a reading that has left files out. It names none of them.

        Its field ``is_optional`` says that only optional files are missing. ``is_lasting`` says
        that a file and its copy would not fit even on an otherwise empty disk.
        """
        if not self.unfit:
            return None
        needed = [size for path, size in self.unfit.items() if not self._is_optional(path)]
        is_too_large = 2 * max(needed, default=0) > self._cas.largest_blob_bytes()
        return StorageFullError(
            f"the disk has no space for {files_text((), len(self.unfit))}",
            hint="hostctl disk shows what takes it",
            is_optional=not needed,
            is_lasting=is_too_large and not self._is_last_of_layer,
        )

    def _free_bytes(self) -> int:
        return self._cas.space().free_bytes - self._cas.reserve_bytes
