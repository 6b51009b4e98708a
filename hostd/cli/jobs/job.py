"""hostctl job: the commands that list, show and change jobs. Others have files of their own."""

from __future__ import annotations

import math
import shlex
import sys
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, TypeVar

import click

from hostd.cli.amounts import Duration, Size
from hostd.cli.colleagues import confirm_change, confirmed_job, own_name
from hostd.cli.failures import report
from hostd.cli.group import CommandGroup
from hostd.cli.jobs import compare, job_open, job_provenance, job_view, share
from hostd.cli.jobs.job_get import get
from hostd.cli.jobs.purge_preview import confirm_selection, counted_jobs, print_preview
from hostd.cli.jobs.scores import score_columns, scores_of, with_scores
from hostd.cli.output import print_list, print_record
from hostd.cli.settings import Settings, is_terminal
from hostd.cli.units import plain
from hostd.errors import ConflictError, ConnectionError, Error, NotFoundError, VersionMismatchError
from hostd.sdk.api import routes
from hostd.sdk.api.replies import JobDetails, JobProvenance, PurgePreview
from hostd.sdk.api.request import Call
from hostd.sdk.submission import job_update
from hostd.sdk.submission.job_options import PRIORITY_MAX
from hostd.sdk.waiting import finish
from hostd.shared.names import is_colleagues, meanings, owner_note
from hostd.shared.units import DAY, MIB, spell_limit

Changed = TypeVar("Changed", JobDetails, JobProvenance)

LIMIT_DEFAULT, LIMIT_MAX = 100, 1_000
STATES = ("queued", "held", "running", "succeeded", "failed", "cancelled")
NAMED_MAX = 20
"""Jobs that the refusal of a name lists."""
_PURGED = {
    "all": "{} with all files and logs",
    "files": "the files of {}",
    "earlier_attempts": "the earlier attempts' files of {}",
}
_JOBS = click.argument("jobs", nargs=-1, required=True, metavar="JOB...")


@click.group(cls=CommandGroup)
def command() -> None:
    """Look at the queue of batch jobs; cancel them, fetch their files.

    JOB is an id, its beginning, or a name. JOB_INDEX is one task of an array. A name means your
    own job first, and OWNER/NAME means a colleague's.
    """


@command.command("list")
@click.option("--mine", is_flag=True, help="Only your own.")
@click.option("--user", metavar="NAME", help="Only those of this user.")
@click.option("--name", help="Only those with this name.")
@click.option("--state", type=click.Choice(STATES), help="List only jobs in this state.")
@click.option("-a", "--all", "is_all", is_flag=True, help="Also those that have ended.")
@click.option(
    "--limit",
    type=click.IntRange(1, LIMIT_MAX),
    default=LIMIT_DEFAULT,
    metavar="N",
    help=f"The maximum number to list (default: {LIMIT_DEFAULT}).",
)
@click.pass_obj
def list_jobs(
    settings: Settings, /, user: str | None, is_all: bool, mine: bool, **more: Any
) -> None:
    """List running jobs, then waiting ones in their order."""
    _refuse_two_owners(mine, user)
    has_ended = is_all or more["state"] in STATES[3:]
    found = settings.api.call(routes.show_queue(mine=mine, owner=user, all=has_ended, **more))
    scores = scores_of(settings, [job["id"] for job in found["items"] if job["ended_at_us"]])
    if settings.output == "table":
        job_view.print_queue(found["items"], score_columns(scores))
    else:
        print_list(settings, with_scores(found, scores), ())
    if found["total"] > len(found["items"]):
        sys.stdout.flush()
        print(
            f"the list is cut: {len(found['items']):,} of {found['total']:,} jobs;"
            " --limit shows more, --mine, --user, --name and --state fewer",
            file=sys.stderr,
        )


@command.command("show")
@click.argument("job")
@click.pass_obj
def show_job(settings: Settings, job: str) -> None:
    """Show a job with its options and attempts."""
    record = settings.api.call(routes.show_job(job))
    provenance = job_provenance.provenance_of(settings, record["id"])
    lines = [*job_view.facts(record), *job_provenance.provenance_lines(provenance)]
    print_record(settings, {**record, "provenance": provenance}, lines)


