"""Batch jobs as they are submitted, stored and shown.

A *job* has one *task*, or one for each index of its array. Each time that a task runs is an
*attempt*, in a container of its own, or with ``nodes`` in a gang of so many.
"""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import UNSET, Meta, Struct, UnsetType
from msgspec.structs import asdict, replace

from hostd.model.allocations import StartRange, WorkClass
from hostd.model.apps import GPUWish
from hostd.model.base import AbsolutePath, EnvMap, Name, Record, Reply
from hostd.model.cloud import CloudMode
from hostd.model.conflicts import WarningCode
from hostd.model.files import SourceFile
from hostd.model.gangs import GangEnd, GangNetwork, needs_of
from hostd.model.hosts import LabelMap
from hostd.model.job_builds import JobRecipe
from hostd.model.job_causes import FailureCause
from hostd.model.job_progress import JobProgress
from hostd.model.objects import Mount, VolumeMount
from hostd.model.schedules import Schedule
from hostd.model.sharing import Access
from hostd.model.slurm import SlurmJob, SlurmWishes
from hostd.shared.limits import (
    ATTACHED_MAX,
    NODES_MAX,
    SWEEP_NAMES_MAX,
    SWEEP_TASKS_MAX,
    SWEEP_VALUE_CHARS_MAX,
)

GRACE_S, GRACE_S_MAX = 30.0, 3_600.0
TIME_S, TIME_S_MAX = 86_400.0, 100 * 365 * 86_400.0
GIT_PATHS_MAX = 100
Priority = Annotated[int, Meta(ge=-1_000_000, le=1_000_000)]
Moment = Annotated[int, Meta(ge=0, le=250_000_000_000 * 1_000_000)]
"""Microseconds since the Unix epoch, before the year 10000."""
_Short = Annotated[str, Meta(max_length=4_096)]
_Arguments = Annotated[list[_Short], Meta(max_length=100)]

JobState = Literal["queued", "held", "running", "succeeded", "failed", "cancelled"]
"""Of a job or a task. An array runs while one of its tasks does, and fails if one has failed."""
StopCause = Literal["cancelled", "preempted", "requeued", "stopped", "interrupted"]
"""Why the leader tells a host to end an attempt. stopped: another rank has ended its gang."""
JobOutcome = Literal[
    "running",
    "succeeded",
    "failed",
    "out_of_memory",
    "timed_out",
    "cancelled",
    "stopped",
    "requeued",
    "preempted",
    "interrupted",
    "lost",
]
"""Of an attempt. interrupted: hostd ended it. lost: with its host. The last three use no retry."""
JobEvent = Literal["succeeded", "failed", "cancelled", "preempted"]
"""What an owner can be notified of."""


IGNORED_PATHS_MAX = 1_000
_IgnoredPaths = Annotated[list[AbsolutePath], Meta(max_length=IGNORED_PATHS_MAX)]


class GitState(Record, frozen=True, kw_only=True):
    """The commit from which a job's files came, as its client has found it."""

    commit: Annotated[str, Meta(pattern=r"^[0-9a-f]{40,64}$")]
    branch: _Short = ""
    changed: Annotated[tuple[_Short, ...], Meta(max_length=GIT_PATHS_MAX)] = ()
    """The first files that differ from the commit, from the job's working directory."""
    changed_count: Annotated[int, Meta(ge=0)] = 0


class UnchangedFiles(Record, frozen=True, kw_only=True):
    """Regular files that a job has exactly as an earlier job of its owner has them.

    Both jobs must have the same image and directory. If the host cannot take every file from there,
    it answers 404, and the client lists them in ``source`` instead.
    """

    job_id: _Short
    code_id: _Short
    """The host has given this id in its answer to the earlier job's submission."""
    names: dict[AbsolutePath, list[str]]
    """The names of the files in each directory."""

    def has(self, path: str) -> bool:
        """Return whether an absolute path is among the files."""
        directory, _, name = path.rpartition("/")
        return name in self.names.get(directory, ())


class JobInput(Record, frozen=True, kw_only=True):
    """The files of an earlier job, which a job mounts read-only."""

    job: Annotated[str, Meta(min_length=1, max_length=253)]
    """A name or an id. The cluster stores the whole id of the job or task."""
    path: Annotated[str, Meta(pattern=r"^(/[^\0]*)?$", max_length=4_096)] = ""
    """Where they are mounted; by default at ``/mnt/`` and the job's name."""
    name: _Short = ""
    """The cluster fills in the job's name."""


