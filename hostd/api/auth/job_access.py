"""Decides who may read or queue a job, and which jobs the code in a container may submit."""

from __future__ import annotations

from contextlib import suppress

from aiohttp import web
from msgspec.structs import asdict, replace

from hostd.api.auth.admission import caller_of, identity_of, is_viewer, owner_of
from hostd.api.auth.border import check_environment
from hostd.api.auth.names import requested_job
from hostd.api.auth.ownership import check_access, check_objects, is_exempt, may_access
from hostd.api.auth.parts import auth_parts
from hostd.api.auth.sandbox_border import check_given
from hostd.api.auth.unix_identity import author_of
from hostd.api.route import body_of
from hostd.control.access import things
from hostd.control.jobs.job_views import Found
from hostd.control.pipelines.submission import AdmittedJob
from hostd.errors import ConflictError, InvalidError, NotFoundError, PermissionDeniedError
from hostd.functions import Scheduler
from hostd.ids import ContainerId
from hostd.jobs.options import parse_dependency
from hostd.model.jobs import JobProgram, JobTerms, NewJob
from hostd.model.sharing import Access
from hostd.scheduler.bound_to_lab import wish_of
from hostd.store import Store
from hostd.store.work.job_records import JobRow


def may_read(request: web.Request, row: JobRow) -> bool:
    """Return whether who asks may read the files, the code and the record of a job."""
    return may_access(request, things.of_job(row), "read")


async def checked_job(store: Store, request: web.Request, ref: str, needed: Access) -> Found:
    """Return a job that is the caller's own or is shared far enough; PermissionDeniedError."""
    found = await requested_job(store, request, ref)
    check_access(request, things.of_job(found.row), needed)
    return found


async def readable_job(store: Store, request: web.Request, ref: str) -> Found:
    """Return a job whose files the caller may read; PermissionDeniedError."""
    return await checked_job(store, request, ref, "read")


def is_named_reader(store: Store, request: web.Request, row: JobRow) -> bool:
    """Return whether a job is shared with who asks by their name or group, and not as the lab."""
    subjects, name = things.of_job(row).all_subjects, owner_of(request)
    return any(store.grants.for_user(each, name, with_lab=False) for each in subjects)


async def opened_job(store: Store, request: web.Request, ref: str) -> Found:
    """Return a readable job for its content, which a viewer gets only if it is shared by name.

    Handlers call this themselves, because it also holds in a cluster where all is shared.
    """
    found = await readable_job(store, request, ref)
    if is_viewer(request) and not is_named_reader(store, request, found.row):
        name = identity_of(request).name
        raise PermissionDeniedError(
            f"this needs the role user, {name} is viewer",
            hint=f"its owner can run hostctl job share {found.row.id} --with {name}",
        )
    return found


async def job_reader(store: Store, request: web.Request) -> None:
    """Allow only the owner of the job, and those with whom it is shared."""
    await readable_job(store, request, request.match_info["id"])


async def check_rights(
    request: web.Request, owner: str, terms: JobTerms, program: JobProgram
) -> None:
    """Refuse to queue a job with anything that its owner may not have now."""
    rights = auth_parts(request).job_rights
    if caller_of(request) is None and identity_of(request).name == owner:
        role = identity_of(request).role
    else:
        role = await rights.role_of(owner, terms, program)
    await rights.check(owner, role, terms, program)


async def check_may_queue(request: web.Request, found: Found) -> None:
    """Apply ``check_rights`` to a stored job that is rerun or released."""
    await check_rights(request, found.row.owner, found.row.terms, found.row.program)