@command.command("cancel")
@click.argument("jobs", nargs=-1, metavar="[JOB]...")
@click.option(
    "--mine",
    is_flag=True,
    help="Cancel all your unfinished jobs, or with --name only those of that name.",
)
@click.option("--user", metavar="NAME", help="Like --mine, for the jobs of this user.")
@click.option("--name", help="The job with this name.")
@click.option(
    "--all",
    "is_all",
    is_flag=True,
    help="With --name: cancel all jobs of that name, if there are several.",
)
@click.pass_obj
def cancel(
    settings: Settings,
    jobs: tuple[str, ...],
    mine: bool,
    user: str | None,
    name: str | None,
    is_all: bool,
) -> int:
    """Cancel jobs. A running job gets SIGTERM and its grace period, and keeps its files."""
    _refuse_two_owners(mine, user)
    if bool(jobs) == bool(mine or user or name) or "" in (user, name):
        raise click.UsageError("name jobs, or choose them by --mine, --user or --name")
    if name and not (mine or user or is_all):
        jobs = (_only_one(settings, name),)
    if jobs:
        return _change(settings, jobs, routes.cancel_job, _after_cancel)
    selection = {"mine": mine, "owner": user, "name": name}
    done = settings.api.call(routes.cancel_jobs(body=selection), retry=True)
    ids, stopping = done["ids"], set(done["stopping"])
    if not ids and name:
        raise _none_named(name)
    if settings.output != "table":
        print_list(settings, {"items": [{"id": each} for each in ids]}, ())
    else:
        lines = (f"{'stopping ' if each in stopping else 'cancelled'}  {each}" for each in ids)
        print("\n".join(lines) or "no job is left to cancel")
    return 0


def _refuse_two_owners(mine: bool, user: str | None) -> None:
    if mine and user:
        raise click.UsageError("give --mine or --user, not both")


def _none_named(name: str) -> NotFoundError:
    return NotFoundError(
        f"no such unfinished job has the name {plain(name)}", hint="hostctl job list shows them"
    )


def _only_one(settings: Settings, name: str) -> str:
    """Return the id of the one unfinished job that ``--name`` means."""
    who = own_name(settings)
    for bare, owner in meanings(name, who):
        # A job that has just ended counts, so that its name does not pass to a colleague's.
        known = routes.show_queue(name=bare, owner=owner, all=True, limit=1)
        if settings.api.call(known)["items"]:
            break
    found = settings.api.call(routes.show_queue(name=bare, owner=owner, limit=NAMED_MAX))
    if not found["items"]:
        raise _none_named(name)
    if found["total"] > 1:
        rows = "".join(
            "\n  " + plain(f"{job['id']}  {job['owner']}  {job['state']}  ")
            + plain(shlex.join(job["command"]))[:80]
            for job in found["items"]
        )  # fmt: skip
        raise ConflictError(
            f"{found['total']:,} jobs have the name {name}:{rows}",
            hint="name one by its id; with --mine all of yours are cancelled, with --all all",
        )
    job = found["items"][0]
    if is_colleagues(name, who, name=job["name"], owner=job["owner"]):
        print(plain(f"warning: {owner_note('job', name, job['owner'])}"), file=sys.stderr)
        confirm_change(settings, "job", name, name=name, owner=job["owner"])
    return job["id"]


def _change(
    settings: Settings,
    jobs: Sequence[str],
    route: Callable[[str], Call[JobDetails]],
    word: Callable[[JobDetails], str],
) -> int:
    """Call a route for each job, and return the exit status."""

    def change(job: str) -> JobDetails:
        return settings.api.call(route(job), retry=True)

    def notes(job: JobDetails) -> list[str]:
        grace = (
            f"it still has up to {spell_limit(job['grace_s'])} to end, and then saves"
            f" its files; hostctl job get {job['id']} --wait waits for them"
        )
        return [*job["notes"], grace] if word(job) == "stopping" else job["notes"]

    return _for_each(settings, jobs, change, word, notes)


def _after_cancel(job: JobDetails) -> str:
    """Return the word for a job that was told to end: it may still be saving its files."""
    if job["state"] in ("succeeded", "failed"):
        return f"had {job['state']}"
    return "stopping" if job["state"] == "running" else "cancelled"


def _for_each(
    settings: Settings,
    jobs: Sequence[str],
    change: Callable[[str], Changed],
    word: Callable[[Changed], str],
    notes_of: Callable[[Changed], list[str]],
) -> int:
    """Change each job, also after one was refused; the exit status."""
    status = 0
    for job in jobs:
        try:
            record = change(confirmed_job(settings, job))
        except (ConnectionError, VersionMismatchError):
            raise
        except Error as error:
            status = report(error, settings)
            continue
        notes = notes_of(record)
        print_record(settings, {**record, "notes": notes}, [(word(record), record["id"])])
        job_provenance.tell(settings, notes)
    return status


