"""Hosts and what is found on them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Annotated, Literal

from msgspec import Meta

from hostd.model.allocations import AllocationKind, HeldAllocation
from hostd.model.base import Record, Reply
from hostd.model.health import ConditionInfo

LabelMap = dict[
    Annotated[str, Meta(pattern=r"^[A-Za-z0-9][A-Za-z0-9_./-]{0,62}$")],
    Annotated[str, Meta(max_length=63)],
]
DAY_S = 86_400
MEMORY_SHARE = 0.9
"""Containers get this share of a machine's memory together. The rest is kept for its system."""


class HostStatus(Reply, frozen=True, kw_only=True):
    """This host, in one record."""

    version: str
    protocol_version: int
    host_id: str
    started_at_us: int
    data_dir: str
    run_dir: str
    fs_mode: str
    oci_runtime: str
    listen: str = ""
    """``host:port`` of API and web UI; empty: the socket only."""
    url: str = ""
    """The same as an address for browsers."""
    containers: int
    cpu_count: int
    memory_bytes: int
    disk_free_bytes: int
    statistics: dict[str, object] = {}
    conditions: list[ConditionInfo] = []
    """The disks and mounts that stall or fail, on this host and on those that it reaches."""


class ClientAccess(Reply, frozen=True, kw_only=True):
    """What a client on another machine needs: ``HOSTD_URL``, ``HOSTD_CA`` and ``HOSTD_TOKEN``."""

    urls: list[str]
    ca: str
    """Fingerprint of the CA; empty: the site's certificate is checked as any other."""
    token: str


class ClientCommand(Reply, frozen=True, kw_only=True):
    """The line that installs hostctl and the SDK on a laptop and logs in; a token goes after it."""

    command: str
    hint: str = ""
    """What keeps other machines from this host, if anything does."""
    windows_command: str = ""
    """The same line for Windows."""


class DoctorCheck(Reply, frozen=True, kw_only=True):
    """One finding of ``doctor``."""

    id: str
    status: Literal["ok", "warn", "fail", "info"]
    found: str
    why: str = ""
    fix: str = ""


class GPU(Reply, frozen=True, kw_only=True, cache_hash=True):
    """A whole GPU of a host."""

    id: str
    """Its UUID; its PCI address as long as the driver does not know that."""
    model: str
    """As the driver names it: ``NVIDIA H100 80GB HBM3``."""
    minor: int
    """Number of its device node."""
    memory_mib: int = 0
    """What containers can share of it; 0: it is only given whole."""
    distances: tuple[int, ...] = ()
    """How far each other GPU of its host is, indexed by that GPU's ``minor``: 1 to 6 over NVLink,
    10 to 15 over PCIe alone, from one board to different processors. 0 or absent: not known."""
    cuda_version: str = ""
    """The newest CUDA that its driver supports, such as ``12.8``; empty if that is not known."""
    driver_version: str = ""
    """The version of its host's driver, such as ``570.86.15``; empty if that is not known."""
    compute_capability: str = ""
    """Its architecture as CUDA numbers it, such as ``9.0``; empty if that is not known."""
    is_simulated: bool = False
    """The driver's device nodes are dummies such as /dev/null, so no hardware is behind it."""
    is_unified: bool = False
    """It has no memory of its own and uses its host's, as the GB10 of a DGX Spark does."""

    def part_mib(self, held: HeldAllocation) -> int:
        """Return how much of its memory is kept for one of its holders; 0 stands for all of it.

        The ranks of a gang do not share by ``memory_mib``, because NCCL refuses two on one GPU.
        """
        is_shared_by_memory = self.is_unified and self.memory_mib and not held.is_rank
        return held.gpu_memory_mib or (held.memory_mib if is_shared_by_memory else 0)

    def fraction(self, memory_mib: int) -> float:
        """What so much of its memory counts as; 0 MiB stand for all of it."""
        if not 0 < memory_mib < self.memory_mib:
            return 1
        return memory_mib * 10**6 // self.memory_mib / 10**6  # So that sums stay within 1.


class GPUUse(Reply, frozen=True, kw_only=True):
    """What a GPU does now, as its driver says."""

    busy_pct: float
    """Share of the last moments in which it computed anything at all."""
    memory_bytes: int
    memory_used_bytes: int
    temperature_c: float = 0
    power_w: float = 0


class GPUSuspect(Reply, frozen=True, kw_only=True):
    """A container that had a GPU when the GPU failed, and so may have caused the failure."""

    container_id: str
    kind: AllocationKind
    owner: str = ""
    name: str = ""


