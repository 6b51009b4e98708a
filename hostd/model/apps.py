"""Apps and functions as they are registered and shown; what a launcher needs to start one."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated, Literal

from msgspec import UNSET, Meta, UnsetType

from hostd.ids import AppId, Digest, FunctionId, ImageId
from hostd.model.base import CallbackURL, DigestText, EnvMap, Name, Record, Reply
from hostd.model.cloud import CloudName, Regions
from hostd.model.files import SourceFile
from hostd.model.gangs import Gang, needs_of
from hostd.model.hosts import LabelMap
from hostd.model.objects import HostMount, Mount
from hostd.model.schedules import Schedule
from hostd.model.signatures import Signature
from hostd.shared.limits import ATTACHED_MAX, NODES_MAX


class Retries(Record, frozen=True, kw_only=True):
    """When and how often a failed input runs again (Modal's rules)."""

    max_retries: Annotated[int, Meta(ge=0, le=100)] = 0
    backoff_coefficient: Annotated[float, Meta(ge=1, le=10)] = 1.0
    initial_delay_s: Annotated[float, Meta(ge=0, le=60)] = 1.0
    max_delay_s: Annotated[float, Meta(ge=1, le=60)] = 60.0
    retry_for: Annotated[list[str], Meta(max_length=100)] = []
    """Names of exceptions, as ``ValueError`` or ``module.Name``: only for these; none: for all."""
    no_retry_for: Annotated[list[str], Meta(max_length=100)] = []
    """Never for these."""


class WebSpec(Record, frozen=True, kw_only=True):
    """A function that answers HTTP requests instead of calls."""

    kind: Literal["fastapi", "asgi", "wsgi", "server"]
    label: Annotated[str, Meta(pattern=r"^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$")] | None = None
    """A part of its address; None: made of the names of app and function."""
    custom_domains: Annotated[tuple[str, ...], Meta(max_length=20)] = ()
    """More host names that it answers at, in a deployed app."""
    requires_proxy_auth: bool = False
    """Requests must show who sends them. The leader sets it in each new version."""
    is_public: bool | UnsetType = UNSET
    """Its author has opened it to everybody. Without this word a new version is private."""
    address: str | UnsetType = UNSET
    """The label that the leader has given it. If it is absent, the label has no owner's suffix."""
    rate_limit: Annotated[float, Meta(ge=0.001, le=1_000_000)] | None = None
    """Requests per second, of all clients together."""
    method: str = "GET"
    docs: bool = False
    """fastapi: which requests it answers, and whether it has /docs."""
    port: Annotated[int, Meta(ge=1, le=65_535)] = 8000
    startup_timeout_s: Annotated[float, Meta(gt=0, le=86_400)] = 5.0
    """server: where the user's own server listens, and how long it may take to do so."""


class MethodSpec(Record, frozen=True, kw_only=True):
    """A method of a class that can be called."""

    name: Name
    is_generator: bool = False
    web: WebSpec | None = None


GPUWish = Annotated[str, Meta(pattern=r"^[A-Z0-9]+(-[A-Z0-9]+)*:[1-9][0-9]?(@[1-9][0-9]{0,7})?$")]
"""``KIND:COUNT``, or ``KIND:COUNT@MIB`` for so much of each; see hostd/scheduler/gpus.py."""
PIDS_OF_HOST = 1024
"""The ``pids_max`` of a function that names none, as clients send it and states have it."""
JOB_MODULE = "hostd.sdk.job"
"""A stored call of a function in this module runs a user's command, and is only for its owner."""
MEMORY_SNAPSHOT = "HOSTD_MEMORY_SNAPSHOT"
"""1 in a function's ``env``: its containers are forked from a template."""


class FunctionSpec(Record, frozen=True, kw_only=True):
    """Everything the cluster must know to run a function."""

    name: Name
    image_id: str
    module: str = ""
    """Importable name of the user's module in the container; empty for serialized functions."""
    qualname: str = ""
    source: list[SourceFile] = []
    """Files that lie over the image: the user's code and ``add_local_*`` without copy."""
    serialized: DigestText | None = None
    """Blob with the cloudpickled function, for notebooks and closures."""
    python_version: str | None = None
    """``major.minor`` of the client's Python. A serialized function needs the same in its image."""
    is_generator: bool = False
    is_class: bool = False
    """``qualname`` is a class: a container makes one object of it and runs its methods."""
    methods: Annotated[list[MethodSpec], Meta(max_length=1_000)] = []
    parameters: Annotated[str, Meta(max_length=65_536)] = ""
    """Of a class: what its objects are made with, a JSON object; opened in the container."""
    signatures: Annotated[dict[str, Signature], Meta(max_length=1_000)] = {}
    """In deployed apps, by method; a function's own has the empty name."""
    inputs_max: Annotated[int, Meta(ge=1, le=1_000)] = 1
    """Inputs that one container runs side by side."""
    inputs_target: Annotated[int, Meta(ge=1, le=1_000)] | None = None
    """Up to which containers are filled before another is started; None: the maximum."""
    batch_size_max: Annotated[int, Meta(ge=0, le=1_000)] = 0
    """Inputs that are handed to the function together, as lists; 0: it takes them one by one."""
    batch_wait_ms: Annotated[int, Meta(ge=0, le=600_000)] = 0
    """How long the first input of a batch waits for others."""
    cpu: Annotated[float, Meta(gt=0, le=1024)] | None = None
    """Cores asked for: for placement, as weight when cores are short, and for thread pools."""
    cpu_limit: Annotated[float, Meta(gt=0, le=1024)] | None = None
    memory_mib: Annotated[int, Meta(ge=16, le=1 << 24)] | None = None
    memory_limit_mib: Annotated[int, Meta(ge=16, le=1 << 24)] | None = None
    """At this limit the kernel kills; None: the host's default, or the request if that is more."""
    gpu: Annotated[list[GPUWish], Meta(max_length=20)] = []
    """GPUs for each container, as ``H100:2`` or ``ANY:1``; the first that can be had."""
    hosts: Annotated[list[Annotated[str, Meta(max_length=253)]], Meta(max_length=100)] = []
    """It runs on one of these, by name or id; none: on any."""
    labels: LabelMap = {}
    """Its host must have all of them."""
    cloud: CloudName | UnsetType = UNSET
    """``auto``, ``never`` or ``only`` as for jobs; or the provider or pool where it runs.
    If it is absent, it means ``auto``."""
    regions: Regions | UnsetType = UNSET
    """It runs in a pool of one of these: ``eu``, ``us-east``, ``us-east-1``."""
    nodes: Annotated[int, Meta(ge=1, le=NODES_MAX)] | UnsetType = UNSET
    """Clustered: each input runs in a gang of so many containers."""
    rdma: bool | UnsetType = UNSET
    """The gang has the network and the InfiniBand devices of its hosts."""
    disk_mib: Annotated[int, Meta(ge=1, le=1 << 30)] | None = None
    """Free on its host when it starts, and the most that it may write outside of volumes."""
    pids_max: Annotated[int, Meta(ge=8, le=1 << 20)] = PIDS_OF_HOST
    """Processes and threads of one container; the default means the host's ``runtime.pids_max``."""
    timeout_s: Annotated[float, Meta(ge=0.01, le=86_400)] = 300.0
    """Of one input, from its hand-over to the runner until its result."""
    startup_timeout_s: Annotated[float, Meta(ge=0.01, le=86_400)] | None = None
    """From the decision to start a container until the function is imported; None: timeout_s."""
    retries: Retries = Retries()
    callback_url: CallbackURL | None = None
    """Gets a signed POST when a durable call has ended."""
    min_containers: Annotated[int, Meta(ge=0, le=10_000)] = 0
    max_containers: Annotated[int, Meta(ge=1, le=10_000)] | None = None
    buffer_containers: Annotated[int, Meta(ge=0, le=10_000)] = 0
    scaledown_window_s: Annotated[float, Meta(ge=2, le=3_600)] = 60.0
    single_use: bool = False
    nonpreemptible: bool = False
    """With ``single_use``: no input runs twice at once, even if its host is lost."""
    block_network: bool = False
    web: WebSpec | None = None
    allow_submit: bool | UnsetType = UNSET
    """Its code may submit jobs, which belong to the app's owner."""
    restrict_access: bool = False
    """Its code cannot use the API: no nested calls, no named objects."""
    env: EnvMap = {}
    mounts: Annotated[list[Mount], Meta(max_length=ATTACHED_MAX)] = []
    """Volumes and directories of the host."""
    secrets: Annotated[list[str], Meta(max_length=ATTACHED_MAX)] = []
    """Ids, or variables that POST /api/v1/secrets/seal encrypted; later ones win, ``env`` last."""
    schedule: Schedule | None = None
    """When it runs by itself, in deployed apps."""

    def __post_init__(self) -> None:
        if self.cloud == "only" and any(isinstance(each, HostMount) for each in self.mounts):
            raise ValueError("a function with a directory of the host cannot run only in the cloud")
        if self.nodes is UNSET:
            return
        if self.batch_size_max or self.block_network or (self.size > 1 and self.cloud == "only"):
            raise ValueError("a clustered function has no batches, block_network or cloud='only'")
        if any(
            n % self.size
            for n in (self.min_containers, self.max_containers or 0, self.buffer_containers)
        ):
            raise ValueError(
                f"min_, max_ and buffer_containers must be multiples of size={self.size}"
            )

    @property
    def size(self) -> int:
        """The containers that one input runs in."""
        return 1 if self.nodes is UNSET else self.nodes

    @property
    def needs(self) -> tuple[str, ...]:
        """The settings that its hosts must have."""
        return needs_of("own", rdma=self.rdma is True)

    @property
    def has_memory_snapshot(self) -> bool:
        """Whether it has ``enable_memory_snapshot``."""
        return self.env.get(MEMORY_SNAPSHOT) == "1"


Tags = Annotated[dict[Name, Annotated[str, Meta(max_length=256)]], Meta(max_length=64)]


class AppTags(Record, frozen=True, kw_only=True):
    """All tags of an app, in place of those that it has."""

    tags: Tags


class AppEnd(Record, frozen=True, kw_only=True):
    """Why an app is stopped; the request may have no body."""

    reason: Annotated[str, Meta(max_length=256)] = "stopped by request"


class AppRequest(Record, frozen=True, kw_only=True):
    """Create an ephemeral app: it lives as long as the stream that attached to it."""

    name: Name
    environment: Name = "main"
    """Where its code finds what it looks up by name, and the border of what it may use."""
    functions: Annotated[list[FunctionSpec], Meta(max_length=1_000)]
    tags: Tags = {}


class ClientAppRequest(AppRequest, frozen=True, kw_only=True):
    """The same from a client whose connection was lost: its app goes on under its ids, if it can.

    Containers that still run know the app by them.
    """

    id: Annotated[str, Meta(pattern=r"^(ap-[0-9a-z]{26})?$")] = ""
    function_ids: dict[str, Annotated[str, Meta(pattern=r"^fu-[0-9a-z]{26}$")]] = {}
    """By name."""


class DeployRequest(AppRequest, frozen=True, kw_only=True):
    """Publish an app that outlives its client."""

    kind: Literal["deployed", "detached"] = "deployed"
    """detached: without versions; it ends when its calls are done and nobody watches it."""
    tag: Annotated[str, Meta(max_length=256)] = ""
    commit_info: Annotated[str, Meta(max_length=1_024)] = ""
    """Of the repository that it came from."""
    strategy: Literal["rolling", "recreate"] = "rolling"
    """What runs in the old version ends there, or is interrupted and begins again in the new."""
    wait_s: Annotated[float, Meta(ge=0, le=86_400)] | None = None
    """How long to wait for the test start of its schedules and endpoints; 0 makes no test."""


class RollbackRequest(Record, frozen=True, kw_only=True):
    """Which version shall run again; None: the one before."""

    version: int | None = None
    strategy: Literal["rolling", "recreate"] = "rolling"


class AppVersion(Reply, frozen=True, kw_only=True):
    """A version of a deployed app; its id is its number."""

    id: str
    version: int
    at_us: int
    tag: str
    commit_info: str
    strategy: str
    is_current: bool


class EnvironmentRequest(Record, frozen=True, kw_only=True):
    """Create a name space for apps."""

    name: Name


class EnvironmentInfo(Reply, frozen=True, kw_only=True):
    """A name space for apps; its id is its name."""

    id: str
    created_at_us: int
    apps: int


class FunctionInfo(Reply, frozen=True, kw_only=True):
    """A function as the API shows it."""

    id: str
    name: str
    app_id: str
    image_id: str
    containers: int = 0
    inputs_queued: int = 0
    inputs_running: int = 0
    """All three with those of its variants."""
    is_generator: bool = False
    methods: list[MethodSpec] = []
    """Of a class."""


class FunctionDetails(FunctionInfo, frozen=True, kw_only=True):
    """A function with what it needs and may have now."""

    cpu: float | None
    memory_mib: int | None
    gpu: list[str]
    timeout_s: float
    max_retries: int
    min_containers: int
    max_containers: int | None
    buffer_containers: int
    scaledown_window_s: float
    signatures: dict[str, Signature] = {}
    """Of what can be called, by method; see FunctionSpec."""


class AppInfo(Reply, frozen=True, kw_only=True):
    """An app as the API shows it."""

    id: str
    name: str
    state: Literal["running", "stopped"]
    created_at_us: int
    functions: list[FunctionInfo]
    reason: str = ""
    """Why it stopped."""
    kind: Literal["ephemeral", "deployed", "detached"] = "ephemeral"
    environment: str | None = None
    tags: dict[str, str] = {}
    version: int | None = None
    owner: str = ""
    """Who ran or deployed it; empty: it is everybody's."""


class FailedStart(Reply, frozen=True, kw_only=True):
    """A function whose new version has replaced running containers, and does not start."""

    function: str
    text: str
    """The first line of the last error."""
    container_id: str
    """Its log tells more."""


class Deployment(Reply, frozen=True, kw_only=True):
    """A deployed app."""

    app: AppInfo
    version: int
    is_changed: bool
    """False: the version ran already, nothing happened."""
    rolling_out: list[str] = []
    """The functions whose previous version answers until this one is ready."""
    starting: list[str] = []
    """The functions whose containers this version replaces, until it has started or failed."""
    waiting_for_gpus: list[str] = []
    """The functions that need a GPU and have no container."""
    failed_starts: list[FailedStart] = []
    only_imported: list[str] = []
    """The scheduled functions and endpoints of which this deployment has only tested the import."""
    untested: list[str] = []
    """Those whose test start has got no place in a rollback, or could not do without a GPU."""


class FunctionVariant(Record, frozen=True, kw_only=True):
    """What a variant of a function has of its own."""

    parameters: Annotated[dict[str, object], Meta(max_length=1_000)] = {}
    """Of a class: what its objects are made with."""
    options: dict[str, object] = {}
    """Fields of FunctionSpec."""


class AutoscalerUpdate(Record, frozen=True, kw_only=True):
    """What to change of a function's limits; None: nothing."""

    min_containers: Annotated[int, Meta(ge=0, le=10_000)] | None = None
    max_containers: Annotated[int, Meta(ge=1, le=10_000)] | None = None
    buffer_containers: Annotated[int, Meta(ge=0, le=10_000)] | None = None
    scaledown_window_s: Annotated[float, Meta(ge=2, le=3_600)] | None = None
    lifts_maximum: bool = False
    """The function may have any number of containers."""


class FunctionStats(Reply, frozen=True, kw_only=True):
    """How a function does now (Modal's names)."""

    backlog: int
    """Inputs that wait for a container."""
    num_total_runners: int
    """Containers, starting ones included."""
    num_running_inputs: int
    input_headroom: int
    """Inputs that would begin at once."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FunctionDefinition:
    """A function that is ready to be started: its spec with every name resolved to content."""

    id: FunctionId
    app_id: AppId
    spec: FunctionSpec
    layers: tuple[ImageId, ...]
    """Top first: the index of the user's source (when there is any), then the image."""
    environment: str = "main"
    """Of its app."""
    given: frozenset[str] = frozenset()
    """Ids of the volumes that its author named, which may be of other environments; variants
    inherit them."""
    serialized: Digest | None = None
    variant_of: FunctionId | None = None
    difference: str = ""
    """Of a variant: what it was made with; see ``hostd/functions/variants.py``."""
    owner: str = field(default="", compare=False)
    """Set for one container: of the call for which it is started."""
    author: str = field(default="", compare=False)
    """Set for one container: the owner of its app, who has named its mounts."""
    gang: Gang | None = field(default=None, compare=False)
    """Set for one container of a clustered function."""
    is_deployed: bool = field(default=False, compare=False)
    """Its app is deployed, so a later version may mend it."""
    version: int = field(default=0, compare=False)
    """The version of its app, if that is deployed."""
    secret_revisions: tuple[tuple[str, str], ...] = field(default=(), compare=False)
    """Set for one container: the id and the revision of each stored secret at its start."""

    @property
    def base_id(self) -> FunctionId:
        """Its own id; of a variant that of its function."""
        return self.variant_of or self.id


@dataclass(frozen=True, slots=True, kw_only=True)
class InputTimings:
    """What the runner measured for one input, in microseconds."""

    input_load_us: int = 0
    run_us: int = 0
    output_store_us: int = 0
    values_before: int | None = None
    """How many values a generator had yielded before this output, if its host counts them."""
    is_retiring: bool = False
    """The container begins no further inputs, and asks to be replaced."""
