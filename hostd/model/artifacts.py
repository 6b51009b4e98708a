"""Artifacts: files that the code of a call wrote to ``$HOSTD_OUTPUT``."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from hostd.model.base import DigestText, Record, Reply

_Path = Annotated[str, Meta(max_length=4 * 4_096)]
"""Any path of Linux fits, even if each byte is written as its code."""


class NewArtifacts(Record, frozen=True, kw_only=True):
    """From a container: uploaded files of the inputs that it is about to answer."""

    inputs: Annotated[list[str], Meta(min_length=1, max_length=1_000)]
    """Ids; several of a batch."""
    files: Annotated[dict[_Path, DigestText], Meta(max_length=1_000)]
    """By relative path."""


class ArtifactInfo(Reply, frozen=True, kw_only=True):
    """One file of a call."""

    path: str
    """In a map it begins with the number of its input."""
    size_bytes: int
    created_at_us: int


class ArtifactLinkRequest(Record, frozen=True, kw_only=True):
    """Let anybody download a file, for a time."""

    path: str
    expires_s: Annotated[int, Meta(ge=1, le=7 * 86_400)] = 3_600


class ArtifactLink(Reply, frozen=True, kw_only=True):
    """A signed address; any host of the cluster answers it."""

    path: str
    """With its query."""
    ends_at_us: int
