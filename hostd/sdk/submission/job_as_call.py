"""A job for a cluster with hostd 0.1.0: a detached app, and one spawned call of ``job.run``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hostd.errors import VersionMismatchError
from hostd.sdk import job as runner
from hostd.sdk.app import App
from hostd.sdk.image import Image
from hostd.sdk.options import TIMEOUT_S_MAX
from hostd.sdk.projects.building import for_older_cluster
from hostd.sdk.submission.job_options import OPTIONS

if TYPE_CHECKING:
    from hostd.sdk.client import Client
    from hostd.sdk.output import Observer
    from hostd.sdk.submission.job_draft import JobDraft


def refuse_newer_options(job: JobDraft) -> None:
    """Raise VersionMismatchError if the job asks for what a call cannot do."""
    newer = [
        f"--{each.flag}"
        for each in OPTIONS
        if not each.is_in_0_1 and job.values[each.key] != each.read(each.absent())
    ]
    newer += ["--slurm"] if job.options.get("slurm") else []
    if job.values["cloud"] == "only":
        newer.append("--cloud only")
    if job.values["time"] > TIMEOUT_S_MAX:
        newer.append(f"--time {job.options['time']}, which is more than 24h")
    if newer:
        raise VersionMismatchError(
            f"hostd 0.2.0 is needed on all hosts for {', '.join(newer)}",
            hint="the administrator runs hostctl upgrade apply",
        )


def spawn(client: Client, job: JobDraft, attached: dict[str, Any], observer: Observer) -> str:
    """Queue the job; the id of its call."""
    values = job.values
    app = App(job.name)
    function = app.function(
        image=Image(for_older_cluster(job.image).steps, (*job.image.attached, job.files)),
        name="job",
        cpu=values["cpu"],
        memory=values["memory"],
        gpu=values["gpus"],
        hosts=values["host"],
        labels=values["label"],
        timeout=values["time"],
        retries=values["retries"],
        env=values["env"],
        include_source=False,
        single_use_containers=True,
        secrets=attached["secrets"],
        volumes=attached["mounts"],
    )(runner.run)
    environment = job.options["environment"]
    with app.run(client=client, observer=observer, detach=True, environment_name=environment):
        return function.spawn(job.command, job.directory).object_id
