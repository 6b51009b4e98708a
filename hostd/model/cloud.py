"""Cloud pools and their instances, as they are configured and as a cloud reports them."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import UNSET, Meta, UnsetType

from hostd.model.base import Name, Record, Reply

ProviderName = Literal["aws", "gcp"]
Phase = Literal["wanted", "launched", "booting", "ready", "draining", "terminating", "gone"]
"""Of a launch, in their order."""
Dollars = Annotated[float, Meta(gt=0, le=1e9)]
EGRESS_PRICES = {"aws": 0.09, "gcp": 0.12}
"""The list prices of a GB to the internet, in the first tier of the cheapest regions."""


class MachineType(Record, frozen=True, kw_only=True):
    """A type that a pool may launch."""

    name: str
    price: Dollars | None = None
    """Of an hour. None: the cloud is asked."""


class Pool(Record, frozen=True, kw_only=True):
    """Where, what and how much the leader may launch. Credentials are no part of it."""

    name: Name
    provider: ProviderName
    region: str
    zones: tuple[str, ...] = ()
    """Empty: all of the region."""
    types: tuple[MachineType, ...]
    is_spot: bool = False
    image: str = ""
    """Empty: Ubuntu 24.04, with NVIDIA's driver for a type with GPUs."""
    disk_gib: int = 100
    project: str = ""
    """Of GCE."""
    subnets: tuple[str, ...] = ()
    """Empty: those of the default network."""
    firewall: str = ""
    """EC2's security group or GCE's network tag."""
    lab_addresses: tuple[str, ...] = ()
    """Networks from which the lab dials."""
    ssh_port: int = 7422
    peer_port: int = 7423
    endpoint_url: str = ""
    """Empty: the cloud's own."""
    credentials: str = ""
    """Names the file that holds them on each member."""
    max: int
    min: int = 0
    spare: int = 0
    idle_s: float = 300.0
    burst_after_s: float = 0.0
    lifetime_s: float = 7 * 86_400.0
    budget_day: Dollars | None = None
    budget_month: Dollars | None = None
    user_budget_day: Dollars | None = None
    user_budget_month: Dollars | None = None
    users: tuple[str, ...] = ()
    """Users and groups that may use it; empty: all."""
    is_paused: bool = False
    follows_lab_address: bool | UnsetType = UNSET
    """hostd has found ``lab_addresses`` itself, and so changes them when the lab's address does."""
    egress_price: float | UnsetType = UNSET
    """Dollars for each GB that an instance sends to the lab. Unset: the provider's usual price."""


def egress_price_of(pool: Pool) -> float:
    """Return the dollars that a GB from a pool's instances to the lab counts as."""
    return EGRESS_PRICES[pool.provider] if pool.egress_price is UNSET else pool.egress_price


class Offer(Record, frozen=True, kw_only=True):
    """A machine type in a zone, with all that a launch there needs."""

    type: str
    zone: str
    is_spot: bool
    price: float
    """Dollars an hour."""
    cpu: int
    memory_mib: int
    """As the cloud lists it."""
    gpu_model: str = ""
    gpus: int = 0
    gpu_memory_mib: int = 0
    """Of each."""
    architecture: str = "x86_64"
    image: str
    is_baked: bool = False
    """The image has this version of hostd installed."""
    subnet: str = ""
    root_device: str = ""
    local_disk_gib: int | UnsetType = UNSET
    """The size of the type's local NVMe disks."""


class LaunchRequest(Record, frozen=True, kw_only=True):
    """Every parameter of a launch, so that a repetition is the same whatever became of the pool."""

    id: str
    """The instance's name and tag, and the token that makes a repetition harmless."""
    cluster: str
    pool: str
    offer: Offer
    disk_gib: int
    firewall: str
    lifetime_s: int
    user_data: str


