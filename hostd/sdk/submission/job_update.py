"""Changes a job after its submission, for ``hostctl job update``, ``job rerun`` and ``Job``."""

from __future__ import annotations

import os
import time
from typing import TYPE_CHECKING, Any, TypedDict

from hostd.errors import ConflictError, InvalidError, TimeoutError
from hostd.sdk.api import API, routes
from hostd.sdk.api.jobs import details
from hostd.sdk.api.replies import JobDetails
from hostd.sdk.projects.options import in_subdirectory, split_subdirectory
from hostd.sdk.submission.job_options import OPTIONS, time_limit_s
from hostd.sdk.waiting import pause

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from os import PathLike

    from hostd.sdk.client import Client
    from hostd.sdk.image import Image
    from hostd.sdk.output import Observer
    from hostd.sdk.submission.job_directory import JobFiles
    from hostd.sdk.submission.job_script import Script, Warn
    from hostd.sdk.waiting import Steps


class JobChange(TypedDict, total=False):
    """The keywords of ``Job.update`` and ``Job.rerun``; most are those of ``Job.submit``."""

    time: float | str
    begin: str
    retries: int
    resumable: bool
    resume_args: Sequence[str] | str
    grace: float | str
    cpu: float
    memory: int | str
    gpu: int | str
    gpu_memory: int | str
    nodes: int
    hosts: Sequence[str]
    labels: Mapping[str, str]
    cloud: str
    env: Mapping[str, str]
    image: str
    apt: Sequence[str]
    pip: Sequence[str]
    requirements: Sequence[PathLike[str] | str]
    command: Sequence[str] | str
    code: bool
    """Bring the files of the current directory, in the place of the job's code and packages."""
    gitignore: bool
    as_code: Sequence[str]
    """New paths in the workspace of ``hostctl job open`` that all tasks shall get."""


CHANGEABLE = tuple(each for each in OPTIONS if each.keyword in JobChange.__annotations__)
HELP = {
    "time": "The new total time limit, such as 5d or 1-12:00:00, or an extension such as +12h.",
    "image": "Name or id of an image, or a Dockerfile.",
    "resume_args": 'Add these arguments when the job restarts; "" makes it not resumable.',
    "pip": "Add this package to the job's image; repeatable.",
    "gitignore": "With --code: leave out the files that git ignores.",
}
"""Where an option means more than at a submission."""


WAIT_S = 900.0
"""A workspace may have to be stopped and saved first, or many new files be indexed."""


def typed_options(keywords: Mapping[str, Any]) -> dict[str, Any]:
    """Return the keywords of ``JobChange`` as they would be typed, by ``Option.key``."""
    if unknown := sorted(keywords.keys() - JobChange.__annotations__.keys()):
        raise InvalidError(
            f"{unknown[0]} is not an option that can change after the submission",
            hint=f"these can: {', '.join(JobChange.__annotations__)}",
        )
    options = {each.keyword: each for each in CHANGEABLE}
    return {
        options[name].key if name in options else name: (
            options[name].from_keyword(value) if name in options else value
        )
        for name, value in keywords.items()
        if value is not None and (value is not False or name == "resumable")
    }


def wait_while_stopping(client: Client, ref: str, warn: Warn) -> Steps[None]:
    """Wait for a job that was told to end and still saves its files, for at most ``WAIT_S``."""
    until_s, is_first = time.monotonic() + WAIT_S, True
    while (files := API(client).call(routes.list_job_files(ref, state_only=1)))["is_stopping"]:
        if files["lacks_last_files"] and files["state"] == "failed":
            # The job's own wait for its files is over, so they are unlikely to come soon.
            hint = "try again when they are saved; hostctl disk shows what fills a host"
            raise ConflictError(files["unsaved"], hint=hint)
        if is_first:
            warn(f"job {ref} is still ending, so this waits until it has saved its files")
        if time.monotonic() > until_s:
            raise TimeoutError(
                f"job {ref} is still ending after {WAIT_S / 60:g} minutes",
                hint=f"hostctl attach {ref} waits for its end; then try again",
            )
        is_first = False
        yield from pause(1)


