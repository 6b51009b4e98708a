"""Sandboxes: containers that a client starts, talks to and ends; their processes and files."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import UNSET, Meta, UnsetType

from hostd.model.apps import GPUWish
from hostd.model.base import AbsolutePath, EnvMap, Name, Record, Reply
from hostd.model.cloud import CloudName, Regions
from hostd.model.objects import Mount
from hostd.shared.limits import ATTACHED_MAX

CIDR = Annotated[str, Meta(pattern=r"^[0-9.]{7,15}(/[0-9]{1,2})?$")]
Port = Annotated[int, Meta(ge=1, le=65_535)]
Tags = dict[Annotated[str, Meta(min_length=1, max_length=64)], Annotated[str, Meta(max_length=256)]]
Isolation = Literal["auto", "runc", "gvisor"]
TunnelKind = Literal["tcp", "tls", "h2"]
"""Bytes untouched; TLS ends at the host; the same, and clients are offered HTTP/2 (ALPN)."""
Networks = Annotated[list[CIDR], Meta(max_length=100)]
Domain = Annotated[str, Meta(pattern=r"^(\*|[a-z0-9_-]+)(\.[a-z0-9_-]+)*$", max_length=253)]
Domains = Annotated[list[Domain], Meta(max_length=100)]


class SandboxRequest(Record, frozen=True, kw_only=True):
    """Start a sandbox. Without ``args`` it waits for commands until its time is over."""

    image_id: str
    args: list[str] = []
    environment: Name = "main"
    app: Name = "default"
    """Names are unique within an app; no such app need run."""
    name: Name | None = None
    tags: Annotated[Tags, Meta(max_length=32)] = {}
    env: EnvMap = {}
    secrets: Annotated[list[str], Meta(max_length=ATTACHED_MAX)] = []
    mounts: Annotated[list[Mount], Meta(max_length=ATTACHED_MAX)] = []
    """Both as in FunctionSpec."""
    workdir: AbsolutePath | None = None
    tty: bool = False
    timeout_s: Annotated[float, Meta(ge=0.1, le=7 * 86_400)] = 300.0
    idle_timeout_s: Annotated[float, Meta(ge=0.1, le=7 * 86_400)] | None = None
    """Ends it after this time without a running command and without a request."""
    cpu: Annotated[float, Meta(gt=0, le=1024)] | UnsetType = UNSET
    """Its weight and the size of its thread pools, in cores. Absent: as ``cpu_limit``."""
    cpu_limit: Annotated[float, Meta(gt=0, le=1024)] | None = None
    memory_limit_mib: Annotated[int, Meta(ge=16, le=1 << 24)] | None = None
    memory_mib: Annotated[int, Meta(ge=16, le=1 << 24)] | UnsetType = UNSET
    """What it holds of its host. Absent: as ``memory_limit_mib``."""
    block_network: bool = False
    cidr_allowlist: Networks | None = None
    domain_allowlist: Domains | None = None
    """Both as in OutboundPolicy."""
    inbound_cidr_allowlist: Networks | None = None
    """Who may connect to its tunnels; None: whoever reaches them."""
    ports: Annotated[list[Port], Meta(max_length=16)] = []
    """Ports of its servers that get an address outside."""
    tls_ports: Annotated[list[Port], Meta(max_length=16)] = []
    h2_ports: Annotated[list[Port], Meta(max_length=16)] = []
    """The same with TLS; see TunnelKind."""
    isolation: Isolation = "auto"
    gpu: Annotated[list[GPUWish], Meta(max_length=20)] = []
    """As in FunctionSpec; such a sandbox runs without gVisor."""
    cloud: CloudName | UnsetType = UNSET
    regions: Regions | UnsetType = UNSET
    """Both as in FunctionSpec."""
    hosts: Annotated[list[Annotated[str, Meta(max_length=253)]], Meta(max_length=100)] = []
    """It runs on one of these. A rented machine gets its secrets only if it is named here."""
    memory_snapshots: bool = False
    """Its memory can be saved; such a sandbox runs with gVisor."""
    identity_token: bool = False
    """It gets an OpenID Connect token of its environment, in HOSTD_IDENTITY_TOKEN."""

    def __post_init__(self) -> None:
        if self.gpu and (self.isolation == "gvisor" or self.memory_snapshots):
            raise ValueError("a sandbox with GPUs has neither gVisor nor snapshots of its memory")
        if self.memory_snapshots and (self.isolation == "runc" or self.tty):
            raise ValueError("snapshots of memory need gVisor, and a command without a terminal")
        if len(self.tunnels) < sum(
            len({*of}) for of in (self.ports, self.tls_ports, self.h2_ports)
        ):
            raise ValueError("a port is in more than one of ports, tls_ports and h2_ports")

    @property
    def cpu_asked(self) -> float:
        """The cores that it holds of its host."""
        return self.cpu or self.cpu_limit or 0.0

    @property
    def memory_asked_mib(self) -> int:
        """The memory that it holds of its host."""
        return self.memory_mib or self.memory_limit_mib or 0

    @property
    def outbound(self) -> OutboundPolicy:
        """What it may reach at its start."""
        return OutboundPolicy(
            cidr_allowlist=self.cidr_allowlist, domain_allowlist=self.domain_allowlist
        )

    @property
    def tunnels(self) -> dict[int, TunnelKind]:
        """All ports that get an address outside."""
        kinds: dict[TunnelKind, list[int]]
        kinds = {"tcp": self.ports, "tls": self.tls_ports, "h2": self.h2_ports}
        return {port: kind for kind, ports in kinds.items() for port in ports}


class OutboundPolicy(Record, frozen=True, kw_only=True):
    """What a sandbox may reach: what either list has, and without both the internet alone."""

    cidr_allowlist: Networks | None = None
    domain_allowlist: Domains | None = None
    """``*.example.org`` means that domain and all below it."""


class Denial(Reply, frozen=True, kw_only=True):
    """Something that a sandbox's network policy refused, once or more."""

    kind: Literal["domain", "outbound", "inbound"]
    target: str
    """The name that was looked up, ``address:port`` that was dialled, or the client's address."""


