"""What a job has written, as it is listed and downloaded."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta

from hostd.model.base import Record, Reply
from hostd.model.jobs import JobState


class JobFile(Reply, frozen=True, kw_only=True):
    """A file, directory or link that a job has made or changed."""

    path: str
    """Below its working directory or ``$HOSTD_OUTPUT``; in a whole array after the task's index."""
    type: Literal["file", "directory", "symlink"]
    size_bytes: int
    mtime_ns: int
    mode: int
    target: str = ""
    """Of a link."""
    is_output: bool = False
    """It lies in ``$HOSTD_OUTPUT``."""
    tag: str = ""
    """This changes with a file's content, even if its size and time do not."""


class JobFileList(Reply, frozen=True, kw_only=True):
    """Directories before what they hold, by name."""

    items: list[JobFile]
    total: int
    """More than the items if the list is cut."""
    saved_at_us: int | None
    """When the job last had new files."""
    state: JobState
    """Of the job or task before the files were read. They are its last only if it has ended."""
    is_stopping: bool = False
    """It was told to end, and may be saving its last checkpoint."""
    leased_save: str | None = None
    """Names these very files in a download, if a lease was asked for and given."""
    attempt: int | None = None
    """The attempt that was asked for."""
    unsaved: str = ""
    """Says which of the job's files are only on its host, and why."""
    purged: str = ""
    """This says whose files were deleted with ``job purge``."""
    lacks_last_files: bool = False
    """An attempt has ended, and not all of its files are among these."""
    lacks_them_for_good: bool = False
    """The missing files cannot be saved, so waiting does not bring them."""
    next_cursor: str | None = None


class JobFileSelection(Record, frozen=True, kw_only=True):
    """Files to download at once."""

    paths: Annotated[list[Annotated[str, Meta(max_length=65_536)]], Meta(max_length=100_000)]
