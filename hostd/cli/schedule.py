"""hostctl schedule: list, history, pause, resume, run."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

import click

from hostd.cli.colleagues import confirm_change, own_name
from hostd.cli.group import CommandGroup
from hostd.cli.output import Columns, print_list, print_record
from hostd.cli.settings import Settings, environment_option
from hostd.cli.units import age, duration, moment, plain
from hostd.errors import NotFoundError
from hostd.sdk.api import routes
from hostd.shared.names import is_colleagues, meant_among, owner_note


def _when(item: Mapping[str, Any]) -> str:
    schedule = item["schedule"]
    if schedule["cron"]:
        return f"{schedule['cron']} {schedule['timezone']}"
    months = f"{schedule['months']} months " if schedule["months"] else ""
    return f"every {months}{duration(schedule['seconds'] * 1e6) if schedule['seconds'] else ''}"


COLUMNS: Columns = (
    ("FUNCTION", lambda item: item["function"]),
    ("ENVIRONMENT", lambda item: item["environment"]),
    ("WHEN", _when),
    ("NEXT", lambda item: moment(item["next_at_us"]) if item["next_at_us"] else "paused"),
    ("LAST CALL", lambda item: item["last_call_id"] or "-"),
    ("STATE", lambda item: "failing" if item.get("is_failing") else "ok"),
    ("OWNER", lambda item: item.get("owner") or "-"),
)
FIRES: Columns = (
    ("DUE", lambda item: moment(item["due_at_us"])),
    (">AGE", lambda item: age(item["at_us"])),
    ("OUTCOME", lambda item: item["outcome"]),
    ("CALL", lambda item: item["id"] or "-"),
    ("STATE", lambda item: item.get("state") or "-"),
    ("ERROR", lambda item: item.get("error") or ""),
)


def _path(settings: Settings, ref: str, environment: str | None, rest: str) -> str:
    """Return a route of the schedule that an id, ``app.function`` or a job's name means."""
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
        if rest != "fires":
            confirm_change(settings, "schedule", ref, name=name, owner=owner)
    return f"/api/v1/schedules/{quote(found[0]['id'], safe='')}/{rest}"


@click.group(cls=CommandGroup)
def command() -> None:
    """Look at schedules, pause them, run them now."""


@command.command("list")
@click.pass_obj
def list_schedules(settings: Settings) -> None:
    """List schedules and when they are due."""
    print_list(settings, settings.request("GET", "/api/v1/schedules"), COLUMNS)


@command.command("history")
@environment_option
@click.argument("function", metavar="APP.FUNCTION|JOB")
@click.pass_obj
def history(settings: Settings, function: str, environment: str | None) -> None:
    """List the last times at which a schedule was due, and the resulting calls."""
    reply = settings.request("GET", _path(settings, function, environment, "fires"))
    print_list(settings, reply, FIRES)


@command.command("pause")
@environment_option
@click.argument("function", metavar="APP.FUNCTION|JOB")
@click.pass_obj
def pause(settings: Settings, function: str, environment: str | None) -> None:
    """Pause a schedule. Runs that are due while it is paused are skipped."""
    record = settings.change("POST", _path(settings, function, environment, "pause"))
    print_record(settings, record, [("paused", record["function"])])


@command.command("resume")
@environment_option
@click.argument("function", metavar="APP.FUNCTION|JOB")
@click.pass_obj
def resume(settings: Settings, function: str, environment: str | None) -> None:
    """Resume a paused schedule."""
    record = settings.change("POST", _path(settings, function, environment, "resume"))
    print_record(settings, record, [("next", moment(record["next_at_us"]))])


@command.command("run")
@environment_option
@click.argument("function", metavar="APP.FUNCTION|JOB")
@click.pass_obj
def run_now(settings: Settings, function: str, environment: str | None) -> None:
    """Call a scheduled function or queue a scheduled job now, regardless of its schedule."""
    record = settings.change("POST", _path(settings, function, environment, "run"))
    print_record(settings, record, [(record["kind"], record["id"])])
