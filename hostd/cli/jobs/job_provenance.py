"""hostctl job diff, replay and keep, and the lines that say what a job ran on."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Sequence

import click

from hostd.cli.access.sharing import grants_text
from hostd.cli.group import Command
from hostd.cli.output import print_record
from hostd.cli.settings import Settings
from hostd.cli.units import moment, plain
from hostd.errors import NotFoundError, PermissionDeniedError
from hostd.sdk.api import jobs, routes
from hostd.sdk.api.replies import (
    Difference,
    FileDifference,
    GitState,
    JobProvenance,
    JobRun,
    VolumeRead,
)

NAMED_MAX, VERSIONS_SHOWN = 5, 12
COMPARE_TIMEOUT_S = 600.0
"""Two images or two versions of a large volume may have to be read whole."""


def provenance_of(
    settings: Settings, job_id: str, attempt: int | None = None, *, read_by: str = ""
) -> JobProvenance | None:
    """Return a JobProvenance record; None for another user's job."""
    try:
        return settings.api.call(routes.show_provenance(job_id, attempt=attempt, read_by=read_by))
    except (NotFoundError, PermissionDeniedError):
        return None


def provenance_lines(record: JobProvenance | None) -> list[tuple[str, object]]:
    """Return the lines of ``job show`` and ``origin`` about what a job ran on."""
    if record is None:
        return []
    lines: list[tuple[str, object]] = []
    if record["replay_of"]:
        lines.append(("replay of", record["replay_of"]))
    if record["git"] is not None:
        lines.append(("git", _git(record["git"])))
    lines += [("installed", f"{name} at {content}") for name, content in record["sources"].items()]
    lines += [("ran", _run(each, record)) for each in record["runs"]]
    if record["submitted_by"]:
        lines.append(("submitted by", record["submitted_by"]))
    if record["shared_with"]:
        lines.append(("shared with", grants_text(record["shared_with"])))
    lines += [("input", f"{e['job']} ({e['name']}) at {e['path']}") for e in record["inputs"]]
    lines += [("volume", _read(each)) for each in record["volumes"][:VERSIONS_SHOWN]]
    if (more := len(record["volumes"]) - VERSIONS_SHOWN) > 0:
        lines.append(("volume", f"and {more:,} more versions; --json has all"))
    lines += [("unrecorded", each) for each in record["unrecorded"]]
    for each in record["changes"]:
        by = f" by {each['user']}" if each["user"] else ""
        lines.append(("changed", f"{moment(each['at_us'])[:16]}{by}: {'; '.join(each['what'])}"))
    if record["is_kept"]:
        lines.append(("expires", "never: it is kept"))
    elif record["expires_at_us"]:
        lines.append(("expires", f"{moment(record['expires_at_us'])[:10]}, unless you keep it"))
    return lines


def _run(run: JobRun, record: JobProvenance) -> str:
    numbers = run["attempts"]
    which = f"attempt{'s' * (len(numbers) > 1)} {', '.join(map(str, numbers))}"
    facts = [shlex.join(run["command"]), *([f"git {_git(run['git'])}"] if run["git"] else [])]
    facts += [f"image {run['image_id']}"] * (run["image_id"] != record["image_id"])
    return which + (f" of task {run['tasks']}" if run["tasks"] else "") + f": {'; '.join(facts)}"


def _git(git: GitState) -> str:
    text = git["commit"] + (f" on {git['branch']}" if git["branch"] else "")
    if not (count := git["changed_count"]):
        return f"{text}, unchanged"
    more = f" and {count - NAMED_MAX:,} more" if count > NAMED_MAX else ""
    return f"{text}, with changes to {', '.join(git['changed'][:NAMED_MAX])}{more}"


def _read(read: VolumeRead) -> str:
    version = f"version {read['version']}" if read["version"] else "empty"
    numbers = read["attempts"]
    when = (
        ""
        if numbers == [1]
        else f" in attempt{'s' * (len(numbers) > 1)} {', '.join(map(str, numbers))}"
    )
    gone = f"gone because {read['why_gone']}" if read["why_gone"] else "gone"
    marks = ["written to"] * read["is_written"] + [gone] * read["is_gone"]
    return ", ".join([f"{read['name']} at {read['path']}", version + when, *marks])


def tell(settings: Settings, notes: Sequence[str]) -> None:
    """Print the cluster's notes after what is on standard output so far."""
    sys.stdout.flush()
    for note in () if settings.quiet else notes:
        print(f"note: {plain(note)}", file=sys.stderr)


@click.command("diff", cls=Command)
@click.argument("first", metavar="JOB")
@click.argument("second", metavar="JOB")
@click.pass_obj
def diff(settings: Settings, first: str, second: str) -> None:
    """Show how two jobs differ in options, packages, data and code."""
    found = settings.api.call(routes.diff_jobs(first, to=second), wait_s=COMPARE_TIMEOUT_S)
    if settings.output != "table":
        print_record(settings, {"id": found["second"], **found}, ())
        return
    sections = {
        "options": _values(found["options"]),
        "packages": _values(found["packages"]),
        "data": _values(found["volumes"]) + _files(found["data"]),
        "code": _files(found["code"]),
    }
    print(f"from {found['first']} to {found['second']}")
    for title, lines in sections.items():
        print(f"{title}:" if lines else f"{title}: no difference")
        for line in lines:
            print(f"  {plain(line)}")
    tell(settings, found["notes"])


def _values(differences: Sequence[Difference]) -> list[str]:
    width = max((len(each["name"]) for each in differences), default=0)

    def shown(value: str | None) -> str:
        return "(none)" if value is None else value or "(empty)"

    return [
        f"{e['name']:{width}}  {shown(e['first'])} -> {shown(e['second'])}" for e in differences
    ]


def _files(differences: Sequence[FileDifference]) -> list[str]:
    lines = []
    for each in differences:
        lines.append(f"{each['change']:7}  {each['path']}")
        lines += [f"  {line.expandtabs()}" for line in each["patch"].split("\n") if line]
    return lines


@click.command("replay", cls=Command)
@click.argument("job")
@click.option(
    "--wait", is_flag=True, help="Follow the job's output, and exit with the job's exit status."
)
@click.option("--env", multiple=True, metavar="KEY[=VALUE]", help="Set a variable; repeatable.")
@click.option(
    "--secret",
    multiple=True,
    metavar="NAME",
    help="Add this secret, in place of those that you may not use; repeatable.",
)
@click.pass_obj
def replay(
    settings: Settings, job: str, wait: bool, env: tuple[str, ...], secret: tuple[str, ...]
) -> int | None:
    """Run a job again from the start, on the same code, image and data.

    The replay is a new job, whose id is printed. It gets copies of the volumes as the job found
    them, so it changes none of today's data. If something is gone, it is named and nothing runs.
    """
    from hostd.sdk.secrets import Secret
    from hostd.sdk.submission.job_options import variables

    secrets = [Secret.from_name(name, client=settings.client()) for name in secret]
    record = jobs.replay(settings.api, job, variables(env), secrets)
    tell(settings, record["notes"])
    if wait:
        from hostd.cli.attach import follow

        tell(settings, [f"the replay is job {record['id']} ({record['name']})"])
        return follow(settings, record["id"], tail=1_000_000)
    if settings.output == "table":
        print(record["id"])
    else:
        print_record(settings, record, ())
    return None
