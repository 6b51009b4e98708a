"""Finds the writable layers that earlier daemons have left unsaved, and has them saved."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import msgspec

from hostd.fs import FileSystem, RootFS
from hostd.fs.saving.layer_record import LayerRecord
from hostd.log import get_logger
from hostd.model.saves import SaveKind
from hostd.runtime.saving.pending import PendingSaves
from hostd.runtime.saving.set_aside import keep_unsaved
from hostd.runtime.saving.source import LayerOrigin, Source

log = get_logger(__name__)

Inspect = Callable[[Path], Awaitable[LayerOrigin | bool]]
"""Is given a layer without a readable record. It returns a record for it, or else whether the layer
may have files that an admin should get."""


async def find_layers(
    scratches: Sequence[Path], data_dir: Path, mounted: Collection[str], inspect: Inspect
) -> list[Path]:
    """Return the layers that have records. This must precede ``FileSystem.start``.

    That start deletes every other layer that no container uses.

    Args:
        mounted: the names of the roots with which containers go on.
    """
    found = []
    for upper in sorted(path for scratch in scratches for path in scratch.glob("*/upper")):
        record = LayerRecord(upper)
        if _is_readable(record):
            found.append(upper)
        elif upper.parent.name not in mounted:
            verdict = await inspect(upper) or record.exists()
            record.remove()
            if isinstance(verdict, LayerOrigin) and _is_written(record, verdict):
                found.append(upper)
            elif verdict and any(upper.iterdir()):
                await asyncio.to_thread(_set_aside, upper, data_dir)
    return found


def _is_readable(record: LayerRecord) -> bool:
    try:
        msgspec.msgpack.decode(record.read(), type=LayerOrigin)
    except OSError, msgspec.DecodeError:
        return False
    return True


def _is_written(record: LayerRecord, origin: LayerOrigin) -> bool:
    try:
        record.write(msgspec.msgpack.encode(origin))
    except OSError:  # Setting it aside needs no room.
        return False
    return True


def _set_aside(upper: Path, data_dir: Path) -> None:
    try:
        log.warning("unsaved files are kept for an admin", path=str(keep_unsaved(upper, data_dir)))
    except OSError as error:
        log.warning("unsaved files cannot be moved", path=str(upper), why=str(error))
        LayerRecord(upper).write(b"")  # This protects the layer until the next start tries again.


@dataclass(frozen=True)
class Recovery:
    """Makes sources from the records of layers that no running work looks after."""

    fs: FileSystem
    pending: PendingSaves
    sources: Mapping[SaveKind, Callable[[RootFS, bytes], Source]]

    def recover(self, upper: Path) -> None:
        """Have a layer saved, unless that is under way."""
        if self.pending.is_retried(upper.parent.name):
            return
        try:
            content = LayerRecord(upper).read()
            subject = msgspec.msgpack.decode(content, type=LayerOrigin).subject
            self.pending.recovered.add(subject.container_id)
            self.pending.add(self.sources[subject.kind](self.fs.root_of_layer(upper), content))
        except (OSError, msgspec.DecodeError) as error:
            log.warning(
                "a layer waits for the next start of hostd", path=str(upper), why=str(error)
            )