class ConnectTokenRequest(Record, frozen=True, kw_only=True):
    """Let somebody use an HTTP server in a sandbox."""

    port: Port = 8080
    user_metadata: Annotated[str, Meta(pattern=r"^[ -~]*$(?!\n)", max_length=512)] = ""
    """The server gets it with each request, as the header X-Verified-User-Data."""


class TagsRequest(Record, frozen=True, kw_only=True):
    """Replace a sandbox's tags."""

    tags: Annotated[Tags, Meta(max_length=32)]


class Tunnel(Reply, frozen=True, kw_only=True):
    """An address of this host that leads to a port of a container."""

    port: int
    """In the container."""
    host: str
    host_port: int
    kind: TunnelKind = "tcp"
    ca: str = ""
    """Who signed its certificate (PEM); empty: it has that of the site, or none."""
    plain_port: int | None = None
    """On the loopback, where TLS protects nothing, the same without it."""
    hint: str = ""
    """What the reader must do if the address does not work from their machine."""


class ConnectToken(Reply, frozen=True, kw_only=True):
    """An address for HTTPS and the token that it asks for; good until the sandbox ends."""

    tunnel: Tunnel
    token: str


SandboxEnd = Literal["exited", "timed_out", "terminated"]
"""exited: its own command has ended. terminated: somebody or its host has ended it."""


class SandboxInfo(Reply, frozen=True, kw_only=True):
    """A sandbox as the API shows it."""

    id: str
    app: str
    name: str | None
    tags: dict[str, str]
    image_id: str
    state: Literal["running", "stopped"]
    isolation: str
    """``runc`` or ``gvisor``."""
    environment: str = "main"
    host_id: str = ""
    """Where it runs."""
    created_at_us: int
    ended_at_us: int | None = None
    returncode: int | None = None
    """Of its command; 124: its time was over, 137: terminated."""
    reason: str = ""
    """Why it ended."""
    end: SandboxEnd | None = None
    """The same as a code. It is None while it runs, and if no code was recorded."""
    tunnels: list[Tunnel] = []
    owner: str = ""
    """Who started it, or owns the container that did; empty: everybody."""
    notes: list[str] = []
    """What its creator should know about its start."""


