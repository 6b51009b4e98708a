"""Lets the end of a job's processes outlast a power cut during its last save.

    <layer>/exit    the attempt's end, beside the writable layer of its root

Saving a large model takes minutes. Without this note, the job would count as lost and run again.
The note counts only if the layer is marked as complete, which follows a sync of all its files.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec

from hostd.fs.saving.layer_record import LayerRecord
from hostd.log import get_logger
from hostd.store.work.jobs import AttemptEnd

log = get_logger(__name__)

NOTE: Final = "exit"
SMALL_SAVE_S: Final = 1.0
"""Most small saves end sooner, and then cost no sync."""


class DurableExits:
    """Used on the event loop."""

    def __init__(self) -> None:
        self.found: dict[str, AttemptEnd] = {}
        """The ends of the attempts whose layers an earlier daemon has left."""
        self._syncing = asyncio.Lock()
        """A disk that stalls holds one thread, and not one for each job that ends."""

    async def write(
        self, end: AttemptEnd, root: Path, volumes: Sequence[Path], *, is_small: bool
    ) -> None:
        """Note an end beside the writable layers. Cancel this when they are saved."""
        await asyncio.sleep(SMALL_SAVE_S if is_small else 0)
        async with self._syncing:
            try:
                await asyncio.to_thread(write_end, end, root, volumes)
            except OSError as error:
                log.warning("a power cut would repeat a job", id=end.container_id, why=str(error))

    def find(self, root: Path) -> None:
        """Read the note of a layer that is about to be recovered, and so to be deleted."""
        try:
            if LayerRecord(root).has_failed_save():
                end = msgspec.msgpack.decode(root.with_name(NOTE).read_bytes(), type=AttemptEnd)
                self.found[end.container_id] = end
        except OSError, msgspec.DecodeError:
            return  # The attempt has no note, and counts as lost.


def write_end(end: AttemptEnd, root: Path, volumes: Sequence[Path]) -> None:
    """Write the note, and mark the layers as complete. This blocks, and raises OSError."""
    root.with_name(NOTE).write_bytes(msgspec.msgpack.encode(end))
    # The root comes last, because its mark promises that all files of the attempt are whole.
    for upper in (*volumes, root):
        try:
            if LayerRecord(upper).exists():
                LayerRecord(upper).mark_failed_save()
        except FileNotFoundError:
            continue  # Its save has ended meanwhile.
