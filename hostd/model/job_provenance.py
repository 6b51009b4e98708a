"""What a job ran on, how two jobs differ, and which job wrote a file."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta

from hostd.model.base import EnvMap, Record, Reply
from hostd.model.jobs import GitState, ImageOptions, JobInput, JobState
from hostd.model.sharing import Grant
from hostd.shared.limits import ATTACHED_MAX


class VolumeRead(Reply, frozen=True, kw_only=True):
    """A version of a volume with which attempts of a job began."""

    path: str
    """Where the job had it."""
    name: str
    version: int
    """0: nothing had been written to it yet."""
    attempts: list[int]
    """Their numbers, in whichever task."""
    is_written: bool
    """One of them has changed the volume."""
    why_gone: str = ""
    """A clause such as "the volume was pruned", if the reason is on record."""
    is_gone: bool
    """That version is no longer stored."""


class JobChange(Reply, frozen=True, kw_only=True):
    """A change of a job after its submission."""

    at_us: int
    user: str
    what: list[str]
    """The options with their old and new values, and ``code`` or ``image``."""


class JobRun(Reply, frozen=True, kw_only=True):
    """The program with which some attempts of a job have run."""

    tasks: str
    """Their indexes in an array, as ``0-3,7``."""
    attempts: list[int]
    git: GitState | None
    image_id: str
    command: list[str]


class JobProvenance(Reply, frozen=True, kw_only=True):
    """All that a job's results depend on, besides the options in ``JobDetails``."""

    id: str
    git: GitState | None
    """None: its files came from no git repository."""
    image_id: str
    image_names: list[str]
    sources: dict[str, str] = {}
    """The commit or the SHA-256 that its image has got for each branch, tag and address."""
    mount_paths: list[str]
    volumes: list[VolumeRead]
    unrecorded: list[str]
    """A sentence for each mount whose content is not on record."""
    changes: list[JobChange]
    replay_of: str
    """The job that it repeats; empty if none."""
    is_kept: bool
    expires_at_us: int | None
    """None: it is kept, it has not ended, or the lab sets no limit."""
    command: list[str] = []
    runs: list[JobRun] = []
    """Each program that has run, oldest first. It is empty if all attempts had the one above."""
    inputs: list[JobInput] = []
    submitted_by: str = ""
    """The job, function or schedule that has submitted it; empty for a person."""
    shared_with: list[Grant] = []
    """The names of users, or ``*`` for all."""
    image_options: list[ImageOptions] = []
    """Only the job's owner gets them."""


class Difference(Reply, frozen=True, kw_only=True):
    """One thing that is not the same in two jobs; None means that a job does not have it."""

    name: str
    first: str | None
    second: str | None


class FileDifference(Reply, frozen=True, kw_only=True):
    """A file that the second job has added, removed or changed."""

    path: str
    change: Literal["added", "removed", "changed"]
    patch: str = ""
    """A unified diff, of code that is text and not too long."""


class JobDiff(Reply, frozen=True, kw_only=True):
    """How a job differs from another in code, packages, options and data."""

    first: str
    second: str
    options: list[Difference]
    packages: list[Difference]
    code: list[FileDifference]
    volumes: list[Difference]
    """By the path at which they are mounted."""
    data: list[FileDifference]
    """The files in those volumes."""
    notes: list[str]
    """What could not be compared, and which lists are cut."""


class JobReplay(Record, frozen=True, kw_only=True):
    """Run a job again from the start, as a new job."""

    id: Annotated[str, Meta(pattern=r"^(fc-[0-9a-z]{26})?$")] = ""
    """Of the new job. The client chooses it, so that it may repeat a request."""
    env: EnvMap = {}
    """Is added to the job's variables."""
    secrets: Annotated[list[str], Meta(max_length=ATTACHED_MAX)] = []
    """Are added to the job's secrets, and stand in for those that the caller may not use."""


class JobKeeping(Record, frozen=True, kw_only=True):
    """Protect a job and what it ran on from expiry, or end that."""

    is_kept: bool = True


class Origin(Reply, frozen=True, kw_only=True):
    """A place where a job has written a certain content."""

    id: str
    """Of the job or task."""
    name: str
    owner: str
    state: JobState
    submitted_at_us: int
    path: str
    """In the volume, or else in the job's working directory or ``$HOSTD_OUTPUT``."""
    volume: str = ""
    rank: int | None = None
    attempt: int | None = None
    """The attempt that has written it, if there were several and the file's time tells which."""
    is_in_live_volume: bool = False
    """The job could write there at the time. So could others, and hostd cannot tell which did."""
    is_purged: bool = False
    """The files of this job or task were deleted with ``job purge``, and this one with them."""


class OriginList(Reply, frozen=True, kw_only=True):
    """The jobs that have written a content and that the caller may know of, the oldest first."""

    digest: str
    items: list[Origin]
    has_more: bool
    is_complete: bool
    """False: the leader has not read the files of all jobs yet."""
    next_cursor: str | None = None


class TensorBoardJobs(Record, frozen=True, kw_only=True):
    """The jobs or tasks that the caller's TensorBoard shall show."""

    jobs: Annotated[list[Annotated[str, Meta(max_length=253)]], Meta(min_length=1, max_length=200)]


class EventFile(Reply, frozen=True, kw_only=True):
    """A file of TensorBoard's events that a job has written."""

    id: str
    """Of the job or task."""
    name: str
    """Its path in TensorBoard's directory, whose directories are the names of runs."""
    path: str
    """In the job's container, or in the volume."""
    rank: int
    volume_id: str
    size_bytes: int
    digest: str


class EventFileList(Reply, frozen=True, kw_only=True):
    """The event files of the jobs that a TensorBoard shows."""

    items: list[EventFile]
    notes: list[str]
    """Which of those jobs have none."""
    next_cursor: str | None = None