def update(
    client: Client,
    ref: str,
    typed: Mapping[str, Any],
    observer: Observer,
    warn: Warn,
    *,
    rerun: bool,
) -> Steps[JobDetails]:
    """Change a job, and return its JobDetails.

    Args:
        typed: the options that were given, by ``Option.key``.
    """
    if rerun and not typed:
        if details(client, ref)["state"] == "running":  # An ended job needs no readable files.
            yield from wait_while_stopping(client, ref, warn)
        return (yield from API(client).steps(routes.rerun_job(ref), retry=True, wait_s=WAIT_S))
    if "gitignore" in typed and "code" not in typed:
        raise InvalidError("--gitignore chooses among the files of --code", hint="add --code")
    body = {**_request(typed), "rerun": rerun}
    if "command" in typed:
        from hostd.sdk.platform.arguments import warn_of_windows_paths

        warn_of_windows_paths(body["command"], warn)
    if typed.keys() & {"code", "command", "image", "pip", "requirements", "apt"}:
        job = details(client, ref)
        ref = job["id"]
        if "_" in ref:  # An ended task shows what it ran, and the array may have changed since.
            job = details(client, ref.partition("_")[0])
        if "command" in typed and not split_subdirectory(body["command"])[0]:
            body["command"] = in_subdirectory(
                split_subdirectory(job["command"])[0], body["command"]
            )
        if typed.keys() & {"code", "image", "pip", "requirements", "apt"}:
            body |= yield from _code_and_image(client, job, typed, observer, warn, {**job, **body})
    if rerun:
        yield from wait_while_stopping(client, ref, warn)
    # It is sent once: a repeated request would add the time of --time +1h again.
    return (yield from API(client, WAIT_S).steps(routes.update_job(ref, body=body)))


def _code_and_image(
    client: Client,
    job: JobDetails,
    typed: Mapping[str, Any],
    observer: Observer,
    warn: Warn,
    changed: Mapping[str, Any],
) -> Steps[dict[str, Any]]:
    """Build the image and upload the code, and return the fields that name them."""
    from hostd.sdk.projects.building import build
    from hostd.sdk.projects.environment import Environment
    from hostd.sdk.submission.job_packages import image_for, with_addition
    from hostd.sdk.work_needs import WorkNeeds

    def built(image: Image) -> Steps[str]:
        work = WorkNeeds("job", {k: changed.get(k) for k in ("gpu", "hosts", "labels", "cloud")})
        return build(client, image, observer, warn, job["environment"], work=work)

    def added(options: Mapping[str, Any], base: str) -> Steps[str]:
        return built(Environment({**options, "image": base}, None, warn).image(base, None))

    origin = API(client).call(routes.show_provenance(job["id"]))
    files, script = _code(job, typed, origin["mount_paths"], warn)
    records: list[Mapping[str, Any]] = [*origin["image_options"]]
    if not records or records[0].get("is_on_own_image"):
        first = {**(records[0] if records else {"script": ""}), "is_on_own_image": False}
        records[:1] = [{**first, "image": job["image_id"]}]
    fields: dict[str, Any] = {}
    if files and job["image_id"] and not (job["workspace"] or "image" in typed):
        start, has_gpus = split_subdirectory(job["command"])[0], bool(changed["gpu"])
        image = image_for(records[0], files, script, warn, start=start, has_gpus=has_gpus)
        if image is not None or any(each.get("requirements") for each in records[1:]):
            base = records[0].get("image") or job["image_id"]
            fields["image_id"] = base if image is None else (yield from built(image))
            for each in records[1:]:
                fields["image_id"] = yield from added(each, fields["image_id"])
    if typed.keys() & {"image", "pip", "requirements", "apt"}:
        base = typed.get("image") or fields.get("image_id") or job["image_id"]
        fields["image_id"] = yield from added(typed, base)
        records = with_addition(records, typed)
    if fields:
        fields["image_options"] = records
    if "code" in typed and job["workspace"]:
        fields["takes_workspace"] = True
    return fields | (_uploaded(client, files, observer, warn) if files else {})