@command.command("hold")
@_JOBS
@click.pass_obj
def hold(settings: Settings, jobs: tuple[str, ...]) -> int:
    """Keep waiting jobs from starting."""
    return _change(settings, jobs, routes.hold_job, lambda _: "held")


@command.command("release")
@_JOBS
@click.pass_obj
def release(settings: Settings, jobs: tuple[str, ...]) -> int:
    """Let held jobs start."""
    return _change(settings, jobs, routes.release_job, lambda _: "released")


def _changes(function: Any) -> Any:
    """Give a command the flags of the options that can change after the submission."""
    function = click.option("--command", metavar="TEXT", help="Run this shell line instead.")(
        function
    )
    code = "Upload the files of the current directory again, and install what they now require."
    function = click.option("--code", is_flag=True, help=code)(function)
    for each in reversed(job_update.CHANGEABLE):
        function = click.option(
            f"--{each.flag}",
            *(["--gpu"] if each.flag == "gpus" else []),
            each.key,
            type=each.kind if each.kind in (int, float) else None,
            is_flag=each.kind is bool or None,
            multiple=each.kind is list,
            metavar=each.metavar,
            help=job_update.HELP.get(each.key, each.help),
        )(function)
    return function


def _update(settings: Settings, jobs: Sequence[str], flags: dict[str, Any], *, rerun: bool) -> int:
    from hostd.cli.progress import progress

    typed = {key: v for key, v in flags.items() if not (v is None or v is False or v == ())}
    if not (typed or rerun):
        raise click.UsageError("name what shall change, such as --time 5d")

    def warn(text: str) -> None:
        if not settings.quiet:
            print(f"warning: {text}", file=sys.stderr)

    def change(job: str) -> JobDetails:
        shown = progress(settings)
        with shown.shown():
            return finish(
                job_update.update(settings.client(), job, typed, shown, warn, rerun=rerun)
            )

    done = "queued" if rerun else "updated"
    return _for_each(settings, jobs, change, lambda _: done, lambda job: job["notes"])


@command.command("update")
@_JOBS
@_changes
@click.pass_obj
def update(settings: Settings, /, jobs: tuple[str, ...], **flags: Any) -> int:
    """Change the time limit of a running job, or the options of a waiting one.

    With a task, such as sweep_3, only that task changes.
    """
    return _update(settings, jobs, flags, rerun=False)


@command.command("rerun")
@_JOBS
@_changes
@click.option(
    "--as-code",
    multiple=True,
    metavar="PATH",
    help="After job open: give all tasks this new file or directory; repeatable.",
)
@click.pass_obj
def rerun(settings: Settings, /, jobs: tuple[str, ...], **flags: Any) -> int:
    """Queue ended jobs or tasks again, with the files that they wrote.

    In an array or a sweep, the tasks that failed or were cancelled run again. If all its tasks have
    succeeded, all of them run again.

    Options that you give replace those of the job. With a task, such as sweep_3, they change only
    that task, also while the others run. New code and packages are always for all tasks.

    The job keeps its id, its log and its checkpoints. It also gets what you have changed in
    hostctl job open.
    """
    return _update(settings, jobs, flags, rerun=True)


@command.command("priority", context_settings={"ignore_unknown_options": True})
@_JOBS
@click.argument("priority", type=click.IntRange(-PRIORITY_MAX, PRIORITY_MAX))
@click.pass_obj
def set_priority(settings: Settings, jobs: tuple[str, ...], priority: int) -> int:
    """Set the priority of jobs among their owner's queued jobs. A higher number starts first."""
    route = partial(routes.set_job_priority, body={"priority": priority})
    return _change(settings, jobs, route, lambda _: f"priority {priority}")


