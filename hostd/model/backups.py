"""Full backups: where and how often they are made, and what became of them."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from hostd.model.base import Record, Reply

PASSPHRASE_MIN = 12
_Text = Annotated[str, Meta(pattern=r"^[^\x00-\x1f]*\Z", max_length=4096)]


class BackupSettings(Record, frozen=True, kw_only=True):
    """A change of the backup plan; None: as it is.

    An empty change, or one with a destination, ends a pause and takes the destination over.
    """

    destination: _Text | None = None
    """An absolute directory of the host that is asked, or ``s3://bucket/prefix``."""
    endpoint: _Text = ""
    """URL of an S3 service that is not Amazon's; goes with ``destination``, as the next does."""
    bucket_env: dict[_Text, _Text] = {}
    """``AWS_…`` variables; empty: those of the daemon's environment."""
    passphrase: Annotated[str, Meta(min_length=PASSPHRASE_MIN, max_length=1024)] | None = None
    every_s: Annotated[float, Meta(ge=0, le=366 * 86_400)] | None = None
    """0: only when somebody asks."""
    keep: Annotated[int, Meta(ge=1, le=1000)] | None = None
    notify: Annotated[tuple[_Text, ...], Meta(max_length=8)] | None = None
    """Who is told of failures, as for jobs; empty: the default of whoever set the plan."""


class BackupRequest(Record, frozen=True, kw_only=True):
    """Make a backup now."""

    verify: bool = False
    """Read back what the destination has already, and replace what is damaged."""


class BackupPlan(Reply, frozen=True, kw_only=True):
    """Where backups go, how often, and how many stay."""

    destination: str
    endpoint: str = ""
    host_id: str = ""
    """The host that has the directory; empty for a bucket."""
    every_s: float = 86_400
    keep: int = 14
    notify: tuple[str, ...] = ()
    owner: str = ""
    is_paused: bool = False
    """After a restore: the lab that made the backups may still be writing there."""


class BackupSummary(Reply, frozen=True, kw_only=True):
    """One backup that the destination has."""

    id: str
    at_us: int
    """The moment that it shows."""
    version: str
    """Of the hostd that made it."""
    size_bytes: int
    added_bytes: int
    """What the destination did not have yet."""
    missing_count: int = 0
    """Objects whose content no host had; 0: it is whole."""
    missing: tuple[str, ...] = ()
    """The first of them."""
    outdated_count: int = 0
    """Workspaces and live volumes of which it has only an earlier save."""


class BackupRun(Reply, frozen=True, kw_only=True):
    """One attempt to make a backup."""

    id: str
    host_id: str
    begun_at_us: int
    verify: bool = False
    ended_at_us: int = 0
    problem: str = ""
    """Why it failed; empty: it did not."""


class BackupStatus(Reply, frozen=True, kw_only=True):
    """The plan, the latest attempts, and the backups that the destination had after the last."""

    plan: BackupPlan | None = None
    running: BackupRun | None = None
    last: BackupRun | None = None
    items: tuple[BackupSummary, ...] = ()
    """Newest first."""