def _code(
    job: JobDetails, typed: Mapping[str, Any], mount_paths: Sequence[str], warn: Warn
) -> tuple[JobFiles | None, Script | None]:
    """Return the files that ``--code`` sends, and the script of the job's command."""
    from hostd.sdk.submission.job_directory import DIRECTORY, SCRIPT_DIRECTORY, JobFiles
    from hostd.sdk.submission.job_script import find_script, script_position
    from hostd.shared.command_lines import SUFFIXES

    if "code" not in typed:
        return None, None
    if job["directory"] != DIRECTORY and job["workspace"]:
        return None, None  # Its code lies in the workspace.
    if job["directory"] != DIRECTORY:
        raise InvalidError(
            f"job {job['id']} came without the files of a directory, so --code has none to replace",
            hint="hostctl job open lets you change its files",
        )
    start, command = split_subdirectory(job["command"])
    is_below = bool(start) and os.getcwd().replace(os.sep, "/").endswith(f"/{start}")
    root = os.path.relpath(".", start) if is_below else "."
    if "command" in typed or not is_below:
        command = _command(typed["command"])[0] if "command" in typed else job["command"]
    position = script_position(command)
    path = "" if position is None else command[position]
    script = None if os.path.isabs(path) else find_script(command)
    is_needed = path.endswith(SUFFIXES) and not path.startswith("/") and (position or "/" in path)
    if script is None and is_needed:  # Before a wrong directory is read.
        raise InvalidError(
            f"the job runs {path}, which is not a file in {os.getcwd()}",
            hint="--code takes the current directory, so go to the one from which it was submitted",
        )
    if path.startswith(SCRIPT_DIRECTORY):
        warn(f"the job keeps its script {os.path.basename(path)}, which is not of its directory")
    files = JobFiles(mount_paths, warn, root)
    files.add_directory(gitignore="gitignore" in typed)
    if script is not None:
        files.add_script(script, is_program=position == 0)
    return files, script


def _uploaded(client: Client, files: JobFiles, observer: Observer, warn: Warn) -> dict[str, Any]:
    """Upload a job's new code, and return the fields that name it."""
    from hostd.sdk.submission.job_git import git_state
    from hostd.sdk.submission.job_private import ignored_by_git
    from hostd.sdk.upload import Contents

    contents, root, size_bytes = Contents(), files.root, sum(files.sizes.values())
    with contents.uploading(client, observer, size_bytes) as upload, contents.remembering(root):
        source = contents.describe(files.entries(), upload)
    fields: dict[str, Any] = {"source": source, "times_ns": files.times_ns}
    fields["git"] = git_state(files, warn)
    if ignored := ignored_by_git(files, warn):
        fields["ignored_by_git"] = ignored
    return fields


def _request(typed: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of a JobUpdate record."""
    from hostd.sdk.options import gpu_wishes, shared_gpus

    values = {each.key: each.read(typed[each.key]) for each in CHANGEABLE if each.key in typed}
    body = {each.field: values[each.key] for each in CHANGEABLE if each.field and each.key in typed}
    if (limit := typed.get("time", "").strip()).startswith("+"):
        body.update(time_s=None, more_time_s=time_limit_s(limit[1:]))
    if "gpus" in typed or "gpu_memory" in typed:
        if values.get("gpu_memory") and "gpus" in typed and not values["gpus"]:
            raise InvalidError("--gpu-memory cannot be given with --gpus 0")
        wishes = gpu_wishes("--gpus", values.get("gpus") or [])
        body["gpu"] = shared_gpus(wishes, values.get("gpu_memory")) or []
    if "as_code" in typed:
        body["as_code"] = typed["as_code"]
    if "command" in typed:
        body["command"], variables = _command(typed["command"])
        if variables:
            body["env"] = {**(body.get("env") or {}), **variables}
    return body


def _command(command: Sequence[str] | str) -> tuple[list[str], dict[str, str]]:
    """Return the words and the variables of a new command. A text is read as ``submit`` does."""
    from hostd.sdk.platform.arguments import split_command
    from hostd.shared.command_lines import read_line, split_line

    if not command:
        raise InvalidError("--command is empty")
    if not isinstance(command, str):
        return list(command), {}
    words = split_line(command, split_command)
    # This is how ``job show`` prints a command in a subdirectory, with all its words quoted.
    return (words, {}) if split_subdirectory(words)[0] else read_line(command, split_command)