@command.command("purge")
@click.argument("jobs", nargs=-1, metavar="[JOB]...")
@click.option(
    "--older-than",
    type=Duration(DAY, most=36_500, is_positive=True),
    help="Select the jobs that have ended at least so long ago: days, or 12h, 6w, 1y.",
)
@click.option(
    "--larger-than",
    type=Size(MIB),
    help="Select the jobs that have at least this size, such as 10GiB.",
)
@click.option(
    "--state",
    "states",
    type=click.Choice(STATES[3:]),
    multiple=True,
    help="Select the jobs that have ended in this state; repeatable.",
)
@click.option("--user", metavar="NAME", help="Select among this user's jobs, not your own.")
@click.option("--dry-run", is_flag=True, help="Only list the jobs, and what purging would free.")
@click.option(
    "--earlier-attempts",
    is_flag=True,
    help="Delete only the files of earlier attempts, also of a job that still runs.",
)
@click.option("--files", is_flag=True, help="Delete only the files; numbers and logs stay.")
@click.pass_obj
def purge(
    settings: Settings,
    /,
    jobs: Sequence[str],
    earlier_attempts: bool,
    files: bool = False,
    dry_run: bool = False,
    **conditions: Any,
) -> int:
    """Delete jobs that have ended, with their files and logs. That cannot be undone.

    Name the jobs, or select among your own by age, size and state. A selection leaves out kept
    jobs. It shows what it would free and asks first; in a script, give --yes.

    Of a task, such as sweep_3, only the files are deleted, also while the other tasks run. Its
    numbers and its log stay.
    """
    if earlier_attempts and files:
        raise click.UsageError("give --files or --earlier-attempts, not both")
    is_selection = any(each not in (None, ()) for each in conditions.values())
    if jobs and is_selection:
        raise click.UsageError("name the jobs, or select them by options, not both")
    if not (jobs or is_selection or dry_run):
        raise click.UsageError("name the jobs, or give --older-than, --larger-than or --state")
    part = "files" if files else "earlier_attempts" if earlier_attempts else "all"
    if is_selection or dry_run:
        preview = _preview_purge(settings, jobs, part, **conditions)
        print_preview(settings, preview, with_list=dry_run or not settings.yes)
        jobs = [each["id"] for each in preview["items"]]
        if dry_run or not jobs:
            return 0
        confirm_selection(settings, _PURGED[part].format(counted_jobs(len(jobs))))
    elif is_terminal(sys.stdin) and not settings.yes:
        if part == "all" and all(_is_task(settings, job) for job in jobs):
            part = "files"
        click.confirm(f"Delete {_PURGED[part].format(', '.join(jobs))}?", abort=True, err=True)
    if files:
        return _change(settings, jobs, routes.purge_job_files, lambda _: "files purged")
    if earlier_attempts:
        route = routes.purge_earlier_attempts
        return _change(settings, jobs, route, lambda _: "earlier attempts purged")
    return _change(
        settings,
        jobs,
        routes.purge_job,
        lambda job: "files purged" if "_" in job["id"] else "purged",
    )


def _preview_purge(
    settings: Settings,
    jobs: Sequence[str],
    part: str,
    *,
    older_than: float | None,
    larger_than: int | None,
    states: Sequence[str],
    user: str | None,
) -> PurgePreview:
    request = partial(
        routes.preview_purge,
        jobs=",".join(jobs) or None,
        owner=user,
        older_than_s=math.ceil((older_than or 0) * DAY),
        larger_than_bytes=None if larger_than is None else larger_than * MIB,
        states=",".join(states) or None,
        part=part,
    )
    whole = settings.api.call(request())
    while whole["next_after"] is not None:  # A long selection comes in several pages.
        page = settings.api.call(request(after=whole["next_after"]))
        whole["items"] += page["items"]
        whole["freed_bytes"] += page["freed_bytes"]
        whole["spared"] += page["spared"]
        whole["next_after"] = page["next_after"]
    whole["items"].sort(key=lambda each: each["ended_at_us"])
    return whole


def _is_task(settings: Settings, job: str) -> bool:
    """A whole job may have a name such as run_1 too."""
    return "_" in job and "_" in settings.api.call(routes.show_job(job))["id"]


@command.command("keep")
@click.argument("jobs", nargs=-1, metavar="[JOB]...")
@click.option("--undo", is_flag=True, help="End the protection.")
@click.pass_obj
def keep(settings: Settings, jobs: tuple[str, ...], undo: bool) -> int:
    """Protect jobs from purges, and their images and data from expiry; without JOB, list them."""
    if not jobs and undo:
        raise click.UsageError("name the jobs that shall no longer be kept")
    if not jobs:
        found = settings.api.call(routes.list_kept_jobs())
        if settings.output == "table":
            job_view.print_queue(found["items"])
        else:
            print_list(settings, found, ())
        return 0

    def change(job: str) -> JobProvenance:
        return settings.api.call(routes.keep_job(job, body={"is_kept": not undo}), retry=True)

    def notes(record: JobProvenance) -> list[str]:
        gone = [
            f"version {each['version']} of volume {each['name']} is gone already"
            for each in record["volumes"]
            if each["is_gone"]
        ]
        return [] if undo else [*gone, *record["unrecorded"]]

    return _for_each(settings, jobs, change, lambda _: "no longer kept" if undo else "kept", notes)


for _each in (
    get,
    compare.command,
    job_open.command,
    job_provenance.diff,
    job_provenance.replay,
    share.share,
    share.unshare,
):
    command.add_command(_each)