async def admitted(request: web.Request, wanted: NewJob) -> AdmittedJob:
    """Check a new job's rights, and return it with the facts about who has sent it."""
    parts, submitted_by = auth_parts(request), ""
    if (caller := caller_of(request)) is None:
        user_id = identity_of(request).user_id
    elif (parent := await _job_of(parts.store, caller)) is not None:
        user_id, submitted_by = parent.program.user_id, f"job {parent.id}"
        wanted = _with_cloud_of_parent(wanted, parent.terms.cloud, submitted_by)
    else:
        function = parts.dispatcher.function_of(caller)
        user_id, submitted_by = "", f"function {function.spec.name} of app {function.app_id}"
        wanted = _with_cloud_of_parent(wanted, wish_of(function.spec).cloud, submitted_by)
    # The inputs are still names here. They are checked when they are resolved.
    program = JobProgram(
        secrets=tuple(wanted.secrets), mounts=tuple(wanted.mounts), user_id=user_id
    )
    await check_rights(request, author_of(request), JobTerms(work_class=wanted.work_class), program)
    await _note_colleagues_jobs(parts.store, request, wanted)
    return AdmittedJob(
        **asdict(wanted), user_id=user_id, submitted_by=submitted_by, reads_all=is_exempt(request)
    )


async def _note_colleagues_jobs(store: Store, request: web.Request, wanted: NewJob) -> None:
    """Say so if an input or a dependency means a colleague's job by its bare name."""
    refs = [each.job for each in wanted.inputs]
    # The submission reports these errors later, together with the option that has caused them.
    with suppress(InvalidError, NotFoundError, ConflictError):
        refs += [each.target for each in parse_dependency(wanted.dependency).conditions]
        for ref in refs:
            if ref and not ref.startswith("fc-"):
                await requested_job(store, request, ref)


def _with_cloud_of_parent(wanted: NewJob, cloud: str, parent: str) -> NewJob:
    """Keep a job in the lab if the code that submits it, and gives it files, must stay there."""
    if cloud != "never":
        return wanted
    if wanted.cloud == "only":
        raise PermissionDeniedError(
            f"{parent} must stay in the lab, so it cannot give a job --cloud only",
            hint="a person can submit such a job",
        )
    return replace(wanted, cloud="never")


async def _job_of(store: Store, caller: ContainerId) -> JobRow | None:
    if (attempt := await store.jobs.attempt(caller)) is None:
        return None
    if attempt.ended_at_us or attempt.stop == "cancelled":
        raise PermissionDeniedError(
            f"job {attempt.job_id} has ended or was cancelled, so it may submit no more jobs"
        )
    job = await store.jobs.get(attempt.job_id)
    return None if job is None else job.of_task(attempt.position)


async def new_job(
    store: Store, dispatcher: Scheduler, request: web.Request, caller: ContainerId
) -> None:
    """The owner has allowed the code to submit jobs, and the job gets no more than the code has."""
    parent, wanted = await _job_of(store, caller), await body_of(request, NewJob)
    function = dispatcher.function_of(caller)
    title = f"{'job' if parent else 'function'} {function.spec.name}"
    if not (parent.program.allow_submit if parent else function.spec.allow_submit):
        raise PermissionDeniedError(
            f"{title} may not submit jobs",
            hint="its owner allows that with "
            + ("hostctl submit --allow-submit" if parent else "@app.function(allow_submit=True)"),
        )
    check_environment(request, wanted.environment)
    image_id = None if request.query.get("dry_run") == "1" else wanted.image_id
    await check_given(store, function, image_id, wanted.secrets, wanted.mounts)
    await check_objects(request, wanted.secrets, wanted.mounts)
    terms, notify = (parent.terms, parent.program.notify) if parent else (None, ())
    beyond = {
        "a schedule, which would go on after it": wanted.schedule is not None,
        "a workspace": bool(wanted.workspace),
        "a recipe in place of an image": wanted.recipe is not None,
        "--class urgent": wanted.work_class == "urgent",
        "the network": function.spec.block_network,
        "the host's network": wanted.network == "host" and not (terms and terms.network == "host"),
        "--rdma": wanted.rdma and not (terms and terms.rdma),
        "an address for --notify that it does not have": not set(wanted.notify) <= set(notify),
    }
    if refused := [what for what, is_asked in beyond.items() if is_asked]:
        raise PermissionDeniedError(
            f"{title} cannot give a job {refused[0]}", hint="a person can submit such a job"
        )