class Instance(Record, frozen=True, kw_only=True):
    """A machine as its cloud lists it."""

    id: str
    launch_id: str
    """From its tag; empty if it has none."""
    pool: str
    zone: str
    state: Literal["pending", "running", "stopped", "ending", "gone"]
    """A stopped one still costs its disk."""
    public_address: str = ""
    private_address: str = ""
    created_at_us: int = 0
    reason: str = ""
    """The cloud's words for why it stopped or ended."""


class Finding(Record, frozen=True, kw_only=True):
    """One result of ``hostctl cloud check``."""

    subject: str
    level: Literal["ok", "warning", "error"]
    text: str
    hint: str = ""


Purpose = Literal["work", "check", "bake"]
"""Of a launch. Only the first gets work; a ``bake`` is not bootstrapped."""
CloudMode = Literal["auto", "never", "only"]
"""Whether work runs on instances: when the lab is full, not at all, or nowhere else."""
CloudName = Annotated[str, Meta(min_length=1, max_length=64)]
Regions = Annotated[list[CloudName], Meta(max_length=100)]


class Moment(Reply, frozen=True, kw_only=True):
    """When a launch entered a phase, or a step of its bootstrap."""

    name: str
    at_us: int


class LaunchInfo(Reply, frozen=True, kw_only=True):
    """One launch, and the instance that it made."""

    id: str
    pool: str
    purpose: Purpose
    user: str
    """For whose work it was launched; empty: for ``min`` or ``spare``."""
    phase: Phase
    reason: str
    """One sentence: why it was launched, how far it is, or why it ends."""
    offer: Offer
    instance_id: str
    """The cloud's; empty: none is known."""
    public_address: str
    host_id: str
    created_at_us: int
    gone_at_us: int | None
    phases: list[Moment]
    steps: list[Moment]
    """Of its bootstrap."""
    lease_until_us: int
    """When it powers itself off, unless the leader renews its lease."""
    cost: float
    """Dollars so far."""
    containers: int
    sent_to_lab_bytes: int
    console: str
    """The end of its serial console, if it failed to boot."""


class BudgetUse(Reply, frozen=True, kw_only=True):
    """Dollars of one day or month, in UTC."""

    spent: float
    reserved: float
    """For leases that have not run out."""
    budget: float | None


class Spending(Reply, frozen=True, kw_only=True):
    """Of a pool, or of one user in it."""

    pool: str
    user: str
    """Empty: the whole pool."""
    day: BudgetUse
    month: BudgetUse


class DayCost(Reply, frozen=True, kw_only=True):
    """What a pool cost on one day."""

    pool: str
    day: str
    """``2026-12-31``, in UTC."""
    dollars: float


class Costs(Reply, frozen=True, kw_only=True):
    """Price times hours, and the traffic to the lab. Disks and addresses are extra."""

    spending: list[Spending]
    """Each pool, followed by its users."""
    days: list[DayCost]
    """Oldest first."""
    sent_to_lab_bytes: dict[str, int]
    """By pool, of the instances that ran this month."""


class Rest(Reply, frozen=True, kw_only=True):
    """An offer that is not tried for a while, after the cloud has refused it."""

    type: str
    zone: str
    until_us: int
    reason: str


class PoolInfo(Reply, frozen=True, kw_only=True):
    """A pool with its instances and spending."""

    pool: Pool
    state: Literal["active", "paused", "budget_used_up", "removing"]
    reason: str
    """Why it launches nothing; empty: it does."""
    instances: int
    """Launches that are not gone."""
    price: float
    """Of these together, in dollars an hour."""
    boot_s: float
    """How long an instance is expected to take until it is ready."""
    day: BudgetUse
    month: BudgetUse
    offers: list[Offer]
    rests: list[Rest]
    launches: list[LaunchInfo]
    """Those that are not gone, then the latest others; each newest first."""
    egress_price: float = 0.0
    """The dollars that each GB to the lab counts as."""
    link_bytes_per_s: float = 0.0
    """The measured rate from the lab to its instances; 0 if none has measured it."""
