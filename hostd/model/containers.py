"""Containers, what they write, and commands run in them."""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from hostd.model.apps import GPUWish
from hostd.model.base import EnvMap, Name, Record, Reply
from hostd.model.cloud import CloudMode
from hostd.model.files import SourceFile
from hostd.model.hosts import LabelMap
from hostd.model.jobs import TIME_S_MAX
from hostd.model.objects import Mount
from hostd.shared.limits import ATTACHED_MAX


class ContainerInfo(Reply, frozen=True, kw_only=True):
    """A container as ``hostctl ps`` shows it."""

    id: str
    function_id: str
    function: str
    app_id: str
    app: str
    image_id: str
    state: Literal[
        "pulling", "creating", "starting", "warming", "idle", "busy", "stopping", "exited"
    ]
    started_at_us: int
    inputs_done: int
    host_id: str = ""
    """Where it runs."""
    pid: int | None = None
    memory_bytes: int | None = None
    cpu_s: float | None = None
    call_id: str | None = None
    """What it works on now."""
    reason: str = ""
    owner: str = ""
    """Of that call, else of its app."""
    version: int | None = None
    """The version of its app, if that is deployed."""
    gang_id: str | msgspec.UnsetType = msgspec.UNSET
    rank: int | msgspec.UnsetType = msgspec.UNSET
    """Both of a rank of a gang."""
    page: str | msgspec.UnsetType = msgspec.UNSET
    """The web UI's page for work that has no app. ``function`` is then the kind of that work."""


class ContainerProcess(Reply, frozen=True, kw_only=True):
    """A process in a container."""

    pid: int
    """In the container."""
    parent: int
    """On the host."""
    host_pid: int
    command: str
    state: str
    """One letter of proc(5): R runs, S sleeps, D waits for a disk, Z has ended."""
    cpu_s: float
    threads: int
    memory_bytes: int
    """Resident; what several share counts for each."""


class LogLine(Reply, frozen=True, kw_only=True):
    """One line that a container wrote."""

    at_us: int
    container_id: str
    stream: Literal["stdout", "stderr", "system"]
    text: str
    call_id: str | None = None
    input: int | None = None
    rank: int | msgspec.UnsetType = msgspec.UNSET
    """In a gang of several."""
    function: str | msgspec.UnsetType = msgspec.UNSET
    """The name of the function whose container has written it."""


class ExecRequest(Record, frozen=True, kw_only=True):
    """Run a command in a container."""

    args: Annotated[list[str], Meta(min_length=1)]
    env: EnvMap = {}
    workdir: str | None = None
    tty: bool = False
    rows: int = 24
    columns: int = 80


class SignalRequest(Record, frozen=True, kw_only=True):
    """Send a signal to the command of a shell."""

    signal: Literal["SIGINT", "SIGTERM", "SIGQUIT", "SIGUSR1", "SIGUSR2"]


class ShellRequest(Record, frozen=True, kw_only=True):
    """Open a container on an image for a person."""

    image_id: str = ""
    workspace: Annotated[str, Meta(max_length=64)] = ""
    """In place of an image and its mounts: the caller's running workspace, whose files it uses."""
    workdir: Annotated[str, Meta(max_length=4096)] | None = None
    """Where the command begins in the workspace."""
    args: list[str] = msgspec.field(default_factory=lambda: ["/bin/sh"])
    env: EnvMap = {}
    secrets: Annotated[list[str], Meta(max_length=ATTACHED_MAX)] = []
    mounts: Annotated[list[Mount], Meta(max_length=ATTACHED_MAX)] = []
    environment: Name = "main"
    """As which it assumes the roles of buckets."""
    source: list[SourceFile] = []
    gpu: Annotated[list[GPUWish], Meta(max_length=20)] = []
    """As in FunctionSpec."""
    cpu: Annotated[float, Meta(gt=0, le=1024)] | None = None
    memory_mib: Annotated[int, Meta(ge=16, le=1 << 24)] | None = None
    hosts: Annotated[list[Annotated[str, Meta(max_length=253)]], Meta(max_length=100)] = []
    labels: LabelMap = {}
    cloud: CloudMode = "auto"
    time_s: Annotated[float, Meta(ge=0.01, le=TIME_S_MAX)] | None = None
    """From its start; None: it lasts until its command ends."""
    tty: bool = True
    rows: int = 24
    columns: int = 80


class ShellPosition(Record, frozen=True, kw_only=True):
    """How many bytes of a shell's streams its client has sent and received."""

    stdin: Annotated[int, Meta(ge=0)] = 0
    stdout: Annotated[int, Meta(ge=0)] = 0
    stderr: Annotated[int, Meta(ge=0)] = 0


class ShellResumption(ShellPosition, frozen=True, kw_only=True):
    """Go on with a shell after its connection has broken."""

    id: Annotated[str, Meta(max_length=64)]
    key: Annotated[str, Meta(max_length=128)] = ""
    """As the server has announced it together with the id."""
    tty: bool = True
