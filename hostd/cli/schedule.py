"""hostctl schedule: list, history, pause, resume, run, cancel."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import click

from hostd.cli.colleagues import confirm_change, own_name
from hostd.cli.group import CommandGroup
from hostd.cli.output import (
    Columns,
    ColumnsOf,
    print_list,
    print_notes,
    print_record,
    print_warning,
)
from hostd.cli.settings import Settings, environment_option
from hostd.cli.units import age, duration, moment, plain
from hostd.cli.work.backfill import due_text, follow_backfill
from hostd.errors import NotFoundError
from hostd.sdk.api import routes
from hostd.shared.names import is_colleagues, meant_among, owner_note
from hostd.shared.units import spell_moment

if TYPE_CHECKING:
    from hostd.sdk.api.replies import ScheduleRun

HISTORY_ROWS = 200
RANGE_ROWS = 10_000


def _when(item: Mapping[str, Any]) -> str:
    schedule = item["schedule"]
    if schedule["cron"]:
        return f"{schedule['cron']} {schedule['timezone']}"
    months = f"{schedule['months']} months " if schedule["months"] else ""
    return f"every {months}{duration(schedule['seconds'] * 1e6) if schedule['seconds'] else ''}"


def _state(item: Mapping[str, Any]) -> str:
    return "paused" if item["is_paused"] and item["state"] == "ok" else str(item["state"])


COLUMNS: Columns = (
    ("FUNCTION", lambda item: item["function"]),
    ("ENVIRONMENT", lambda item: item["environment"]),
    ("WHEN", _when),
    (
        "NEXT",
        lambda item: spell_moment(item["next_at_us"] / 1e6) if item["next_at_us"] else "paused",
    ),
    ("LAST CALL", lambda item: item["last_call_id"] or "-"),
    ("STATE", _state),
    ("OWNER", lambda item: item.get("owner") or "-"),
)
RUNS: ColumnsOf[ScheduleRun] = (
    ("DUE", due_text),
    ("STATE", lambda item: item["state"]),
    ("STARTED BY", lambda item: item["cause"] if item["id"] else "-"),
    (">AGE", lambda item: age(item["at_us"])),
    ("RUN", lambda item: item["id"] or "-"),
    ("REASON", lambda item: item["reason"]),
)
_first_option = click.option(
    "--from",
    "first",
    metavar="DATE",
    default="",
    help="The first day, such as 2027-01-31, or a time, such as 2027-01-31T02:00."
    " It is in the schedule's time zone.",
)
_last_option = click.option(
    "--to", "last", metavar="DATE", default="", help="The last day or time (default: now)."
)


def _find(settings: Settings, ref: str, environment: str | None, *, changes: bool = True) -> str:
    """Return the id of the schedule that an id, ``app.function`` or a job's name means."""
    listed = settings.api.call(routes.list_schedules())["items"]
    listed = [each for each in listed if environment in (None, each["environment"])]
    who = own_name(settings)
    found = [each for each in listed if each["id"] == ref]
    found = found or meant_among(listed, ref, who, lambda each: (each["function"], each["owner"]))
    if len(found) != 1:
        several = ", ".join(f"{each['id']} of {each['owner'] or 'nobody'}" for each in found)
        raise NotFoundError(
            f"{ref} has several: {several}" if found else f"{ref} has no schedule",
            hint="hostctl schedule list shows all; -e names the environment, OWNER/NAME the owner",
        )
    name = found[0]["function"]
    owner = found[0]["owner"]
    if is_colleagues(ref, who, name=name, owner=owner):
        print(plain(f"warning: {owner_note('schedule', name, owner)}"), file=sys.stderr)
        if changes:
            confirm_change(settings, "schedule", ref, name=name, owner=owner)
    return found[0]["id"]


@click.group(cls=CommandGroup)
def command() -> None:
    """Look at schedules, pause them, run and backfill them."""


@command.command("list")
@click.pass_obj
def list_schedules(settings: Settings) -> None:
    """List schedules and when they are due."""
    print_list(settings, settings.request("GET", "/api/v1/schedules"), COLUMNS)