class Sweep(Record, frozen=True, kw_only=True):
    """The values of an array's tasks. Task N has row N, with one value for each name."""

    names: Annotated[
        list[Annotated[str, Meta(min_length=1, max_length=100)]],
        Meta(min_length=1, max_length=SWEEP_NAMES_MAX),
    ]
    rows: Annotated[
        list[list[Annotated[str, Meta(max_length=SWEEP_VALUE_CHARS_MAX)]]],
        Meta(min_length=1, max_length=SWEEP_TASKS_MAX),
    ]


class ImageOptions(Record, frozen=True, kw_only=True, omit_defaults=True):
    """The options that a user has given for a job's image. The client builds it again with them."""

    image: str = ""
    is_on_own_image: bool = False
    """The base was no name or file, so new packages are added to the job's present image."""
    project: bool = False
    no_project: bool = False
    gitignore: bool = False
    python: str = ""
    apt: tuple[str, ...] = ()
    requirements: tuple[str, ...] = ()
    extra: tuple[str, ...] = ()
    pip: tuple[str, ...] = ()
    setup: tuple[str, ...] = ()
    build_ssh: bool = False
    build_secret: tuple[str, ...] = ()
    script: str | None = None
    """The ``#HOSTD`` lines of this file add to them."""


_AllImageOptions = Annotated[list[ImageOptions], Meta(max_length=1_000)]


class NewJob(Record, frozen=True, kw_only=True):
    """Queue a command. Texts are those of the options of ``hostctl submit``."""

    id: Annotated[str, Meta(pattern=r"^(fc-[0-9a-z]{26})?$")] = ""
    """Chosen by the client, so that it may repeat a request that got no answer."""
    name: Name
    environment: Name = "main"
    image_id: str
    recipe: JobRecipe | None = None
    """The leader builds the image while the job is queued. Then ``image_id`` is empty."""
    image_options: _AllImageOptions = []
    """What has made the image. Each item is built on the result of the one before it."""
    source: list[SourceFile] = []
    """Files that lie over the image; they belong to the image's user."""
    times_ns: dict[str, int] = {}
    """When they were changed, by path."""
    unchanged: UnchangedFiles | None = None
    """The job also gets these files of an earlier job, which ``source`` leaves out."""
    git: GitState | None = None
    ignored_by_git: _IgnoredPaths = []
    """These files and directories of ``source`` are shown to the job's owner alone."""
    command: Annotated[list[str], Meta(min_length=1, max_length=100_000)]
    directory: AbsolutePath = "/root"
    """Its working directory. What changes there is kept."""
    env: EnvMap = {}
    secrets: Annotated[list[str], Meta(max_length=ATTACHED_MAX)] = []
    mounts: Annotated[list[Mount], Meta(max_length=ATTACHED_MAX)] = []
    cpu: Annotated[float, Meta(gt=0, le=1024)] | None = None
    """None: it counts as one core."""
    memory_mib: Annotated[int, Meta(ge=16, le=1 << 24)] | None = None
    gpu: Annotated[list[GPUWish], Meta(max_length=20)] = []
    nodes: Annotated[int, Meta(ge=1, le=NODES_MAX)] | None = None
    """The ranks of its gang, each with the cores, memory and GPUs above. None: it is no gang."""
    spread: bool = False
    """Each rank is on a host of its own."""
    ends_with: GangEnd = "all"
    network: GangNetwork = "own"
    rdma: bool = False
    """It has the InfiniBand devices of its hosts, and their network."""
    hosts: Annotated[list[Annotated[str, Meta(max_length=253)]], Meta(max_length=100)] = []
    labels: LabelMap = {}
    cloud: CloudMode = "auto"
    time_s: Annotated[float, Meta(ge=0.01, le=TIME_S_MAX)] | None = None
    """Of each attempt. None: a day, or the administrator's ceiling if that is lower."""
    time_text: Annotated[str, Meta(max_length=64)] = ""
    """The same as the user wrote it, for messages."""
    begin_at_us: Moment = 0
    """It does not start before this time."""
    grace_s: Annotated[float, Meta(ge=0, le=GRACE_S_MAX)] = GRACE_S
    signal: _Short = ""
    """``USR1@120``: so many seconds before the time limit, and at a preemption."""
    retries: Annotated[int, Meta(ge=0, le=100)] = 0
    is_resumable: bool = False
    """The command continues from its last checkpoint when it is started again."""
    resume_args: _Arguments = []
    """Later attempts get these arguments too. They imply ``is_resumable``."""
    array: _Short = ""
    """``0-99%8``, ``0,6,16-32``, ``0-15:4``."""
    each: Sweep | None = None
    """The job is an array, whose tasks get these values in place of ``{NAME}``."""
    dependency: _Short = ""
    """``afterok:ID:ID,afterany:ID``."""
    inputs: Annotated[list[JobInput], Meta(max_length=100)] = []
    """The job waits until these have succeeded, unless ``dependency`` names their end."""
    schedule: Schedule | None = None
    """The job is a template that never runs. A copy of it is queued whenever this is due.

    It replaces its owner's scheduled job of the same name."""
    has_default_name: bool = False
    """Nobody has chosen its name, so it is refused if it repeats one of its owner's schedules."""
    allow_submit: bool = False
    """Its code may submit jobs while it runs."""
    priority: Priority = 0
    """Among its owner's work: higher goes first."""
    work_class: WorkClass = "normal"
    notify: Annotated[list[_Short], Meta(max_length=20)] = []
    is_held: bool = False
    has_shared_directory: bool = False
    """All ranks and tasks have one live working directory. A gang has one anyway where it can."""
    has_own_directories: bool = False
    """Each rank of a gang has a working directory of its own."""
    is_warm: bool = False
    """A Python script is forked from a template that has run its leading imports."""
    score: Annotated[str, Meta(max_length=124)] | UnsetType = UNSET
    """The metric that ranks its runs: ``NAME``, ``NAME:min`` or ``NAME:max``."""
    runs_entrypoint: bool = False
    """The command becomes the arguments of the image's ENTRYPOINT."""
    workspace: Annotated[str, Meta(max_length=64)] = ""
    """The caller's workspace, whose image, present files, mounts and secrets the job gets. Then
    ``image_id`` is empty, and the ``directory`` /root stands for the workspace's home."""
    slurm: SlurmWishes | None = None
    """The command runs as Slurm runs a batch script, with its variables and srun."""


