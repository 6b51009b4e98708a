"""Staging: a host fetches the volumes and the image of a job before the job starts there."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

from hostd.ids import ImageId

DataState = Literal["checking", "present", "absent", "fetching", "no_room", "failed"]
"""no_room: what is missing does not fit the disk. failed: it cannot be found out, or fetched."""


class DataSet(Struct, frozen=True, array_like=True):
    """The files of an image or of a volume's version, or those below one of its directories."""

    image: ImageId
    directory: str = ""


class Presence(Struct, frozen=True, array_like=True):
    """How much of a data set a host lacks. Fields are only added, at the end."""

    state: DataState
    lacking_bytes: int = 0
    lacking_files: int = 0
    bytes_per_s: float = 0.0
    """The average rate of the transfer so far."""
    problem: str = ""
    """Why it has failed, or why the transfer is stalled."""


class StagingOrder(Struct, frozen=True, array_like=True):
    """The leader's question to a host. It replaces the one before."""

    asked: list[DataSet]
    wanted: list[DataSet]
    """Those of ``asked`` that the host shall fetch. Any other transfer for the leader ends."""


class StagingReport(Struct, frozen=True, array_like=True):
    """A host's answer, with one item for each data set that was asked about."""

    items: list[Presence]
