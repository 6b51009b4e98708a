"""Images: how they are made (recipes), what is known of them."""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from hostd.model.apps import GPUWish
from hostd.model.base import EnvMap, Name, Record, Reply
from hostd.model.files import FileTimes, SourceFile
from hostd.model.objects import Mount
from hostd.model.pins import Pins
from hostd.model.projects import ProjectReport, SetUpProject
from hostd.model.sharing import Grant
from hostd.shared.limits import ATTACHED_MAX, NODES_MAX


class From(Record, frozen=True, kw_only=True, tag_field="op", tag="from"):
    """Start from ``debian:bookworm-slim``, ``debian_slim``, ``scratch``, an image's name or id."""

    image: Annotated[str, Meta(min_length=1, max_length=512)]
    python_version: str | None = None
    """For ``debian_slim``: the minor version wanted, or None for the distribution's own."""


class CommandStep(Record, frozen=True, kw_only=True):
    """What the steps that run in a container have in common."""

    force: bool = False
    """Do not use the cache for this step and those after it."""
    env: EnvMap = {}
    """For this step only; a part of its key."""
    secrets: Annotated[list[str], Meta(max_length=ATTACHED_MAX)] = []
    """As in FunctionSpec, for this step only; their values are in no key and no layer."""
    secret_env: EnvMap = {}
    """The same from the request's own ``secrets``: name of a variable, and id there."""
    mounts: Annotated[list[Mount], Meta(max_length=ATTACHED_MAX)] = []
    gpu: Annotated[list[GPUWish], Meta(max_length=20)] = []
    """Both as in FunctionSpec, and a part of its key; what the volumes hold is not."""
    environment: Name = "main"
    """As which it assumes the roles of buckets."""


class Run(CommandStep, frozen=True, kw_only=True, tag_field="op", tag="run"):
    """Run a command in a container on what was built so far; keep what it changed."""

    command: str | None = None
    """Shell form: given to the shell of the image config. Exactly one of command and args.
    If the first line is a comment that begins with ``#: ``, logs and errors show only that."""
    args: list[str] | None = None
    """Exec form."""
    heredoc: str | None = None
    """Standard input of the command (Dockerfile heredocs)."""
    pins: Pins = []
    """The repositories and files from which it installs; a part of its key."""
    known_hosts: str | None = None
    """The client's known SSH host keys, which are used only to resolve branches and tags."""


class Call(CommandStep, frozen=True, kw_only=True, tag_field="op", tag="call"):
    """Call a Python function in a container on what was built so far; keep what it changed."""

    module: str
    """``""``: the function is in ``data``."""
    function: str
    data: Annotated[str, Meta(max_length=64 << 20)]
    """Base64 of the pickled arguments; the daemon never opens it."""
    files: list[SourceFile]
    """Its source, with absolute paths; there while it runs, and in no layer."""
    identity: Annotated[str, Meta(min_length=32, max_length=128)]
    """Stands for all of that in the layer's key."""


class Copy(Record, frozen=True, kw_only=True, tag_field="op", tag="copy"):
    """Put files into the image; their paths are absolute and final already."""

    files: list[SourceFile]
    owner: str | None = None
    """``user[:group]``, numbers or names of the image; None: 0:0."""
    times_ns: FileTimes | msgspec.UnsetType = msgspec.UNSET
    """They are in no key. A file without a time gets the time of the build."""


class Env(Record, frozen=True, kw_only=True, tag_field="op", tag="env"):
    """Set environment variables for later steps and for containers."""

    variables: EnvMap


class Workdir(Record, frozen=True, kw_only=True, tag_field="op", tag="workdir"):
    """Change the working directory; made when absent. Relative paths follow the last one."""

    path: str


class User(Record, frozen=True, kw_only=True, tag_field="op", tag="user"):
    """``user[:group]`` of later steps and of containers."""

    user: str


class Entrypoint(Record, frozen=True, kw_only=True, tag_field="op", tag="entrypoint"):
    """The entrypoint, in exec form; an empty list clears it."""

    args: list[str]


