"""Guards for sandboxes that the code of functions makes and uses (see ``border``).

Code uses the sandboxes of its environment, and gives them nothing that it has not itself: no other
named secret, directory of the host or bucket, and no network if its function has none. Images are
of no environment, so it names them by their whole id only, as it does blobs.

A job with ``--allow-submit`` also builds, pulls, names and finds images as its owner would. Its
builds get no secret or mount that the job lacks, and none of the caches of its owner's builds.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec
from aiohttp import web

from hostd.api.auth.border import check_environment, own_sandbox
from hostd.api.auth.parts import auth_parts
from hostd.api.route import body_of
from hostd.build.base import NAMES
from hostd.build.ownership import refuse_shortened_id
from hostd.build.resolution import SCRATCH
from hostd.errors import PermissionDeniedError
from hostd.functions import Scheduler
from hostd.ids import ContainerId
from hostd.model import (
    BuildRequest,
    Call,
    Dockerfile,
    From,
    FunctionDefinition,
    ImageMountRequest,
    Mount,
    ProcessRequest,
    Run,
    SandboxRequest,
    VolumeMount,
)
from hostd.model.images import CommandStep
from hostd.model.projects import SetUpProject
from hostd.store import Store
from hostd.store.sealing import PREFIX as SEALED

IMAGE_HINT = (
    "a job that is submitted with --allow-submit may do this; other code begins with"
    " Image.debian_slim(), or with Image.from_id and an image from hostctl build"
)


async def new_sandbox(request: web.Request, caller: ContainerId) -> None:
    """``check_sandbox`` for the one that the request asks for."""
    await check_sandbox(request, caller, await body_of(request, SandboxRequest))


async def check_sandbox(request: web.Request, caller: ContainerId, wanted: SandboxRequest) -> None:
    """The sandbox would be of the container's environment, and have no more than that has."""
    parts = auth_parts(request)
    function = parts.dispatcher.function_of(caller)
    check_environment(request, wanted.environment)
    if function.spec.block_network and not wanted.block_network:
        raise _not_its_own(function, "the network")
    await check_given(parts.store, function, wanted.image_id, wanted.secrets, wanted.mounts)


async def check_given(
    store: Store,
    function: FunctionDefinition,
    image_id: str | None,
    secrets: Iterable[str],
    mounts: Iterable[Mount],
) -> None:
    """Refuse an image, a secret or a mount that code may not give to a sandbox or a job."""
    _check_secrets(function, secrets)
    if image_id is not None:
        await _check_image(store, image_id)
    for mount in mounts:
        if not await _may_mount(store, function, mount):
            raise _not_its_own(function, f"what is to be mounted at {mount.path}")


async def new_process(
    store: Store, dispatcher: Scheduler, request: web.Request, caller: ContainerId
) -> None:
    """As ``own_sandbox``, and the command gets only secrets that the container has."""
    await own_sandbox(store, dispatcher, request, caller)
    function = dispatcher.function_of(caller)
    _check_secrets(function, (await body_of(request, ProcessRequest)).secrets)


async def new_mount(
    store: Store, dispatcher: Scheduler, request: web.Request, caller: ContainerId
) -> None:
    """As ``own_sandbox``, and the container knows the image's id."""
    await own_sandbox(store, dispatcher, request, caller)
    if (image := (await body_of(request, ImageMountRequest)).image_id) is not None:
        await _check_image(store, image)


async def new_build(
    store: Store, dispatcher: Scheduler, request: web.Request, caller: ContainerId
) -> None:
    """The build is a plain one, unless the code has its owner's rights to images."""
    wanted, function = await body_of(request, BuildRequest), dispatcher.function_of(caller)
    if not await _has_image_rights(store, request, caller):
        await _check_plain(store, function, wanted)
        return
    if wanted.ssh or any(isinstance(step, SetUpProject) for step in wanted.recipe.steps):
        raise PermissionDeniedError(
            "code in containers builds without SSH agents, and sets no project up",
            hint="build that image with hostctl build --name NAME, and use Image.from_name",
        )
    _check_secrets(function, [wanted.registry_secret] if wanted.registry_secret else [])
    for step in wanted.recipe.steps:
        if isinstance(step, CommandStep):
            await check_given(store, function, None, step.secrets, step.mounts)
            if step.mounts:  # A step assumes the roles of buckets as its environment.
                check_environment(request, step.environment)