class GPUOutage(Reply, frozen=True, kw_only=True):
    """Why a GPU is given to nobody."""

    reason: str
    has_failed: bool = False
    """It stays out of use until an operator resumes it. Otherwise it returns by itself."""
    fix: str = ""
    """What an administrator must do. Administrators are notified of outages that have a fix."""
    suspects: tuple[GPUSuspect, ...] = ()
    is_doubted: bool = False
    """Work is blamed for the failure, which ends within seconds unless the driver confirms it."""
    is_by_hand: bool = False
    """Nothing is wrong with it: people use it outside hostd. They may leave a part of it free."""


class GPUHandUse(Reply, frozen=True, kw_only=True):
    """What one Unix account does with a GPU outside hostd."""

    gpu_id: str
    account: str
    owner: str
    """The member who has the account, or else the account."""
    program: str
    pid: int
    """These two are of the process that takes the most memory, or was the last to."""
    since_us: int
    memory_mib: int = 0
    """The memory that is kept for it; 0: the whole GPU is."""
    memory_used_bytes: int = 0
    busy_pct: float = 0
    gpus: float = 1
    """The fraction of the GPU that it counts as, beside all else that holds the GPU."""
    is_paused: bool = False
    """Its programs have ended, and the GPU is kept for a while in case another follows."""
    is_crowding: bool = False
    """It runs on a part of the GPU that containers have been given."""

    @property
    def title(self) -> str:
        """Whose program it is, for messages."""
        return f"{self.owner}'s {self.program!r} (pid {self.pid})"


def shareable_beside(uses: Sequence[GPUHandUse], outages: Mapping[str, GPUOutage]) -> set[str]:
    """Return the GPUs with an outage of which parts can be given out: all their uses are small."""
    small = {each.gpu_id for each in uses} - {each.gpu_id for each in uses if not each.memory_mib}
    return {key for key, outage in outages.items() if outage.is_by_hand and key in small}


class GPUHold(Reply, frozen=True, kw_only=True):
    """What one container does with one of its GPUs, as its host sees it."""

    container_id: str
    gpu_id: str
    memory_used_bytes: int
    busy_pct: float
    unused_s: float
    """Since it last computed there, or since it started."""


class GPUHolder(Reply, frozen=True, kw_only=True):
    """A container that has a GPU, or some of its memory."""

    container_id: str
    function: str
    owner: str
    kind: AllocationKind
    name: str
    job_id: str = ""
    since_us: int | None = None
    until_us: int | None = None
    memory_mib: int = 0
    """That it asked for; 0: it has the GPU for itself."""
    memory_used_bytes: int | None = None
    idle_s: float | None = None
    """For how long it has not used the GPU; None: for less than ``limits.gpu_idle_s``."""


class GPUInfo(GPU, frozen=True, kw_only=True):
    """A GPU with its host, and the container that has it; if it is shared, the first of them."""

    host_id: str
    host: str
    container_id: str = ""
    """Empty: it is free."""
    function: str = ""
    """``app.function`` of that container."""
    use: GPUUse | None = None
    """None: the driver does not tell."""
    owner: str = ""
    kind: AllocationKind | None = None
    name: str = ""
    """Of the work that holds it, as its owner knows it."""
    job_id: str = ""
    """Of the job or task that holds it."""
    since_us: int | None = None
    until_us: int | None = None
    """When the holder's time limit ends it; None: it has none."""
    closed: str = ""
    """Why its host takes no work: ``cordoned (fan swap)``; empty: it does."""
    outage: GPUOutage | None = None
    holders: list[GPUHolder] = []
    by_hand: list[GPUHandUse] = []


class HostUsage(Reply, frozen=True, kw_only=True):
    """What a machine has, and how much of it was in use two seconds ago."""

    cpu_count: int
    cpu_used: float
    """Busy cores."""
    memory_bytes: int
    memory_free_bytes: int
    disk_bytes: int
    disk_free_bytes: int
    gpus: list[GPU]
    architecture: str = ""
    """Its processor, as ``uname -m`` names it."""
    gpu_use: dict[str, GPUUse] = {}
    """GPU to what it does."""


class MetricsHistory(Reply, frozen=True, kw_only=True):
    """Samples of all hosts together, column by column."""

    at_us: list[int]
    series: dict[str, list[float]]
    """``cpu_used`` (cores), ``memory_used_bytes``, ``inputs_running``, ``inputs_queued``,
    ``containers``, ``gpus_busy``; as many values as there are times."""