class Cmd(Record, frozen=True, kw_only=True, tag_field="op", tag="cmd"):
    """The default command, in exec form."""

    args: list[str]


class Label(Record, frozen=True, kw_only=True, tag_field="op", tag="label"):
    """Set labels."""

    labels: dict[str, str]


class Expose(Record, frozen=True, kw_only=True, tag_field="op", tag="expose"):
    """Note ports; nothing is opened."""

    ports: list[str]


class Shell(Record, frozen=True, kw_only=True, tag_field="op", tag="shell"):
    """The shell of later ``run`` steps in shell form."""

    args: list[str]


class Dockerfile(Record, frozen=True, kw_only=True, tag_field="op", tag="dockerfile"):
    """All steps of a Dockerfile. As the first step it names its own base."""

    text: Annotated[str, Meta(max_length=1 << 20)]
    context: list[SourceFile] = []
    """Every file of the context, with paths relative to it."""
    times_ns: FileTimes | msgspec.UnsetType = msgspec.UNSET
    """As in ``Copy``; the directories on the way to the files may have one too."""
    is_partial: bool = False
    """The context has only files that the text can name; a base image's ONBUILD may want others."""
    build_args: dict[str, str] = {}
    target: str = ""
    """The stage to build, by name or number; "" is the last one."""


Step = (
    From
    | Run
    | Call
    | Copy
    | Env
    | Workdir
    | User
    | Entrypoint
    | Cmd
    | Label
    | Expose
    | Shell
    | Dockerfile
    | SetUpProject
)


class Recipe(Record, frozen=True, kw_only=True):
    """How to build an image. The first step is From or Dockerfile."""

    steps: Annotated[list[Step], Meta(min_length=1, max_length=500)]


class WorkNeeds(Record, frozen=True, kw_only=True):
    """What the work asks for that an image is built for. The fields are as in its own request."""

    kind: Literal["function", "job", "sandbox", "shell", "workspace"] = "job"
    gpu: Annotated[list[GPUWish], Meta(max_length=20)] = []
    cpu: float = 0.0
    memory_mib: int = 0
    hosts: Annotated[list[str], Meta(max_length=100)] = []
    labels: dict[str, str] = {}
    cloud: str = "auto"
    regions: Annotated[list[str], Meta(max_length=100)] = []
    nodes: Annotated[int, Meta(ge=1, le=NODES_MAX)] = 1
    spread: bool = False
    mounts: Annotated[list[Mount], Meta(max_length=1_000)] = []
    has_tunnels: bool = False


class BuildRequest(Record, frozen=True, kw_only=True):
    """Build an image; the reply is a stream of BuildEvent lines (application/x-ndjson)."""

    recipe: Recipe
    name: Name | None = None
    """Give the finished image this name."""
    force: bool = False
    """Ignore the cache for every step after the base, and begin with empty cache mounts."""
    pull: bool = False
    """Ask the registry for the image of ``from``, also when it is here under that name."""
    shares_packages: bool = True
    """Steps use the host's cache of pip and uv; never for code in containers."""
    registry_auth: dict[str, str] = {}
    """``user:password`` by registry (``host:port``); they are in no key and no log."""
    registry_secret: str | None = None
    """A secret with ``REGISTRY_USERNAME`` and ``REGISTRY_PASSWORD`` for the image of ``from``."""
    secrets: dict[str, str] = {}
    """For ``RUN --mount=type=secret,id=…``: in no key, no log and no layer. Base64 of the bytes."""
    ssh: list[str] = []
    """Ids of SSH agents that the client answers for (``RUN --mount=type=ssh``)."""
    work: WorkNeeds | msgspec.UnsetType = msgspec.UNSET
    """The image is made for the architecture of hosts that can take this work."""


class PushRequest(Record, frozen=True, kw_only=True):
    """Push an image; the reply is a stream of BuildEvent lines (application/x-ndjson)."""

    reference: Annotated[str, Meta(min_length=1, max_length=512)]
    registry_auth: dict[str, str] = {}
    """As in BuildRequest."""
    compression: Literal["gzip", "zstd"] = "gzip"


