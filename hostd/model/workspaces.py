"""Workspaces: each is one person's lasting container."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import UNSET, Meta, UnsetType

from hostd.model.apps import GPUWish
from hostd.model.base import AbsolutePath, Name, Record, Reply
from hostd.model.conflicts import WarningCode
from hostd.model.hosts import LabelMap
from hostd.model.job_files import JobFile
from hostd.model.objects import Mount, VolumeMount
from hostd.shared.limits import ATTACHED_MAX

JOBS_VOLUME = "jobs"
JOBS_MOUNT = VolumeMount(path="/jobs", volume_id=JOBS_VOLUME, read_only=True)
"""A workspace's host adds this mount for the owner's jobs. The state has no such volume."""
CONTAINER_PREFIX, GPU_RUN_PREFIX = "ct-w", "ct-wg"
"""The prefixes for the ids of a workspace's containers, and of commands that borrow GPUs in one."""
IDLE_DEFAULT_S = 4 * 3_600.0
UNDO_US = 86_400 * 1_000_000
"""A deleted workspace can be restored for this long."""

WorkspaceName = Annotated[str, Meta(pattern=r"^[a-z0-9]([a-z0-9-]{0,38}[a-z0-9])?$")]
"""It is a label of host names such as ``NAME.hostd`` and ``NAME.localhost``."""
WorkspaceState = Literal["stopped", "starting", "running", "stopping", "unreachable", "deleted"]


def has_workspace_files(container_id: str) -> bool:
    """Return whether a container is a workspace, or a command that borrows GPUs in one."""
    return container_id.startswith((f"{CONTAINER_PREFIX}-", f"{GPU_RUN_PREFIX}-"))


class WorkspaceRequest(Record, frozen=True, kw_only=True):
    """Create a workspace. It does not start yet."""

    name: WorkspaceName
    image_id: str
    environment: Name = "main"
    cpu: Annotated[float, Meta(gt=0, le=1024)] | None = None
    memory_mib: Annotated[int, Meta(ge=16, le=1 << 24)] | None = None
    gpu: Annotated[list[GPUWish], Meta(max_length=20)] = []
    """The GPUs that it holds for as long as it runs."""
    hosts: Annotated[list[Annotated[str, Meta(max_length=253)]], Meta(max_length=100)] = []
    labels: LabelMap = {}
    secrets: Annotated[list[str], Meta(max_length=ATTACHED_MAX)] = []
    mounts: Annotated[list[Mount], Meta(max_length=ATTACHED_MAX)] = []
    idle_s: Annotated[float, Meta(ge=0, le=366 * 86_400)] = IDLE_DEFAULT_S
    """It stops when nobody has used it for this long; 0 means never."""
    directory: AbsolutePath | None = None
    """Where sessions begin, in a workspace with the files of a job. None means in the home."""
    use_for_jobs: bool | UnsetType = UNSET
    """A plain ``hostctl submit`` inside it means ``--workspace``."""
    has_home_of_job: bool | UnsetType = UNSET
    """Only ``job open`` sets this: the home lies among the job's files."""


class WorkspaceUpdate(Record, frozen=True, kw_only=True):
    """Change a workspace's options. What is absent stays as it is."""

    cpu: Annotated[float, Meta(gt=0, le=1024)] | UnsetType | None = UNSET
    memory_mib: Annotated[int, Meta(ge=16, le=1 << 24)] | UnsetType | None = UNSET
    gpu: Annotated[list[GPUWish], Meta(max_length=20)] | UnsetType = UNSET
    idle_s: Annotated[float, Meta(ge=0, le=366 * 86_400)] | UnsetType = UNSET
    use_for_jobs: bool | UnsetType = UNSET
    secrets: Annotated[list[str], Meta(max_length=ATTACHED_MAX)] = []
    mounts: Annotated[list[Mount], Meta(max_length=ATTACHED_MAX)] = []
    """These are added. Each replaces the mount at its path, and another of the same volume."""
    remove_secrets: Annotated[list[str], Meta(max_length=100)] = []
    """Names or ids."""
    remove_mounts: Annotated[list[str], Meta(max_length=100)] = []
    """Paths in the workspace, directories of the host, or names or ids of volumes."""


class WorkspaceFileList(Reply, frozen=True, kw_only=True):
    """Saved files of a workspace. Paths begin at its home, or at the root for files outside it."""

    items: list[JobFile]
    save: str
    """Names this copy in a download, for an hour."""
    warnings: list[str]
    """Sentences about what the copy lacks."""


class WorkspaceImageRequest(Record, frozen=True, kw_only=True):
    """Make an image of a workspace, without its home."""

    name: Name


class WorkspaceImage(Reply, frozen=True, kw_only=True):
    """An image that was made of a workspace."""

    id: str
    name: str
    warnings: list[str]


class WorkspaceMove(Record, frozen=True, kw_only=True):
    """Let a stopped workspace start on another host from now on."""

    host: Annotated[str, Meta(min_length=1, max_length=253)]
    accepts_loss: bool = False
    """Go on from the last saved copy, even if the workspace has run since then."""


class WorkspaceInfo(Reply, frozen=True, kw_only=True):
    """A workspace as the API shows it."""

    id: str
    name: str
    owner: str
    state: WorkspaceState
    reason: str
    """Why it has stopped, or what it waits for."""
    container_id: str
    """Its present or last container; empty before the first start."""
    host_id: str
    host: str
    """The name of the host that has its home; empty before the first start."""
    home: str
    """The path of the home inside the workspace."""
    request: WorkspaceRequest
    saved_at_us: int
    """The time of the oldest part of its saved copy; 0 means that there is none."""
    created_at_us: int
    deleted_at_us: int = 0
    warnings: list[str] = []
    """Sentences about what it or its saved copy lacks, and about its conflicts in volumes."""
    warning_codes: list[WarningCode] = []
    """What each of those is about, in the same order."""
    is_used_for_jobs: bool = False
    gpu_waits: list[str] = []
    """The place in the queue and the reason of each command or notebook that waits for a GPU."""
