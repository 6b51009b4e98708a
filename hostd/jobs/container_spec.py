"""From a job to the specification of an attempt's container."""

from __future__ import annotations

import math
import os
import posixpath
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from hostd.agent.functions.function_spec import API_TARGET, OUTPUT_TARGET, allow_source
from hostd.jobs.entrypoints import wraps_commands
from hostd.jobs.pipelines import with_pipefail
from hostd.jobs.saved_state import SavedPaths
from hostd.model import ImageConfig
from hostd.runner.import_timer import TIME_FILE
from hostd.runtime import syscalls
from hostd.runtime.attachments import Attached
from hostd.runtime.network.gang_variables import gang_defaults, gang_variables
from hostd.runtime.oci import rootfs
from hostd.runtime.oci.bundle import DEFAULT_PATH
from hostd.runtime.spec import (
    HOST_FILES,
    IMPORT_DIRECTORY,
    LIB_TARGET,
    MODAL_DIRECTORY,
    BindMount,
    ContainerSpec,
)
from hostd.store.work.job_records import JobAttemptRow, JobRow

TORCHRUN_SHUTDOWN_S = 30
"""By default, torchrun kills its workers so long after a signal."""
PATH_FILE = "zz-hostd.pth"
"""In the image's site-packages: ``import hostd`` works also where a script sets PYTHONPATH."""
PATH_FILE_TEXT = (
    f"{LIB_TARGET}\n"
    f"import os; os.getppid() == 1 and os.access({TIME_FILE!r}, os.W_OK) and exec("
    "__import__('_frozen_importlib_external').SourceFileLoader("
    f"'timer', '{LIB_TARGET}/hostd/runner/import_timer.py').get_code('timer'),"
    " {'__name__': 'hostd_import_timer'})\n"
    f"import os, sys; hook = '{LIB_TARGET}/{IMPORT_DIRECTORY}/sitecustomize.py';"
    " os.path.dirname(hook) not in sys.path and os.path.exists(hook) and exec("
    "__import__('_frozen_importlib_external').SourceFileLoader('hook', hook).get_code('hook'),"
    " {'__file__': hook})\n"
).encode()
"""The file's second line lets the job's interpreter time its imports. The third line adapts
Hugging Face's libraries to the model cache where a script has replaced PYTHONPATH."""


def container_spec(
    job: JobRow,
    attempt: JobAttemptRow,
    image: ImageConfig,
    *,
    root: Path,
    attached: Attached,
    lib: Path,
    api: Path,
    credential: str,
) -> ContainerSpec:
    """The container that runs the job's command under the init, without a limit of memory.

    Args:
        lib, api: the host's directories with the SDK and with the socket for containers.
    """
    own = {
        "HOSTD_IS_REMOTE": "1",
        "HOSTD_CONTAINER_ID": attempt.container_id,
        "HOSTD_IMAGE_ID": job.layers[-1],
        "HOSTD_APP_ID": job.app_id,
        "HOSTD_ENVIRONMENT": job.environment,
        "HOSTD_FUNCTION": job.name,
        "HOSTD_OUTPUT": OUTPUT_TARGET,
        "HOSTD_SOCKET": f"{API_TARGET}/hostd.sock",
        "HOSTD_TOKEN": credential,
        "HOSTD_JOB_ID": job.id,
        "HOSTD_JOB_NAME": job.name,
        "HOSTD_ATTEMPT": str(attempt.number),
        **({"HOSTD_ARRAY_INDEX": str(attempt.position)} if job.terms.array else {}),
        **job.program.due_variables(),
    }
    shutdown_s = max(math.ceil(job.program.grace_s), TORCHRUN_SHUTDOWN_S)
    defaults = {"PYTHONUNBUFFERED": "1", "TORCH_ELASTIC_SHUTDOWN_TIMEOUT": str(shutdown_s)}
    defaults |= image.env
    if attempt.gang is not None:
        defaults |= gang_defaults(attempt.gang, attempt.container_id, gpus=len(attempt.gpus))
        own |= gang_variables(attempt.gang, attempt.container_id)
    env = {**defaults, **attached.env, **job.program.env, **own}
    # The job may write to the overlay of an input, because a read-only volume is never committed.
    inputs = job.program.input_volumes()
    return ContainerSpec(
        id=attempt.container_id,
        rootfs=root,
        args=job.program.command,
        env=_with_sdk(env),
        cwd=job.program.directory,
        user="" if job.program.workspace else image.user,
        mounts=[
            BindMount(source=lib, target=LIB_TARGET),
            BindMount(source=api, target=API_TARGET),
            *(replace(e, read_only=False) if e.target in inputs else e for e in attached.mounts),
        ],
        own_files=HOST_FILES,
        cpu=job.terms.cpu,
        outlives=True,
        is_held=True,
    )