class HostInfo(Reply, frozen=True, kw_only=True):
    """A host of the cluster."""

    id: str
    name: str
    address: str
    """Where the other hosts reach it; empty on a host that is alone."""
    role: Literal["member", "worker", "guest"]
    state: Literal["active", "cordoned", "draining", "leaving", "removed"]
    joined_at_us: int
    is_connected: bool
    """Whether the leader can reach it now."""
    is_leader: bool = False
    vote: Literal["", "voter", "learner"] = ""
    """Its part in the replicated state: voters decide, learners have a copy; empty: none yet."""
    reason: str = ""
    labels: dict[str, str] = {}
    drain_until_us: int = 0
    usage: HostUsage | None = None
    """None: it has not told lately."""
    version: str = ""
    """Of hostd there; empty: it cannot be reached."""
    notes: list[str] = []
    """In the reply to a drain: what that does to the work on the host. To a removal: what stays."""
    conditions: list[ConditionInfo] = []
    """Its disks and mounts that stall or fail."""
    users: list[str] | None = None
    """Of a rented machine: the users and groups whose work it may run; empty: all."""
    why_unreachable: str = ""
    """Of a rented machine that is not connected: what the leader's SSH connection has met."""
    bucket_problem: str = ""
    """Why this guest's last read of the lab's bucket has failed."""


class HostChange(Record, frozen=True, kw_only=True):
    """What to change about a host; what is absent stays."""

    state: Literal["active", "cordoned", "draining", "leaving"] | None = None
    """leaving: as draining, without a vote and the lead; ``hostd leave`` does the rest."""
    reason: Annotated[str, Meta(max_length=200)] = ""
    drain_deadline_s: Annotated[float, Meta(gt=0, le=30 * DAY_S)] = 3600
    """Draining or leaving: what still runs after this time is stopped."""
    labels: LabelMap = {}
    """An empty text takes the label away."""


class HostLoss(Record, frozen=True, kw_only=True):
    """A host that does not answer will not come back with its work."""

    reason: Annotated[str, Meta(max_length=200)] = ""


class JoinTokenRequest(Record, frozen=True, kw_only=True):
    """Make a token with which machines can join the cluster."""

    role: Literal["member", "worker"] = "member"
    uses: Annotated[int, Meta(ge=1, le=1_000)] = 1
    valid_s: Annotated[float, Meta(ge=1, le=30 * DAY_S)] = 3600
    labels: LabelMap = {}
    """Given to the hosts that use it."""


class JoinTokenInfo(Reply, frozen=True, kw_only=True):
    """A join token; its text and the command are told once, when it is made."""

    id: str
    role: Literal["member", "worker"]
    uses_left: int
    expires_at_us: int
    labels: dict[str, str] = {}
    token: str = ""
    command: str = ""
    """Installs hostd on a new machine and lets it join."""


class JoinOrder(Record, frozen=True, kw_only=True):
    """Let this host leave its cluster of one and join another cluster."""

    address: str
    token: str
    discard_state: bool = False
    """Although it has images, apps or other things: they are put aside."""


class JoinOutcome(Reply, frozen=True, kw_only=True):
    """The cluster has admitted this host; its daemon restarts now."""

    id: str
    cluster_id: str
    role: str
    name: str = ""
    """Its host name, with a number if another host of the cluster has that name."""


class ReconnectOrder(Record, frozen=True, kw_only=True):
    """Look for a host of this cluster at its new address."""

    address: str


class ReconnectOutcome(Reply, frozen=True, kw_only=True):
    """The host that answers there."""

    id: str
    name: str


class HostAddition(Record, frozen=True, kw_only=True):
    """Install hostd on a machine over SSH and let it join."""

    target: Annotated[str, Meta(min_length=1, max_length=255)]
    """``user@machine`` or ``user@machine:port``."""
    password: str | None = None
    """The user's password. Without one, the SSH keys of the lab and the leader's root are tried."""
    host_key: Annotated[str, Meta(pattern=r"^SHA256:[A-Za-z0-9+/]{43}$")] | None = None
    """Fingerprint of the machine, when its key is not in known_hosts."""
    role: Literal["member", "worker", "guest"] = "member"
    """A guest needs no way to the lab, which reaches it through its SSH port."""
    labels: LabelMap = {}
    users: Annotated[tuple[str, ...], Meta(max_length=1_000)] | None = None
    """The users and groups whose work a guest may run; empty: all. None: all, or as before."""


class LabKeyInfo(Reply, frozen=True, kw_only=True):
    """The lab's SSH key."""

    public_key: str
    """A line for ``authorized_keys``."""


class HostAdditionEvent(Reply, frozen=True, kw_only=True):
    """A line that the installer wrote, or how it ended."""

    type: Literal["line", "done", "failed"]
    text: str = ""
    host_id: str = ""
    problem: dict[str, object] | None = None
