"""Live volumes as the API takes and shows them."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from hostd.model.base import Record, Reply

NFS: Final = "nfs"
"""A host lists this among its offers if it can share live volumes with other hosts."""
NFS_LIMITS: Final = (
    "it is shared through NFS, which has limits: appends to one file from several jobs need a"
    " lock on a file, and SQLite's WAL mode needs a volume with --one-host"
)

HostName = Annotated[str, Meta(max_length=253)]


class LiveSettings(Record, frozen=True, kw_only=True):
    """Makes a volume live: a directory that all work shares."""

    is_one_host: bool = False
    """The volume is never shared through NFS, so all work that mounts it runs on its host."""
    host: HostName = ""
    """The host that keeps the directory. If it is empty, hostd chooses."""


class VolumeKind(Record, frozen=True, kw_only=True):
    """Changes a volume from one kind to the other."""

    live: LiveSettings | None
    """None makes it versioned."""


class VolumeMove(Record, frozen=True, kw_only=True):
    """Moves the directory of a live volume to another host."""

    host: HostName = ""
    force: bool = False
    """If its host is away, go on from the last saved version and end the work that mounts it."""


class LiveVolumeInfo(Reply, frozen=True, kw_only=True):
    """Where a live volume is, and how current its saved version is."""

    id: str
    name: str
    host: str
    is_host_away: bool
    is_one_host: bool
    is_shared: bool
    """Work mounts it through NFS, on any host. Otherwise the work runs on its host."""
    saved_at_us: int | None
    """The saved version may lack changes since this time. None means that it lacks nothing."""
    users: list[str]
    notes: list[str]
    """Sentences about its limits and problems."""


class VolumeKindInfo(Reply, frozen=True, kw_only=True):
    """The kind of a volume."""

    id: str
    name: str
    live: LiveVolumeInfo | None
    """A versioned volume has None here."""
