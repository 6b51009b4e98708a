"""Submits a job: the cluster checks it, its files go up, it is queued, and its image is built."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, NamedTuple

from hostd.errors import Error, NotFoundError
from hostd.ids import new_id
from hostd.sdk.api import API, routes
from hostd.sdk.api.replies import JobDetails
from hostd.sdk.attached import resolved
from hostd.sdk.client import REQUEST_TIMEOUT_S
from hostd.sdk.context import environment_of
from hostd.sdk.options import gpu_wishes, shared_gpus
from hostd.sdk.submission.job_options import OPTIONS

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hostd.sdk.api.request import Call
    from hostd.sdk.client import Client
    from hostd.sdk.output import Observer
    from hostd.sdk.submission.job_draft import JobDraft
    from hostd.sdk.submission.job_options import Mount
    from hostd.sdk.waiting import Steps

FILES_PER_S = 1_000
"""The least that a host indexes; a submission with many files may take that much longer."""

WORKSPACE_COMMIT_S = 3_600.0
"""A workspace commits its volumes before it submits a job, and may have written much."""


class Submitted(NamedTuple):
    """The id of a new job, and what its owner should know about it."""

    id: str
    notes: list[str]


def check(client: Client, job: JobDraft, *, timeout_s: float = REQUEST_TIMEOUT_S) -> list[str]:
    """Raise what the cluster would refuse the job with; otherwise its notes."""
    request = _request(job, resolved(_attached(client, job), client, job.options["environment"]))
    return _post(client, job, routes.submit_job(body=request, dry_run=True), timeout_s)["notes"]


def submit(
    client: Client,
    job: JobDraft,
    observer: Observer,
    *,
    timeout_s: float = REQUEST_TIMEOUT_S,
    tell: Callable[[str], None] = lambda _: None,
) -> Steps[Submitted]:
    """Queue a job, and return when it has its image. An interruption before that cancels it.

    Args:
        tell: takes a note that must not wait for the end of the build.

    Raises:
        Error: the cluster refuses it, or its image cannot be built.
    """
    from hostd.sdk.projects.building import build, look_up
    from hostd.sdk.submission.job_git import git_state
    from hostd.sdk.submission.job_private import ignored_by_git
    from hostd.sdk.submission.job_source import JobSource
    from hostd.sdk.work_needs import WorkNeeds

    environment = job.options["environment"]
    request = _request(job, resolved(_attached(client, job), client, environment))
    checked = _post(client, job, routes.submit_job(body=request, dry_run=True), timeout_s)
    notes: list[str] = []
    request["git"] = git_state(job.files, notes.append, is_in_place=job.is_in_place)
    attached = (entry for each in job.image.attached for entry in each.entries())
    if ignored := ignored_by_git(job.files, notes.append, attached):
        request["ignored_by_git"] = ignored
    unbuilt = None
    if not job.options["workspace"]:
        find = look_up if checked["takes_recipe"] else build
        work = WorkNeeds("job", request)
        found = yield from find(client, job.image, observer, job.warn, environment, work=work)
        if isinstance(found, str):
            request["image_id"] = found
        else:
            unbuilt, request["recipe"] = found, found.recipe
    request["id"] = new_id("fc")

    def post(files: dict[str, Any]) -> JobDetails:
        more_s = (len(files["source"]) + len(job.files.remotes())) / FILES_PER_S
        call = routes.submit_job(body={**request, **files}, check_program=job.checks_program)
        return _post(client, job, call, timeout_s + more_s)

    source = JobSource(client, observer, job, request["image_id"] or "workspace")
    if unbuilt is not None:
        from hostd.sdk.submission.job_build import BuildFollower, cancelled_if_interrupted

        with cancelled_if_interrupted(client, request["id"]):
            answer = source.send(post, uses_receipt=False)
            tell(_queued_note(answer, needs_agent=unbuilt.agents is not None))
            follower = BuildFollower(client, observer, job.warn, unbuilt.agents)
            notes += yield from follower.follow(answer["id"])
    else:
        answer = source.send(post, uses_receipt=True)
    return Submitted(answer["id"], [*answer["notes"], *notes])


def _queued_note(job: JobDetails, *, needs_agent: bool) -> str:
    queued = f"job {job['id']} ({job['name']}) is queued while its image is built"
    if needs_agent:
        return f"{queued}; the build needs your SSH agent, so keep this command running"
    return f"{queued}; Ctrl-C cancels it, and closing the terminal does not"


def _post(client: Client, job: JobDraft, call: Call[JobDetails], timeout_s: float) -> JobDetails:
    if "HOSTD_WORKSPACE" in os.environ or job.options["workspace"]:
        timeout_s += WORKSPACE_COMMIT_S
    try:
        return API(client, timeout_s).call(call, retry=True)
    except Error as error:
        raise _with_place(error, job) from None


def _request(job: JobDraft, attached: dict[str, object]) -> dict[str, Any]:
    """Return a NewJob record, but for its image and its files.

    An option that was not given is left out, so that the daemon's default applies.
    """
    options, values = job.options, job.values
    given = {
        **{
            each.field: values[each.key]
            for each in OPTIONS
            if each.field and each.is_given(options[each.key])
        },
        "name": job.name,
        "has_default_name": not values["name"] or None,
        "environment": environment_of(options["environment"]),
        "image_id": "",
        "command": job.command,
        "directory": job.directory,
        "gpu": shared_gpus(gpu_wishes("--gpus", values["gpus"] or []), values["gpu_memory"])
        or None,
        "time_text": options["time"] and options["time"].strip()[:64],
        "slurm": options.get("slurm"),
        "image_options": job.image_options or None,
    }
    if job.variables:
        given["env"] = {**job.variables, **values["env"]}
    return {**attached, **{key: value for key, value in given.items() if value is not None}}


def _with_place(error: Error, job: JobDraft) -> Error:
    """Prefix a refusal with the line of the script that has the refused option, if one has."""
    refused = error.fields.get("option")
    place = next((job.places.get(each.key) for each in OPTIONS if each.flag == refused), None)
    if place is None:
        return error
    return type(error)(f"{place}: {error.text}", hint=error.hint, **error.fields)


def _attached(client: Client, job: JobDraft) -> dict[str, Any]:
    options, values = job.options, job.values
    found = named_objects(
        client, options["environment"], values["secret"], values["volume"], values["host_dir"]
    )
    return {
        "secrets": [*found["secrets"], *options.get("secrets", ())],
        "mounts": {**found["mounts"], **options.get("mounts", {})},
    }


def named_objects(
    client: Client,
    environment: str | None,
    secrets: Sequence[str],
    volumes: Sequence[Mount],
    directories: Sequence[Mount],
) -> dict[str, Any]:
    """The ``secrets`` and ``mounts`` that options name, as the SDK's objects.

    Raises:
        NotFoundError: one does not exist.
    """
    if not (secrets or volumes or directories):
        return {"secrets": [], "mounts": {}}
    from hostd.sdk.secrets import Secret
    from hostd.sdk.volumes import HostDirectory, Volume

    def found(kind: Any, option: str, name: str, create: str) -> Any:
        named = kind.from_name(name, client=client)
        try:
            named.id_in(environment_of(environment))
        except NotFoundError as error:
            raise NotFoundError(f"{option} {name}: {error.text}", hint=create) from None
        return named

    mounts: dict[str, object] = {
        path: HostDirectory(source, read_only=is_read_only)
        for source, path, is_read_only in directories
    }
    for name, path, is_read_only in volumes:
        volume = found(Volume, "--volume", name, f"hostctl volume create {name}")
        mounts[path] = volume.with_mount_options(read_only=is_read_only)
    keys = [
        found(Secret, "--secret", name, f"hostctl secret create {name} KEY=VALUE")
        for name in secrets
    ]
    return {"secrets": keys, "mounts": mounts}
