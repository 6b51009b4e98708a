"""The API's records about the copies of a lab's content."""

from __future__ import annotations

from hostd.model.base import Reply


class HostCopies(Reply, frozen=True, kw_only=True):
    """A host's part of the lab's content."""

    id: str
    name: str
    is_away: bool
    capacity_bytes: int
    """The capacity that the layout has recorded, or 0 while there is no layout."""
    owned_share: float
    """The part of all content of which it should have a copy, from 0 to 1."""
    held_bytes: int
    """The needed content that it has, including caches."""


class LostObject(Reply, frozen=True, kw_only=True):
    """A volume, job, image or the like with content that no holder which answers has."""

    name: str
    count: int
    """How many of its files were found to be affected; 0 if its list of files is gone too."""
    paths: list[str]
    """The first of these files. Only those who may read everybody's files get them."""


class CopyReport(Reply, frozen=True, kw_only=True):
    """The result of the last count of copies. Equal content counts once."""

    counted_at_us: int
    copies: int
    """How many each blob needs: ``peer.replicas``, if the lab has so many holders."""
    hosts_may_fail: int
    """How many more hosts may lose their disks without a loss of content."""
    blobs: int
    bytes: int
    lacking_blobs: int
    lacking_bytes: int
    """Content that exists, with too few copies on holders that answer."""
    lost_blobs: int
    lost_bytes: int
    """Content that no holder has, although all have answered."""
    moving_bytes: int
    """What the repair has yet to copy, including what only moves to a new owner."""
    copied_bytes: int
    """What it has copied since it last had nothing to do."""
    obstacles: list[str]
    lost: list[LostObject]
    hosts: list[HostCopies]
    summary: str
    """All of this in one sentence."""
    away_holders: list[str] = []
    """The hosts, disks, bucket or NAS that have not answered."""
    away_bytes: int = 0
    away: list[LostObject] = []
    """The objects with content that only those can have."""
