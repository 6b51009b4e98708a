"""Describes each kind of thing for the rule of access in ``store/access/rule.py``."""

from __future__ import annotations

from hostd.functions import Scheduler
from hostd.ids import AppId
from hostd.model import AppInfo, CallInfo
from hostd.model.builds import BuildInfo
from hostd.model.jobs import JobInfo
from hostd.model.problems import AppProblem
from hostd.model.work import WorkInfo
from hostd.store import ObjectRow, SandboxRow, Store
from hostd.store.access.rule import Thing
from hostd.store.apps import AppRow
from hostd.store.calls import CallRow
from hostd.store.memory_snapshots import MemorySnapshot
from hostd.store.work.job_records import JobRow


def holder(store: Store, name: str, at_us: int) -> str:
    """Return the owner of a record in a host's history, which may outlast its user."""
    is_earlier = 0 < at_us < store.grants.names_since_us.get(name, 0)
    return f"an earlier user named {name}" if is_earlier else name


def of_object(row: ObjectRow) -> Thing:
    """Describe a volume, dict, queue or secret."""
    return Thing(row.kind, row.id, row.name, row.owner_name, row.environment)


def of_job(row: JobRow) -> Thing:
    """Describe a job. The runs of a schedule are shared with its template."""
    return Thing(
        "job",
        row.id,
        row.name,
        row.owner,
        started_at_us=row.submitted_at_us,
        subjects=tuple(filter(None, (row.id, row.program.template_id))),
    )


def of_job_info(job: JobInfo) -> Thing:
    """Describe a job or one of its tasks by its record."""
    job_id = job.id.partition("_")[0]
    subjects = tuple(filter(None, (job_id, job.template_id)))
    return Thing(
        "job", job_id, job.name, job.owner, started_at_us=job.submitted_at_us, subjects=subjects
    )


def of_work(store: Store, work: WorkInfo) -> Thing:
    """Describe any work by its row in a list, which lacks a job's schedule or a call's app."""
    kind = "app" if work.kind == "model" else work.kind
    owner = work.owner if kind == "job" else holder(store, work.owner, work.created_at_us)
    started_at_us = None if kind == "sandbox" else work.created_at_us or None
    return Thing(kind, work.id.partition("_")[0], work.name, owner, started_at_us=started_at_us)


def of_build(store: Store, build: BuildInfo) -> Thing:
    """Describe a build. Its image is shared, and not the build itself."""
    owner = holder(store, build.owner, build.created_at_us)
    return Thing("build", build.id, "", owner, started_at_us=build.created_at_us)


def of_app(store: Store, app: AppInfo | AppRow) -> Thing:
    """Describe an app of any kind."""
    owner = holder(store, app.owner, app.created_at_us)
    return Thing("app", app.id, app.name, owner, started_at_us=app.created_at_us)


def of_call(store: Store, dispatcher: Scheduler, call: CallInfo | CallRow) -> Thing:
    """Describe a call, which belongs to whoever made it and to the owner of its app.

    The readers of an app read the calls of its owner, such as the scheduled ones, but not each
    other's. Those who may change the app may read and cancel all of its calls.
    """
    author = dispatcher.owner_of_app(AppId(call.app_id))
    return Thing(
        "call",
        call.id,
        call.function,
        holder(store, call.owner, call.created_at_us),
        started_at_us=call.created_at_us,
        subjects=(call.id, call.app_id) if author == call.owner else (),
        co_owners=(holder(store, author, call.created_at_us),) if author else (),
        managed_by=call.app_id,
    )


def of_sandbox(row: SandboxRow) -> Thing:
    """Describe a sandbox. Its output has never been open to the lab, so its age does not count."""
    return Thing("sandbox", row.id, "", row.owner)


def of_snapshot(snapshot: MemorySnapshot) -> Thing:
    """Describe a snapshot of a sandbox's memory. A snapshot of its files is an image."""
    return Thing("snapshot", snapshot.id, "", snapshot.owner)


def of_problem(problem: AppProblem) -> Thing:
    """Describe the app, or the template of a job, that keeps failing."""
    subjects = (problem.app_id, problem.id)
    return Thing("app", problem.app_id, problem.function, problem.owner, subjects=subjects)
