"""The items of ``hostctl disk``: their names, what frees them, and which a quota counts."""

from __future__ import annotations

from typing import Final, NamedTuple

from hostd.model.disk import DiskItem

UNUSED_UPLOADS, USED_UPLOADS = "unused uploads", "uploads in use"
IMAGES_IN_USE, UNUSED_IMAGES = "unnamed images in use", "unused images and build steps"
ROLLBACK = "content from before the upgrade"
UNKNOWN = "content that only the leader can name"
_CHARGED: Final = {
    "volume": "hostctl volume rm and prune, or delete",
    "old versions": "hostctl volume prune",
    "deleted volume": "hostctl volume purge",
    "home": "deleting files in the workspace",
    "workspace": "deleting files in the workspace",
    "deleted workspace": "hostctl workspace purge",
    "jobs' files and logs": "hostctl job purge",
    "earlier attempts": "hostctl job purge --earlier-attempts",
    "dict": "hostctl dict clear or delete",
    "queue": "hostctl queue clear or delete",
    UNUSED_UPLOADS: "hostctl cas discard-uploads",
}
"""A quota counts only what its owner can free at once."""
_FREED_BY: Final = {
    **_CHARGED,
    "earlier attempts (resumed)": "hostctl job purge --earlier-attempts, or when the disk is short",
    "served weights": "hostctl model stop",
    "versions for kept jobs": "hostctl job keep --undo",
    "versions for replays": "hostctl volume prune, or when the disk is short",
    "conflicts": "hostctl volume conflicts --discard",
    ROLLBACK: "within 7 days, or when the disk is short",
    "results of calls": "hostctl calls purge",
    "image": "hostctl image delete",
    IMAGES_IN_USE: "hostctl image prune, after their apps and jobs",
    UNUSED_IMAGES: "hostctl image prune",
    "cached models": "cache.models_bytes_max",
    "compiled kernels": "cache.compiled_bytes_max",
    "garbage": "hostctl cas gc --grace 1m, or within a day",
    "saved home": "deleting files in the workspace",
    "live directory": "hostctl volume rm, or hostctl volume move",
    "former live directory": "deleting it in the data directory",
    "former home": "within a day, or by an admin if it has unsaved files",
    "logs": "the oldest go beyond 1 GiB",
    "package caches": "the oldest go beyond 30 days or 20 GiB",
    "unsaved files": "hostctl doctor names them",
    "incomplete and damaged content": "within 7 days",
}


class Label(NamedTuple):
    """Something that takes space."""

    kind: str
    name: str = ""
    owner: str = ""

    @property
    def is_charged(self) -> bool:
        """Whether it counts toward its owner's quota."""
        return self.kind in _CHARGED

    def item(self, size_bytes: int) -> DiskItem:
        """Return it as the API shows it."""
        freed_by = "its end" if self.kind.startswith("running ") else _FREED_BY.get(self.kind, "")
        return DiskItem(
            **self._asdict(), bytes=size_bytes, freed_by=freed_by, is_charged=self.is_charged
        )