class ProcessRequest(Record, frozen=True, kw_only=True):
    """Run a command in a sandbox."""

    args: Annotated[list[str], Meta(min_length=1)]
    id: Annotated[str, Meta(pattern=r"^pr-[0-9a-z]{26}$", max_length=29)] | None = None
    """A request that comes again with the same id gets the first one's command."""
    env: EnvMap = {}
    secrets: Annotated[list[str], Meta(max_length=ATTACHED_MAX)] = []
    """As in FunctionSpec; ``env`` wins."""
    workdir: AbsolutePath | None = None
    timeout_s: Annotated[float, Meta(gt=0, le=7 * 86_400)] | None = None
    tty: bool = False
    stdout: Literal["pipe", "devnull"] = "pipe"
    stderr: Literal["pipe", "devnull"] = "pipe"
    rows: Annotated[int, Meta(ge=1, le=65_535)] = 24
    columns: Annotated[int, Meta(ge=1, le=65_535)] = 80


class ProcessInfo(Reply, frozen=True, kw_only=True):
    """A command in a sandbox."""

    id: str
    args: list[str]
    returncode: int | None
    """128 + n when signal n ended it, -1 when its time was over; None: it runs."""
    counts_input: bool = True
    """Input that comes again with the same ``key`` reaches the command only once.

    This always holds. The clients in running containers read the field.
    """


class FileInfo(Reply, frozen=True, kw_only=True):
    """A file or directory of a sandbox."""

    name: str
    path: str
    kind: Literal["file", "dir", "symlink", "other"]
    size_bytes: int
    mode: int
    """Permission bits."""
    uid: int
    gid: int
    modified_at_us: int


class FileRequest(Record, frozen=True, kw_only=True):
    """Change the tree of a sandbox."""

    op: Literal["mkdir", "remove", "rename", "chmod"]
    path: AbsolutePath
    recursive: bool = False
    """mkdir: with its parents, and an existing one is fine. remove: with what is in it."""
    target: AbsolutePath | None = None
    mode: Annotated[int, Meta(ge=0, le=0o7777)] | None = None


class FileEvent(Reply, frozen=True, kw_only=True):
    """A change below a watched directory."""

    kind: Literal["watching", "created", "modified", "removed", "moved", "attributes", "lost"]
    """watching: the first one; what happens from then on is told. lost: there was more than could
    be told."""
    path: str


class SnapshotRequest(Record, frozen=True, kw_only=True):
    """Make an image of a sandbox's files."""

    path: AbsolutePath | None = None
    """Of this directory alone, which becomes the image's root."""
    ttl_s: Annotated[float, Meta(gt=0, le=3_650 * 86_400)] | None = None
    """None: it is kept until somebody deletes it."""


class MemorySnapshotRequest(Record, frozen=True, kw_only=True):
    """Save a sandbox's running programs with its files."""

    ttl_s: Annotated[float, Meta(gt=0, le=3_650 * 86_400)] = 30 * 86_400


class MemorySnapshotInfo(Reply, frozen=True, kw_only=True):
    """A sandbox as it was at one moment."""

    id: str
    sandbox_id: str
    expires_at_us: int


class RestoreRequest(Record, frozen=True, kw_only=True):
    """Start a sandbox from a snapshot of memory; all else is as the saved one had it."""

    name: Name | None = None


class ImageMountRequest(Record, frozen=True, kw_only=True):
    """Say which image a running sandbox has at a path."""

    path: AbsolutePath
    image_id: str | None
    """None: none any more."""


class SnapshotReply(Reply, frozen=True, kw_only=True):
    """The image made of a sandbox's files."""

    image_id: str
