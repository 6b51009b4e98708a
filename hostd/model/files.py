"""Files that a client uploads by content."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta

from hostd.model.base import DigestText, Record, Reply

TIME_NS_MAX = 2**63 - 1
FileTimes = dict[str, Annotated[int, Meta(ge=0, le=TIME_NS_MAX)]]
"""The modification times of a client's files and directories, by their paths."""


class SourceFile(Record, frozen=True, kw_only=True):
    """One file, directory or symbolic link of a client, named by its content."""

    path: Annotated[str, Meta(min_length=1, max_length=4096)]
    """Where it goes: absolute in a container, or relative to a build context."""
    kind: Literal["file", "dir", "symlink"] = "file"
    digest: DigestText | None = None
    """``sha256:…`` as the client computed it (laptops have no BLAKE3); for files only."""
    size_bytes: Annotated[int, Meta(ge=0)] = 0
    mode: Annotated[int, Meta(ge=0, le=0o7777)] = 0o644
    target: str | None = None
    """For symbolic links only."""


class MissingRequest(Record, frozen=True, kw_only=True):
    """Which of these does the store lack?"""

    digests: Annotated[list[DigestText], Meta(max_length=100_000)]
    enclosed: Annotated[list[Annotated[bytes, Meta(max_length=64 << 10)]], Meta(max_length=8)] = []
    """The contents of some of them. If nothing else is missing, they count as uploaded."""


class MissingReply(Reply, frozen=True, kw_only=True):
    """The digests that must be uploaded with PUT /api/v1/blobs/{digest}."""

    missing: list[str]


class GroupReply(Reply, frozen=True, kw_only=True):
    """The files of one request are stored."""

    files: int


class UnfinishedUpload(Reply, frozen=True, kw_only=True):
    """How much of a file the cluster has from an upload that broke off."""

    size_bytes: int


class UploadLimits(Reply, frozen=True, kw_only=True):
    """The most that uploads can bring into this cluster."""

    file_bytes: int
    disk_bytes: int
    """The largest disk of a host. Each file must fit on one disk."""
    volume_bytes: int
    volume_entries: int
    free_bytes: int | None
    """The free space of the hosts, divided by the number of copies. None if a bucket counts."""


class BlobReply(Reply, frozen=True, kw_only=True):
    """A blob that is stored now."""

    digest: str
    size_bytes: int