async def image_user(store: Store, request: web.Request, caller: ContainerId) -> None:
    """The code has its owner's rights to images, and gives a name or a whole id."""
    if not await _has_image_rights(store, request, caller):
        text = f"{request.method} {request.path} is not for code in containers"
        raise PermissionDeniedError(text, hint=IMAGE_HINT)
    refuse_shortened_id(request.match_info.get("ref", ""))


async def _has_image_rights(store: Store, request: web.Request, caller: ContainerId) -> bool:
    """Return whether the code is that of a job with ``--allow-submit`` which is not cancelled.

    Raises:
        PermissionDeniedError: its owner has lost the right to build.
    """
    attempt = await store.jobs.attempt(caller)
    if attempt is None or attempt.ended_at_us or attempt.stop == "cancelled":
        return False
    job = await store.jobs.get(attempt.job_id)
    if job is None or not (job := job.of_task(attempt.position)).program.allow_submit:
        return False
    await auth_parts(request).job_rights.role_of(job.owner, job.terms, job.program)
    return True


async def _check_plain(store: Store, function: FunctionDefinition, wanted: BuildRequest) -> None:
    """The build changes nothing that others use, and the daemon fetches nothing that it names.

    Dockerfiles have shared caches and addresses; a ``call`` step chooses its own key in the cache,
    and the values of secrets are in none.
    """
    steps = wanted.recipe.steps
    if wanted != BuildRequest(recipe=wanted.recipe, work=wanted.work) or any(
        isinstance(step, Dockerfile | Call | SetUpProject)
        or (isinstance(step, Run) and (step.force or step.secrets or step.mounts))
        for step in steps
    ):
        raise PermissionDeniedError(
            "code in containers builds without Dockerfiles, run_function, projects, secrets,"
            " volumes, names and force",
            hint=IMAGE_HINT,
        )
    for step in steps:
        if isinstance(step, From) and step.image not in (*NAMES, SCRATCH):
            await _check_image(store, step.image)
        if isinstance(step, Run) and function.spec.block_network:
            raise _not_its_own(function, "the network for its build")


async def _check_image(store: Store, ref: str) -> None:
    # Shorter ones are not looked up: the error about an ambiguous beginning tells whole ids.
    row = await store.images.find(ref) if len(ref) == len("im-") + 26 else None
    if row is None or row.id != ref:
        raise PermissionDeniedError(
            f"{ref:.80} is not the whole id of an image, which code in containers must give",
            hint=IMAGE_HINT,
        )


def _check_secrets(function: FunctionDefinition, secrets: Iterable[str]) -> None:
    for secret in secrets:
        if not secret.startswith(SEALED) and secret not in function.spec.secrets:
            raise _not_its_own(function, f"secret {secret:.80}")


async def _may_mount(store: Store, function: FunctionDefinition, mount: Mount) -> bool:
    if isinstance(mount, VolumeMount):
        row = await store.objects.find(mount.volume_id)
        if row is not None and row.environment == function.environment:
            return True
    return any(
        mount
        == msgspec.structs.replace(own, path=mount.path, read_only=own.read_only or mount.read_only)
        for own in function.spec.mounts
    )


def _not_its_own(function: FunctionDefinition, what: str) -> PermissionDeniedError:
    return PermissionDeniedError(
        f"{function.spec.name} cannot give a sandbox or job {what}: it does not have that itself",
        hint="give it to that function or job, too",
    )