@command.command("history")
@environment_option
@click.argument("function", metavar="APP.FUNCTION|JOB")
@_first_option
@_last_option
@click.pass_obj
def history(
    settings: Settings, function: str, environment: str | None, first: str, last: str
) -> None:
    """List a schedule's due times, newest first, and what has come of each."""
    schedule_id = _find(settings, function, environment, changes=False)
    limit = RANGE_ROWS if first else HISTORY_ROWS
    call = routes.list_schedule_runs(schedule_id, first=first, last=last, limit=limit)
    reply = settings.api.call(call, retry=True)
    print_list(settings, reply, RUNS)
    if len(reply["items"]) == limit:
        print_notes(settings, [f"these are the last {limit:,}; --from and --to show others"])


@command.command("pause")
@environment_option
@click.argument("function", metavar="APP.FUNCTION|JOB")
@click.pass_obj
def pause(settings: Settings, function: str, environment: str | None) -> None:
    """Pause a schedule. Runs that are due while it is paused are skipped."""
    record = settings.api.call(routes.pause(_find(settings, function, environment)), retry=True)
    print_record(settings, record, [("paused", record["function"])])


@command.command("resume")
@environment_option
@click.argument("function", metavar="APP.FUNCTION|JOB")
@click.pass_obj
def resume(settings: Settings, function: str, environment: str | None) -> None:
    """Resume a paused schedule."""
    record = settings.api.call(routes.resume(_find(settings, function, environment)), retry=True)
    print_record(settings, record, [("next", moment(record["next_at_us"] or 0))])


@command.command("run")
@environment_option
@click.argument("function", metavar="APP.FUNCTION|JOB")
@_first_option
@_last_option
@click.option(
    "--skip-succeeded",
    is_flag=True,
    help="Run only the due times that have not succeeded. Without --from, all recorded ones count.",
)
@click.option(
    "--parallel",
    type=click.IntRange(1, 256),
    metavar="N",
    help='How many runs may be open at once (default: 1, or 4 for overlap="allow").',
)
@click.option("--detach", is_flag=True, help="Queue the runs, and do not wait for them.")
@click.pass_obj
def run(
    settings: Settings,
    function: str,
    environment: str | None,
    *,
    first: str,
    last: str,
    skip_succeeded: bool,
    parallel: int | None,
    detach: bool,
) -> None:
    """Start a run now, or run a range of past due times.

    With --from or --skip-succeeded, it starts a backfill: each due time of the range gets a run
    that knows that time, the oldest first. The command waits for them, and fails unless all of them
    succeed. They go on if you interrupt it.
    """
    if not (first or skip_succeeded) and (last or parallel):
        raise click.UsageError("--to and --parallel need --from or --skip-succeeded")
    schedule_id = _find(settings, function, environment)
    if not (first or skip_succeeded):
        record = settings.api.call(routes.run_now(schedule_id), retry=True)
        print_record(settings, record, [(record["kind"], record["id"])])
        return
    body = {"first": first, "last": last, "skip_succeeded": skip_succeeded, "parallel": parallel}
    queued = settings.api.call(routes.backfill_schedule(schedule_id, body=body), retry=True)
    count = len(queued["due_at_us"])
    if count and not queued["passes_due_time"]:
        print_warning(f"{function} has no parameter due, so its runs do not know their due times")
    if detach or not count:
        text = f"{count:,} due times" if count else "nothing: all due times have succeeded"
        print_record(settings, {"id": schedule_id, **queued}, [("queued", text)])
        return
    follow_backfill(settings, schedule_id, function, queued)


@command.command("cancel")
@environment_option
@click.argument("function", metavar="APP.FUNCTION|JOB")
@click.pass_obj
def cancel(settings: Settings, function: str, environment: str | None) -> None:
    """Cancel a schedule's waiting and running runs, such as a backfill's. The schedule goes on."""
    schedule_id = _find(settings, function, environment)
    settings.api.call(routes.cancel_schedule_runs(schedule_id), retry=True, wait_s=60)
    print_record(settings, {"id": schedule_id}, [("cancelled", f"any open runs of {function}")])