class BuildEvent(Reply, frozen=True, kw_only=True):
    """One line of a build's log.

    kinds: ``step`` (a step begins: text is the instruction), ``cached`` (it was cached), ``line``
    (output of the step), ``step_done``, ``done`` (image_id is set), ``failed`` (problem is set);
    ``agent``: a step asks an SSH agent (text is the message, in base64) and waits for AgentAnswer.
    """

    kind: Literal["step", "cached", "line", "step_done", "agent", "done", "failed"]
    seq: int
    at_us: int
    stage: str = ""
    """Name or number of the Dockerfile's stage; "" when there is one only."""
    step: int = 0
    """In its stage, from 1."""
    steps: int = 0
    text: str = ""
    stream: Literal["stdout", "stderr"] = "stdout"
    duration_us: int = 0
    image_id: str | None = None
    problem: dict[str, object] | None = None
    agent: str = ""
    """Which of the request's agents is asked."""
    build_id: str = ""
    """Of the last event, and of ``agent`` events: where the answer goes."""
    report: ProjectReport | None = None
    """The ``done`` event has this if the recipe's last step sets a project up."""
    architecture: str = ""
    """The ``done`` event has this in a lab with several, where other work may get another image."""


class AgentAnswer(Record, frozen=True, kw_only=True):
    """What an SSH agent said to an ``agent`` event of a build."""

    seq: int
    """Of the event."""
    message: str
    """Without its length, in base64."""


class Healthcheck(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Docker's HEALTHCHECK: kept for images that leave; hostd watches containers itself."""

    test: tuple[str, ...] = ()
    """``NONE``, ``CMD`` and arguments, or ``CMD-SHELL`` and a command."""
    interval_ns: int = 0
    """Nanoseconds, as in Docker's image configuration; 0: the default of whoever runs it."""
    timeout_ns: int = 0
    start_period_ns: int = 0
    start_interval_ns: int = 0
    retries: int = 0


class ImageConfig(msgspec.Struct, frozen=True, kw_only=True):
    """What a container on an image starts with (a subset of the OCI image configuration)."""

    env: dict[str, str] = {}
    workdir: str = "/"
    user: str = ""
    entrypoint: tuple[str, ...] = ()
    cmd: tuple[str, ...] = ()
    shell: tuple[str, ...] = ("/bin/sh", "-c")
    labels: dict[str, str] = {}
    exposed: tuple[str, ...] = ()
    volumes: tuple[str, ...] = ()
    """Paths that Docker would keep outside the container's layer; directories here."""
    stop_signal: str = ""
    healthcheck: Healthcheck | None = None
    onbuild: tuple[str, ...] = ()
    """Instructions that a Dockerfile which starts from this image carries out first."""

    @property
    def wants_entrypoint(self) -> bool:
        """Whether the image's author has asked that work starts through its entrypoint."""
        return self.env.get("HOSTD_ENTRYPOINT") == "1"


class OverlapPart(Reply, frozen=True, kw_only=True):
    """Files that are in exactly these of the compared images."""

    images: list[int]
    """Their places in the comparison, from 0."""
    files: int
    """Different contents."""
    size_bytes: int


class OverlapReply(Reply, frozen=True, kw_only=True):
    """What images share: the parts add up to everything that is in any of them."""

    images: list[str]
    parts: list[OverlapPart]


class ImageInfo(Reply, frozen=True, kw_only=True):
    """An image as the API shows it."""

    id: str
    names: list[str]
    entries: int
    size_bytes: int
    """Sum of the sizes of its regular files."""
    created_at_us: int
    config: ImageConfig
    history: list[str]
    title: str = ""
    """What it was made of, for people: ``debian_slim + torch, numpy``."""
    owners: list[str] = []
    """Those who have made it or named it. An image without any belongs to everybody."""
    shared_with: list[Grant] = []
    used_by: list[str] = []
    """Those who have built or run it, or have it in a workspace or in an open or kept job."""
    architecture: str = ""
    """Its programs run on such processors. Lists leave it empty, and so does an image of data."""
