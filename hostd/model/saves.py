"""Directories with files that their host has not been able to save."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

SaveKind = Literal["job", "volume", "workspace", "live"]
"""A job's own files, a container's changes to a versioned volume, a workspace's home and packages,
or a live volume, which may be a job's shared directory."""


class SaveSubject(Struct, frozen=True, kw_only=True):
    """Whose files a directory holds."""

    key: str
    """The directory's name, which is unique on its host."""
    kind: SaveKind
    id: str
    """The id of the job, volume or workspace."""
    container_id: str = ""
    """The container that has written them. A live volume has none."""
    owner: str = ""
    title: str
    """The writer or the live volume as people know it, such as ``job train``."""


class SaveState(Struct, frozen=True, kw_only=True):
    """Why a directory is not saved. Everybody may read this, so it names none of the files."""

    subject: SaveSubject
    host: str
    since_us: int
    """Every save has failed from this time on."""
    problem: str
    is_last: bool
    """The work has ended, so these are its last files."""
    is_optional: bool = False
    """Only files outside a job's working directory are missing, for which nobody waits."""
    is_lasting: bool = False
    """Waiting does not help: somebody has to act."""

    @property
    def text(self) -> str:
        """The whole state as a sentence."""
        subject = self.subject
        files = f"the {'last' if self.is_last else 'latest'} files of {subject.title}"
        if self.is_optional:
            files = f"some files outside the working directory of {subject.title}"
        elif subject.kind == "volume":
            files += " in a volume"
        state = "cannot be saved" if self.is_lasting else "are not saved yet"
        return f"{files} {state}, and are only on host {self.host}: {self.problem}"