def given_fields(record: Struct) -> dict[str, object]:
    """Return the fields of a record that are not None."""
    return {name: value for name, value in asdict(record).items() if value is not None}


class TaskTerms(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The fields of ``JobTerms`` that one task was given. None means that of its array."""

    cpu: float | None = None
    memory_mib: int | None = None
    gpu: tuple[str, ...] | None = None
    nodes: int | None = None
    hosts: tuple[str, ...] | None = None
    labels: tuple[tuple[str, str], ...] | None = None
    cloud: CloudMode | None = None
    time_s: float | None = None
    begin_at_us: int | None = None
    retries: int | None = None
    is_resumable: bool | None = None


class TaskProgram(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The fields of ``JobProgram`` that one task was given. None means that of its array."""

    command: tuple[str, ...] | None = None
    resume_args: tuple[str, ...] | None = None
    env: dict[str, str] | None = None
    """These are added to the variables of its array."""
    grace_s: float | None = None


class JobTerms(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What the leader must know of a job. Jobs with equal terms share one object."""

    cpu: float | None = None
    memory_mib: int | None = None
    gpu: tuple[str, ...] = ()
    nodes: int = 0
    """0: it is no gang."""
    spread: bool = False
    ends_with: GangEnd = "all"
    network: GangNetwork = "own"
    rdma: bool = False
    hosts: tuple[str, ...] = ()
    labels: tuple[tuple[str, str], ...] = ()
    cloud: CloudMode = "auto"
    image_id: str = ""
    recipe: str = ""
    """The blob from which the leader builds the image. Until then the job has no layers."""
    time_s: float = TIME_S
    begin_at_us: int = 0
    """No task starts before this time."""
    retries: int = 0
    array: str = ""
    work_class: WorkClass = "normal"
    has_inputs: bool = False
    """The volumes of its inputs must be filled before it starts."""
    schedule: Schedule | None = None
    """The job is the template of this schedule."""
    requeues: bool = True
    """False: a task that was preempted or lost fails."""
    is_resumable: bool = False
    """Its owner has said that a later attempt continues from the last checkpoint."""
    is_as_user: bool = False
    """It runs as its Unix user, by the leave of ``Policy.slurm``."""
    function_id: str = ""
    """Of an ended job that has run as a call of this function, which has its log and files."""
    of_tasks: dict[int, TaskTerms] = {}
    """The options of single tasks, by their indexes."""

    def of_task(self, position: int | None) -> JobTerms:
        """Return the terms of one task, or for None those of the whole job."""
        if position is None or not self.of_tasks:
            return self
        return replace(self, of_tasks={}, **given_fields(self.of_tasks.get(position, TaskTerms())))

    @property
    def cores(self) -> float:
        """What it holds."""
        return self.cpu or 1.0

    @property
    def needs(self) -> tuple[str, ...]:
        """The settings that its hosts must have."""
        return () if self.is_as_user else needs_of(self.network, rdma=self.rdma)


class JobSignal(Struct, frozen=True, kw_only=True):
    """The signal that tells a job to save its work."""

    name: str
    """``SIGUSR1``."""
    before_s: float
    """Before its time limit."""
    is_for_script: bool = False
    """Slurm's ``B:``: it goes to the command's own process alone."""


class JobProgram(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What only the host that runs a job must know of it."""

    command: tuple[str, ...] = ()
    resume_args: tuple[str, ...] = ()
    """An attempt that may find a checkpoint gets these arguments too (``jobs/resuming.py``)."""
    directory: str = "/root"
    env: dict[str, str] = {}
    secrets: tuple[str, ...] = ()
    mounts: tuple[Mount, ...] = ()
    time_text: str = ""
    grace_s: float = GRACE_S
    signal: JobSignal | None = None
    notify: tuple[str, ...] = ()
    slurm: SlurmJob | None = None
    inputs: tuple[JobInput, ...] = ()
    """Except in a template, each has a volume at its path among the mounts."""
    allow_submit: bool = False
    submitted_by: str = ""
    """The job or function whose code has submitted it."""
    template_id: str = ""
    """The job whose schedule has queued it."""
    due_time: str = ""
    """The due time of a schedule's run, in the format of ISO 8601 and in the schedule's zone."""
    user_id: str = ""
    """Its owner's, if jobs may be submitted on that user's behalf."""
    git: GitState | None = None
    ignored_by_git: tuple[str, ...] = ()
    """The submitted paths that readers do not get (``control/jobs/ignored_files.py``)."""
    workspace: str = ""
    """The name of the workspace whose private files lie between the job's code and its image."""
    each: Sweep | None = None
    """The command and the variables still have its placeholders (``jobs/sweeps.py``)."""
    replay_of: str = ""
    """The job or task that it repeats."""
    is_warm: bool = False
    score: str = ""
    """The metric that ranks its runs, as ``--score`` has given it."""
    image_options: tuple[ImageOptions, ...] = ()
    """The options that built its image. Only the owner sees them, since they may hold a token."""
    lost_image: str = ""
    """The image that the job had before the lab lost it, and built the present one."""
    of_tasks: dict[int, TaskProgram] = {}
    """The options of single tasks, by their indexes."""
    placeholders: TaskProgram | None = None
    """A changed sweep keeps its first command here, and its first variables with placeholders."""

    def of_task(self, position: int | None) -> JobProgram:
        """Return the program of one task, or for None that of the whole job."""
        if position is None or not self.of_tasks:
            return self
        own = self.of_tasks.get(position, TaskProgram())
        fields = given_fields(own) | {"env": self.env | (own.env or {})}
        return replace(self, of_tasks={}, **fields)

    def with_variables(self, env: dict[str, str]) -> JobProgram:
        """Return the program with these variables for all tasks, also for those with their own."""
        of_tasks = {}
        for position, own in self.of_tasks.items():
            rest = {name: text for name, text in (own.env or {}).items() if name not in env}
            of_tasks[position] = replace(own, env=rest or None)
        return replace(self, env=self.env | env, of_tasks=of_tasks)

    def variable_names(self) -> list[str]:
        """Return the names of the variables that the job or any of its tasks was given."""
        own = (name for each in self.of_tasks.values() for name in each.env or ())
        return list(dict.fromkeys((*self.env, *own)))

    @property
    def image_warning(self) -> str:
        """What each attempt and each replay says if the image was built again."""
        if not self.lost_image:
            return ""
        return (
            f"warning: the job's image {self.lost_image} was lost and has been built again, so its"
            " packages may differ"
        )

    def due_variables(self) -> dict[str, str]:
        """Return the environment variables that tell the run of a schedule its due time."""
        if not self.due_time:
            return {}
        return {"HOSTD_DUE_TIME": self.due_time, "HOSTD_DUE_DATE": self.due_time.partition("T")[0]}

    def input_volumes(self) -> dict[str, str]:
        """Return the id of each input's volume, by its path."""
        paths = {each.path for each in self.inputs}
        volumes = (each for each in self.mounts if isinstance(each, VolumeMount))
        return {each.path: each.volume_id for each in volumes if each.path in paths}


class JobAttemptInfo(Reply, frozen=True, kw_only=True):
    """One time that a task ran."""

    index: int | None
    """In the array."""
    number: int
    """Among the attempts of its task, from 1."""
    rank: int | None = None
    """In a gang, whose attempt has one of these records for each rank."""
    container_id: str
    host_id: str
    host: str
    gpus: list[str]
    started_at_us: int
    ended_at_us: int | None
    outcome: JobOutcome
    reason: str
    """Why it ended so; of one that runs, that it is being stopped or its host is waited for."""
    exit_status: int | None
    peak_bytes: int
    cpu_s: float
    waits_until_us: int | None = None
    """When it is given up, unless its host is back."""
    progress: JobProgress | None = None


class JobInfo(Reply, frozen=True, kw_only=True):
    """A job, or one task of an array, whose id is the job's, ``_`` and its index."""

    id: str
    name: str
    owner: str
    environment: str
    command: list[str]
    state: JobState
    reason: str
    """One sentence: why it waits, or how it ended."""
    remark: str | None = None
    """The reason without what other fields say, such as its hosts or what it needs. It is empty
    if nothing is left, and None if the reason repeats no field."""
    cpu: float
    memory_mib: int | None
    gpu: list[str]
    nodes: int | None = None
    """Of a gang; cores, memory and GPUs are those of each rank."""
    priority: int
    work_class: WorkClass
    submitted_at_us: int
    started_at_us: int | None
    """Of its first attempt."""
    ended_at_us: int | None
    time_s: float
    run_s: float | None = None
    """How long the present attempt has run, or in an array the oldest running one. An ended job
    has the time from its start to its end, and an ended task the sum of its attempts."""
    left_s: float | None = None
    """The time that remains until the present attempt's time limit."""
    drain_left_s: float | None = None
    """Until the deadline of a drain stops it, if that comes before its time limit."""
    hosts: list[str] = []
    """Names of those on which it runs."""
    place: int | None = None
    """In the whole queue, from 1. None: it does not wait for room."""
    start: StartRange | None = None
    """When it is expected to start; None: it does not wait for room, or nothing can be told."""
    outcome: JobOutcome | None = None
    """Of the attempt that decided its end."""
    exit_status: int | None = None
    """As a shell gives it; of an array the highest."""
    array: str = ""
    tasks: dict[JobState, int] = {}
    """How many are in each state."""
    dependency: str = ""
    begin_at_us: int | None = None
    """Its earliest start, if it was given one."""
    stalled_s: float | None = None
    """For how long a running job has used neither processor nor GPU; None: it is not stalled.
    An array is stalled if all of its running tasks are."""
    progress: JobProgress | None = None
    """How far a running job is; None: it prints no steps."""
    warnings: list[str] = []
    """Sentences about a hidden crash, its gang, its conflicts in volumes, and unsaved files."""
    warning_codes: list[WarningCode] = []
    """What each of those is about, in the same order."""
    schedule: Schedule | None = None
    """The job is the template of this schedule. It is held, and only its copies run."""
    template_id: str = ""
    """The job whose schedule has queued it."""
    is_withheld: bool = False
    """It is not shared with the caller, so its command, errors and progress are left out."""
    access: Access = "own"
    """What the caller may do with it."""


class JobDetails(JobInfo, frozen=True, kw_only=True):
    """A job with all that it was submitted with, but for the values of its variables."""

    image_id: str
    directory: str
    env: list[str]
    workspace: str = ""
    """The workspace in whose environment it runs."""
    grace_s: float
    signal: str
    retries: int
    is_resumable: bool = False
    resume_args: list[str] = []
    cloud: CloudMode = "auto"
    spread: bool = False
    ends_with: GangEnd = "all"
    network: GangNetwork = "own"
    rdma: bool = False
    is_warm: bool = False
    stated_score: str = ""
    """What ``--score`` has given."""
    values: dict[str, str] = {}
    """Those that ``--each`` has given this task."""
    allow_submit: bool = False
    is_shared_by_name: bool = False
    """Its owner has named the caller as a reader, which lets a viewer open it too."""
    attempts: list[JobAttemptInfo]
    """Oldest first; of a large array those that run or had trouble, and the first others."""
    task_states: list[tuple[JobState, str]] = []
    """Of an array: each state with its indexes, as ``0-3,7``."""
    causes: list[FailureCause] = []
    """Why it has failed; of an array, the most frequent causes among its tasks so far."""
    notes: list[str] = []
    """In the answer to a submission: what its owner should know."""
    code_id: str = ""
    """Only the answer to a submission has this id of its files, which ``UnchangedFiles`` takes."""
    takes_recipe: bool = False
    """In the answer to a dry run: the caller may submit the job with a recipe for its image."""


class JobList(Reply, frozen=True, kw_only=True):
    """Running jobs, then waiting ones in their order, then ended ones, the latest first."""

    items: list[JobInfo]
    total: int
    """How many match; more than the items if the list is cut."""
    next_cursor: str | None = None


class JobSelection(Record, frozen=True, kw_only=True):
    """Open jobs: those that match all that is given."""

    mine: bool = False
    owner: str | None = None
    name: str | None = None


class JobsCancelled(Reply, frozen=True, kw_only=True):
    """The jobs of a selection."""

    ids: list[str]
    stopping: list[str] = []
    """Those of them that have not ended yet, and may be saving their files."""


class JobPriority(Record, frozen=True, kw_only=True):
    """A waiting job's new priority."""

    priority: Priority


class JobUpdate(Record, frozen=True, kw_only=True):
    """Change the options of a job; None leaves one as it is. Fields are those of ``NewJob``.

    Only the time limit and the retries can change while a task runs. With the id of a task, the
    options are for that task alone, but code and image are those of the whole array.
    """

    rerun: bool = False
    """Also queue again what has ended, with the files that it has written."""
    as_code: Annotated[list[_Short], Meta(max_length=100)] | None = None
    """New paths in the workspace of ``job open`` that are code, whatever they look like."""
    time_s: Annotated[float, Meta(ge=0.01, le=TIME_S_MAX)] | None = None
    more_time_s: Annotated[float, Meta(ge=-TIME_S_MAX, le=TIME_S_MAX)] | None = None
    """Is added to the present limit."""
    retries: Annotated[int, Meta(ge=0, le=100)] | None = None
    is_resumable: bool | None = None
    resume_args: _Arguments | None = None
    """An empty list removes them, and the job is then resumable only with ``is_resumable``."""
    begin_at_us: Moment | None = None
    cpu: Annotated[float, Meta(gt=0, le=1024)] | None = None
    memory_mib: Annotated[int, Meta(ge=16, le=1 << 24)] | None = None
    gpu: Annotated[list[GPUWish], Meta(max_length=20)] | None = None
    nodes: Annotated[int, Meta(ge=1, le=NODES_MAX)] | None = None
    hosts: Annotated[list[Annotated[str, Meta(max_length=253)]], Meta(max_length=100)] | None = None
    labels: LabelMap | None = None
    cloud: CloudMode | None = None
    grace_s: Annotated[float, Meta(ge=0, le=GRACE_S_MAX)] | None = None
    command: Annotated[list[str], Meta(min_length=1, max_length=100_000)] | None = None
    env: EnvMap | None = None
    """Is added to the job's variables."""
    takes_workspace: Literal[True] | None = None
    """Give a job that runs in a workspace's environment that workspace's present files."""
    image_id: str | None = None
    image_options: _AllImageOptions | None = None
    """They come with ``image_id``, and count only if the job's owner sends them."""
    source: list[SourceFile] | None = None
    """The new code, in the place of all that came with the submission from its directory."""
    times_ns: dict[str, int] | None = None
    ignored_by_git: _IgnoredPaths | None = None
    """As in ``NewJob``, for the new code."""
    git: GitState | None = None
