"""From a function to the specification of its container."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from hostd.errors import ContainerStartError
from hostd.ids import ContainerId
from hostd.model import FunctionDefinition, ImageConfig, VolumeMount
from hostd.model.allocations import HeldAllocation, gpu_memory_of
from hostd.model.apps import PIDS_OF_HOST
from hostd.runtime import syscalls
from hostd.runtime.allocation import Setup
from hostd.runtime.attachments import Attached
from hostd.runtime.oci import rootfs
from hostd.runtime.spec import HOST_FILES, LIB_TARGET, BindMount, ContainerSpec

IO_TARGET = "/run/hostd/io"
API_TARGET = "/run/hostd/api"
"""A directory and not the socket itself: a daemon that starts again makes a new one in it."""
OUTPUT_TARGET = "/run/hostd/output"
"""No mount: a directory of the container's own root; see ``hostd/runner/artifacts.py``."""
HOME = "/root"
"""Where the user's source lies, and the working directory unless the image names one."""
MODAL_NAMES = {
    "MODAL_IS_REMOTE": "HOSTD_IS_REMOTE",
    "MODAL_TASK_ID": "HOSTD_CONTAINER_ID",
    "MODAL_IMAGE_ID": "HOSTD_IMAGE_ID",
    "MODAL_ENVIRONMENT": "HOSTD_ENVIRONMENT",
}
"""Variables that scripts written for Modal read."""
HUGE_PAGES = "glibc.malloc.hugetlb=1"
"""Large arguments and results are received and opened four times as fast (see hostd/memory.py)."""
MIB = 2**20


@dataclass(frozen=True, slots=True, kw_only=True)
class Shares:
    """Directories of the host that a container sees. All are read-only for it: it needs no more to
    connect to a socket, and cannot fill the host's memory through them.
    """

    lib: Path
    """The runner and the SDK."""
    io: Path
    """The runner's socket; its own."""
    api: Path | None = None
    """The daemon's socket for containers; None: user code cannot use the API."""
    credential: str = ""
    """What it says there who it is."""


def held_by(
    container_id: ContainerId, function: FunctionDefinition, gpus: Sequence[str]
) -> HeldAllocation:
    """What a function's container holds of its host."""
    spec = function.spec
    return HeldAllocation(
        id=container_id,
        kind="function",
        owner=function.owner,
        name=spec.name,
        cpu=spec.cpu or 0.0,
        memory_mib=spec.memory_mib or 0,
        gpus=tuple(gpus),
        gpu_memory_mib=gpu_memory_of(spec.gpu),
        is_rank=spec.size > 1,
    )


def setup_of(function: FunctionDefinition) -> Setup:
    """What a function's container is made of."""
    return Setup(
        layers=function.layers,
        function=function.spec.name,
        environment=function.environment,
        secrets=function.spec.secrets,
        mounts=function.spec.mounts,
        author=function.author,
        gpu_wait_s=None,
        gang=function.gang,
        needs=function.spec.needs,
    )


def is_modal(function: FunctionDefinition) -> bool:
    """Whether its program runs under the name ``modal``."""
    return function.spec.env.get("HOSTD_AS_MODAL") == "1"


def entrypoint_of(function: FunctionDefinition, image: ImageConfig) -> tuple[str, ...]:
    """What gets the runner's command as arguments, and must ``exec`` them."""
    return image.entrypoint if is_modal(function) or image.wants_entrypoint else ()


def container_spec(
    container_id: ContainerId,
    function: FunctionDefinition,
    image: ImageConfig,
    *,
    root: Path,
    python: str,
    shares: Shares,
    attached: Attached,
    memory_limit_bytes: int | None,
) -> ContainerSpec:
    """The container that runs the runner with this function.

    Args:
        python: the interpreter in the container.
        attached: what its secrets and volumes give.
    """
    spec = function.spec
    own = {
        "HOSTD_IS_REMOTE": "1",
        "HOSTD_CONTAINER_ID": container_id,
        "HOSTD_IMAGE_ID": function.layers[-1],
        "HOSTD_APP_ID": function.app_id,
        "HOSTD_ENVIRONMENT": function.environment,
        "HOSTD_FUNCTION": spec.name,
        "HOSTD_OUTPUT": OUTPUT_TARGET,
    }
    if spec.web is not None and spec.web.kind == "server":
        own["HOSTD_SERVER_STARTUP_TIMEOUT_S"] = str(spec.web.startup_timeout_s)
    if is_modal(function):
        own |= {modal: own[ours] for modal, ours in MODAL_NAMES.items()}
    mounts = [
        BindMount(source=shares.lib, target=LIB_TARGET),
        BindMount(source=shares.io, target=IO_TARGET),
    ]
    if shares.api is not None and not spec.restrict_access:
        mounts.append(BindMount(source=shares.api, target=API_TARGET))
        own["HOSTD_SOCKET"] = f"{API_TARGET}/hostd.sock"
        own["HOSTD_TOKEN"] = shares.credential
        if any(isinstance(each, VolumeMount) for each in spec.mounts):
            own["HOSTD_HAS_VOLUMES"] = "1"
    env = {"GLIBC_TUNABLES": HUGE_PAGES, **image.env, **attached.env, **spec.env, **own}
    return ContainerSpec(
        ends_whole_at_limit=True,
        id=container_id,
        rootfs=root,
        args=[
            *entrypoint_of(function, image),
            python,
            f"{LIB_TARGET}/hostd/runner/boot.py",
            IO_TARGET,
        ],
        env=env,
        cwd=HOME if image.workdir in ("", "/") else image.workdir,
        user=image.user,
        mounts=[*mounts, *attached.mounts],
        own_files=HOST_FILES,
        cpu=spec.cpu,
        cpu_limit=spec.cpu_limit,
        memory_limit_bytes=memory_limit_bytes,
        pids_max=None if spec.pids_max == PIDS_OF_HOST else spec.pids_max,
        network="none" if spec.block_network else "bridge",
    )


def memory_limit_bytes(function: FunctionDefinition, default_mib: int) -> int | None:
    """Where the kernel kills: the limit, or the host's default (0: none), at least the request."""
    spec = function.spec
    limit_mib = spec.memory_limit_mib or (default_mib and max(default_mib, spec.memory_mib or 0))
    return limit_mib * MIB if limit_mib else None


def allow_source(root: Path, user: str) -> None:
    """Let a user who is not root read the source and write artifacts; blocking.

    Raises:
        ContainerStartError: ``/root`` of the image is no directory.
    """
    if user.partition(":")[0] in ("", "0", "root"):
        return
    with rootfs.opened(root) as root_fd:
        _open_up(root_fd, HOME, 0o755)
        _open_up(root_fd, OUTPUT_TARGET, 0o777)


def _open_up(root_fd: int, path: str, mode: int) -> None:
    rootfs.make_directory(root_fd, path)
    try:
        descriptor = syscalls.open_in_root(root_fd, path, os.O_RDONLY | os.O_DIRECTORY)
    except OSError as error:
        raise ContainerStartError(f"{path} of the image: {error.strerror}") from error
    try:
        if os.fstat(descriptor).st_mode & 0o7777 != mode:
            os.fchmod(descriptor, mode)
            os.utime(descriptor, (0, 0))  # By this the runner knows that it is unused.
    finally:
        os.close(descriptor)
