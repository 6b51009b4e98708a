"""The results of one attempt, as hosts send and store them.

They are stored as an image with one file, so that copies, backups, quotas and cloud instances
treat them like a job's other files.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Iterable
from typing import Annotated, Final, NamedTuple

import msgspec

from hostd.errors import InvalidError
from hostd.fs import FileSystem, ImageStore, Node, Tree
from hostd.fs.tree import blob_file, directory, small_file
from hostd.ids import ImageId
from hostd.jobs.results.series import SERIES_MAX, Series
from hostd.jobs.results.unread import UnreadLine
from hostd.model import ImageConfig
from hostd.model.job_results import SourceKind
from hostd.store.files.attempt_results import NO_RESULTS

BYTES_MAX: Final = 4 << 20
INLINE_BYTES_MAX: Final = 1_024
LOG: Final = "log"
FILES: Final = "files"
HOME: Final = "home"
_FILE: Final = b"results"
_POINT = struct.Struct("<dd")


class Traces(NamedTuple):
    """The bulk of a curve. ``StoredCurve`` explains these fields."""

    packed: bytes
    times: bytes
    epoch_ends: bytes


class StoredCurve(msgspec.Struct, frozen=True, kw_only=True):
    """One thinned series."""

    name: str
    source: str
    kind: SourceKind
    access: str
    """Whose readers may see it: those of ``LOG``, ``FILES``, ``HOME``, or the volume of this id."""
    axis: str
    count: int
    first_step: float
    last: tuple[float, float]
    lowest: tuple[float, float] | None
    highest: tuple[float, float] | None
    nan_step: float | None
    packed: bytes
    """The points stay packed, so that a table does not pay for them."""
    recent_mean: float | None = None
    """The mean of its last points. Stored results may lack it."""
    first_epoch: float | None = None
    period: float = 0
    """After so many steps its count has started over, or 0 if it never has."""
    is_partial: bool = False
    """Its last point is a pass of evaluation that has not ended."""
    is_estimate: bool = False
    """Its points are means of the batches that were reported, and not the trainer's results."""
    repeats: int = 0
    """So many points follow the one before them with neither a new step nor training in between."""
    parts: tuple[str, ...] = ()
    """Two of the folds, data sets or the like whose points it mixes, if it does."""
    times: bytes = b""
    """Some of its steps with their Unix times, packed like the points."""
    epoch_ends: bytes = b""
    """Some steps of its source with their epochs, packed like the points."""

    def traces(self) -> Traces:
        """Return the packed fields. A curve from a summary has them only through this method."""
        return Traces(self.packed, self.times, self.epoch_ends)

    def points(self) -> list[tuple[float, float]]:
        """Return the step and the value of each point."""
        return unpack_points(self.traces().packed)


class Results(msgspec.Struct, frozen=True):
    """All that was read of one attempt."""

    curves: Annotated[list[StoredCurve], msgspec.Meta(max_length=SERIES_MAX)] = []
    notes: list[tuple[str, str]] = []
    """Sentences about what was left out, each after the ``access`` of its source."""
    read_from: list[str] = []
    """``LOG`` and ``FILES`` if the host has read these to their end, and the names of the saved
    data that was read afterwards (``control/results/rereading.py``)."""
    unread: list[tuple[str, UnreadLine]] = []
    """Lines that name a metric and gave no point, each after the ``access`` of its source."""

    @property
    def is_empty(self) -> bool:
        """Whether there is nothing to show."""
        return not (self.curves or self.notes or self.unread)

    @property
    def is_whole(self) -> bool:
        """Whether the attempt's host has read everything."""
        return LOG in self.read_from and FILES in self.read_from


def pack_points(points: Iterable[tuple[float, float]]) -> bytes:
    """Return steps and values as ``StoredCurve.packed`` has them."""
    return b"".join(_POINT.pack(*each) for each in points)


def unpack_points(packed: bytes) -> list[tuple[float, float]]:
    """Return the pairs that ``pack_points`` was given."""
    return list(_POINT.iter_unpack(packed[: len(packed) - len(packed) % _POINT.size]))


def curve_of(name: str, series: Series, source: str, kind: SourceKind, access: str) -> StoredCurve:
    """Return the present state of a series."""
    points = [each[1:] for each in series.points()]
    return StoredCurve(
        name=name,
        source=source,
        kind=kind,
        access=access,
        axis=series.axis,
        count=series.last[0] + 1,
        first_step=series.first[1],
        last=series.last[1:],
        lowest=min(points, key=lambda each: each[1], default=None),
        highest=max(points, key=lambda each: each[1], default=None),
        nan_step=series.nan_step,
        packed=pack_points(points),
        recent_mean=series.recent_mean(),
        first_epoch=series.first_epoch,
        period=series.period,
        is_partial=series.is_partial,
        is_estimate=series.is_estimate,
        repeats=series.repeats,
        parts=series.parts,
        times=pack_points(series.times.marks),
    )


def save(images: ImageStore, results: Results) -> ImageId:
    """Store results on this host. Blocks."""
    data = msgspec.msgpack.encode(results)
    if len(data) <= INLINE_BYTES_MAX:
        node = small_file(data)
    else:
        node = blob_file(images.cas.put_bytes(data), len(data))
    return images.save(Tree(directory(children={_FILE: node})), ImageConfig())


def decode(encoded: bytes) -> Results:
    """Return the results that ``save`` has encoded. Raises InvalidError."""
    try:
        return msgspec.msgpack.decode(encoded, type=Results)
    except msgspec.DecodeError as error:
        raise InvalidError(f"the stored results are damaged: {error}") from None


async def fetch(fs: FileSystem, images: ImageStore, image: ImageId) -> Node:
    """Bring stored results to this host, and return their file. Raises Error or OSError."""
    await fs.have_index(image)
    node = await asyncio.to_thread(lambda: images.open_index(image).to_tree().lookup(b"/" + _FILE))
    if node is None or node.size > BYTES_MAX:
        raise InvalidError(f"{image} holds no results")
    if node.digest is not None:
        await fs.have_blob(node.digest)
    return node


async def load(fs: FileSystem, images: ImageStore, image: ImageId | None) -> Results:
    """Return stored results with all their points. Raises Error or OSError."""
    if image is None:
        return Results()
    if image == NO_RESULTS:
        return Results(read_from=[FILES, LOG])
    node = await fetch(fs, images, image)
    if node.digest is None:
        return decode(node.inline or b"")
    return decode(await asyncio.to_thread(images.cas.read, node.digest))
