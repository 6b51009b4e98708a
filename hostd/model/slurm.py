"""Jobs that were asked for in Slurm's terms, and what Slurm's commands are told (hostd/slurm)."""

from __future__ import annotations

import json
from bisect import bisect_left
from collections.abc import Sequence
from typing import Annotated, Literal

from msgspec import Meta, Struct

from hostd.model.base import Record, Reply

SOCKET = "slurm/slurm.sock"
"""In the run directory: open to all Unix users of a host, for the routes below ``/slurm`` only."""
PARTITION_LABEL, DEFAULT_PARTITION = "partition", "all"
_Text = Annotated[str, Meta(pattern=r"^[^\0]*$", max_length=4_096)]
_Count = Annotated[int, Meta(ge=0, le=1_000_000)]
_Hosts = Annotated[list[Annotated[str, Meta(max_length=253)]], Meta(max_length=1_000)]
SignalTarget = Literal["steps", "script", "all"]
"""steps: what srun has started."""


class UnixUser(Struct, frozen=True, kw_only=True):
    """Who is at the other end of a socket, as the kernel tells."""

    uid: int
    gid: int
    groups: tuple[int, ...] = ()


class SlurmWishes(Record, frozen=True, kw_only=True, omit_defaults=True):
    """What sbatch's options say beyond the other fields of a job."""

    name: _Text = ""
    """Any text, unlike the job's own name."""
    partition: _Text = ""
    qos: _Text = ""
    """A name of the site's; empty: the job's class."""
    account: _Text = ""
    constraint: _Text = ""
    nodelist: _Hosts = []
    exclude: _Hosts = []
    comment: _Text = ""
    tasks: _Count = 0
    """In all; 0: none were asked for."""
    cpus_per_task: _Count = 0
    gpus_per_task: _Count = 0
    is_exclusive: bool = False
    requeues: bool = True
    is_batch: bool = True
    """False: it has no script, and lasts as long as the srun or salloc that asks for it."""
    stdin: _Text = ""
    stdout: _Text = ""
    stderr: _Text = ""
    launch: Annotated[str, Meta(max_length=8 * 2**20)] = "{}"
    """JSON for the job's supervisor: script, arguments, variables."""

    def asks_for_requeue(self) -> bool:
        """Return whether ``--requeue`` was written out, and is not merely Slurm's default."""
        try:
            return json.loads(self.launch).get("asks_for_requeue") is True
        except ValueError, AttributeError, RecursionError:
            return False  # The supervisor reports that it cannot read this.


class SlurmJob(Struct, frozen=True, kw_only=True):
    """What is stored of such a job."""

    wishes: SlurmWishes
    key: str
    """Lets srun start tasks in it."""
    user: UnixUser | None = None
    """As whom it runs, in its host's own system. None: it runs in an image, as other jobs do."""


def task_number(first: int, indexes: Sequence[int], index: int) -> int:
    """The id of an array's task. The numbers after the job's are kept for all but the last task."""
    return first + (bisect_left(indexes, index) + 1) % len(indexes)


class SlurmSubmitted(Reply, frozen=True, kw_only=True):
    """The answer to sbatch."""

    id: str
    """Decimal."""
    notes: list[str] = []


class SlurmTask(Reply, frozen=True, kw_only=True):
    """A job, a task of an array, or those of its tasks that have never started. 0 is no time."""

    id: int
    hostd_id: str
    array_id: int
    indexes: str = ""
    is_range: bool = False
    at_once: int
    name: str
    user: str
    uid: int | None
    gid: int | None
    account: str
    partition: str
    qos: str
    constraint: str
    comment: str
    dependency: str
    state: str = "PENDING"
    reason: str = "None"
    """Slurm's word."""
    why: str = ""
    """hostd's sentence."""
    cancelled_by: str = ""
    priority: int
    """Higher is earlier in the queue; 0: it is held."""
    nice: int
    nodes: list[str] = []
    node_count: int
    cpus: int
    """Of all nodes; memory and GPUs are those of each."""
    tasks: int
    cpus_per_task: int
    memory_mib: int
    gpu: str
    submitted_s: int
    due_s: int = 0
    """When it is expected to start."""
    started_s: int = 0
    ended_s: int = 0
    limit_s: int
    exit_status: int = 0
    restarts: int = 0
    peak_bytes: int = 0
    cpu_s: float = 0.0
    system_s: float | None = None
    """The part of ``cpu_s`` that was spent in the kernel, if that is known."""
    is_batch: bool
    requeues: bool
    command: str
    directory: str
    stdin: str
    stdout: str
    stderr: str


class SlurmProgress(Reply, frozen=True, kw_only=True):
    """For a command that waits for a job."""

    is_placed: bool
    has_ended: bool
    exit_status: int
    """As ``sbatch --wait`` gives it."""
    why: str
    nodes: list[tuple[str, str]]
    """Names and addresses, while it runs."""
    key: str
    """Told to the job's Unix user alone."""


class SlurmNode(Reply, frozen=True, kw_only=True):
    """A host."""

    name: str
    address: str
    partition: str
    state: Literal["idle", "mixed", "allocated", "draining", "drained", "down"]
    reason: str
    features: list[str]
    cpus: int
    cpus_held: int
    cpus_used: float
    memory_mib: int
    memory_mib_held: int
    gpus: dict[str, int]
    """By model."""
    gpus_held: dict[str, int]


class SlurmPartition(Reply, frozen=True, kw_only=True):
    """Some hosts under a name. Partitions may overlap. A time of 0 is no limit or default."""

    name: str
    nodes: list[str] = []
    is_default: bool = False
    limit_s: int = 0
    default_s: int = 0


class SlurmCluster(Reply, frozen=True, kw_only=True):
    """What sinfo, scontrol and sacctmgr show."""

    nodes: list[SlurmNode]
    partitions: list[SlurmPartition] = []
    limit_s: int
    """The longest time limit; 0: any."""
    accounts: dict[str, str]
    """The group of each user who has one."""
    is_operator: bool
    """Who asks."""


class SlurmImageWanted(Record, frozen=True, kw_only=True):
    """For ``--container-image``."""

    name: _Text


class SlurmImage(Reply, frozen=True, kw_only=True):
    """An image that a job's hosts have mounted in it. No id: the whole job runs in that image."""

    id: str = ""
    env: dict[str, str] = {}
    workdir: str = "/"
    entrypoint: tuple[str, ...] = ()


class SlurmSignal(Record, frozen=True, kw_only=True):
    """For ``scancel --signal``."""

    signal: Annotated[int, Meta(ge=1, le=64)]
    to: SignalTarget = "steps"