def with_strict_line(spec: ContainerSpec) -> ContainerSpec:
    """Return a container whose quoted line runs with pipefail, in a shell of its image. Blocks."""
    with rootfs.opened(spec.rootfs) as root_fd:
        has_bash = "bash" in rootfs.list_directory(root_fd, "/bin")
    return replace(spec, args=with_pipefail(spec.args, has_bash=has_bash))


def through_entrypoint(spec: ContainerSpec, image: ImageConfig) -> ContainerSpec:
    """Return a container that starts through its image's entrypoint, if that wraps it. Blocks."""
    words = image.entrypoint
    if tuple(spec.args[: len(words)]) == words or spec.env.get("HOSTD_ENTRYPOINT") == "0":
        return spec
    with rootfs.opened(spec.rootfs) as root_fd:

        def read(name: str) -> str:
            folders = [spec.cwd] if "/" in name else spec.env.get("PATH", DEFAULT_PATH).split(":")
            texts = (rootfs.read_text(root_fd, posixpath.join(each, name)) for each in folders)
            return next(filter(None, texts), "")

        return replace(spec, args=(*words, *spec.args)) if wraps_commands(words, read) else spec


def _with_sdk(env: Mapping[str, str]) -> dict[str, str]:
    as_modal = f"{LIB_TARGET}/{MODAL_DIRECTORY}" if env.get("HOSTD_AS_MODAL") == "1" else ""
    paths = filter(None, (as_modal, env.get("PYTHONPATH"), f"{LIB_TARGET}/{IMPORT_DIRECTORY}"))
    return {**env, "PYTHONPATH": ":".join(paths)}


def prepare_root(spec: ContainerSpec) -> SavedPaths:
    """Make the directories that are saved, and the mount points; blocking.

    Raises:
        ContainerStartError: the image has no such user, or something else in their places.
    """
    rootfs.check_cwd(spec.cwd)
    with rootfs.opened(spec.rootfs) as root_fd:
        user = rootfs.resolve_user(root_fd, spec.user)
        if user.uid:
            allow_source(spec.rootfs, spec.user)
        rootfs.make_directory(root_fd, OUTPUT_TARGET)
        rootfs.make_directory(root_fd, spec.cwd, owner=user.uid)
        owner = user.uid if spec.account else 0
        for mount in spec.mounts:
            rootfs.ensure_mount_point(
                root_fd, mount.target, directory=mount.is_directory(), owner=owner
            )
        top = os.readlink(f"/proc/self/fd/{root_fd}")
        paths = (spec.cwd, OUTPUT_TARGET, *(mount.target for mount in spec.mounts))
        directory, output, *dropped = (_resolved(root_fd, top, path) for path in paths)
        home = "" if spec.has_host_system else spec.env.get("HOME", user.home)
        home = _resolved_home(root_fd, top, home)
        login_homes = tuple(filter(None, (home, _resolved_home(root_fd, top, user.home))))
        # The rest of such a job's root only holds the links and mount points of its host's system.
        elsewhere = ("/tmp", "/var/tmp") if spec.has_host_system else ("/",)
        home = _home_outside(directory, home)
        return SavedPaths(directory, output, tuple(dropped), home, login_homes, elsewhere)


def _resolved_home(root_fd: int, top: str, home: str) -> str:
    if not home.startswith("/"):
        return ""
    try:
        return _resolved(root_fd, top, home)
    except OSError:  # The job may create it.
        return "/" + os.path.normpath(home).lstrip("/")


def _home_outside(directory: str, home: str) -> str:
    """Return a home that is worth saving. Images give ``/`` or ``/tmp`` to users without one."""
    is_within = f"{home}/".startswith(f"{directory.rstrip('/')}/")
    return "" if is_within or home in ("/", "/tmp", "/var/tmp") else home


def _resolved(root_fd: int, top: str, path: str) -> str:
    fd = syscalls.open_in_root(root_fd, path, os.O_PATH)
    try:
        found = os.readlink(f"/proc/self/fd/{fd}")
    finally:
        os.close(fd)
    return found.removeprefix(top) or "/"
