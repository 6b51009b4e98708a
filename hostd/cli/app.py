"""hostctl app: list, show, history, rollback, stop."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

import click

from hostd.cli.access.sharing import add_sharing
from hostd.cli.group import CommandGroup
from hostd.cli.output import Columns, print_list, print_record
from hostd.cli.rollout import report_tests
from hostd.cli.settings import Settings, environment_option
from hostd.cli.units import age, moment
from hostd.errors import NotFoundError
from hostd.sdk.api import work

COLUMNS: Columns = (
    ("APP", lambda item: item["id"]),
    ("NAME", lambda item: item["name"]),
    ("ENVIRONMENT", lambda item: item.get("environment") or "-"),
    ("OWNER", lambda item: item.get("owner") or "-"),
    ("STATE", lambda item: _state(item)),
    (">VERSION", lambda item: str(item.get("version") or "-")),
    (">AGE", lambda item: age(item["created_at_us"])),
    (">FUNCTIONS", lambda item: str(len(item["functions"]))),
    (">CONTAINERS", lambda item: str(sum(f["containers"] for f in item["functions"]))),
    ("REASON", lambda item: item.get("reason") or ""),
)


def _state(app: Mapping[str, Any]) -> str:
    kind = app.get("kind", "ephemeral")
    return str(app["state"]) if kind == "ephemeral" or app["state"] == "stopped" else str(kind)


VERSIONS: Columns = (
    (">VERSION", lambda item: str(item["version"])),
    ("RUNS", lambda item: "yes" if item["is_current"] else ""),
    (">AGE", lambda item: age(item["at_us"])),
    ("TAG", lambda item: item["tag"] or "-"),
    ("COMMIT", lambda item: item["commit_info"] or "-"),
)


def app_id(settings: Settings, ref: str, environment: str | None = None) -> str:
    """The id of an app that is named by id, prefix of an id, or name."""
    if ref.startswith("ap-"):
        return ref
    try:
        found = work.find(settings.api, ref, environment=environment)
    except NotFoundError:
        hint = "hostctl app list shows all, and hostctl job list --all the jobs"
        raise NotFoundError(f"app {ref} is not known", hint=hint) from None
    if found["kind"] not in ("app", "model") or work.named_id(found) != found["id"]:
        raise NotFoundError(
            f"{ref} is no app: it belongs to {found['kind']} {found['id']}",
            hint="hostctl explain, logs and stop take work of any kind",
        )
    return found["id"]


def stop_app(settings: Settings, ref: str, environment: str | None = None) -> Mapping[str, Any]:
    """Stop an app with all its containers."""
    path = f"/api/v1/apps/{quote(app_id(settings, ref, environment), safe='')}/stop"
    stopped: Mapping[str, Any] = settings.request("POST", path)
    return stopped


@click.group(cls=CommandGroup)
def command() -> None:
    """Look at apps and their versions; roll back or stop them."""


@command.command("list")
@click.pass_obj
def list_apps(settings: Settings) -> None:
    """List apps; jobs are in hostctl job list."""
    print_list(settings, settings.request("GET", "/api/v1/apps"), COLUMNS)


@command.command("show")
@click.argument("app")
@click.pass_obj
def show_app(settings: Settings, app: str) -> None:
    """Show an app and its functions."""
    record = settings.request("GET", f"/api/v1/apps/{quote(app_id(settings, app), safe='')}")
    lines = [
        ("id", record["id"]),
        ("name", record["name"]),
        ("owner", record.get("owner") or "-"),
        ("state", record["state"]),
        ("created", moment(record["created_at_us"])),
    ]
    if record.get("reason"):
        lines.append(("reason", record["reason"]))
    lines += [("tag", f"{name}={value}") for name, value in record.get("tags", {}).items()]
    lines += [("function", _function_line(function)) for function in record["functions"]]
    print_record(settings, record, lines)


def _function_line(function: Mapping[str, Any]) -> str:
    return (
        f"{function['name']} on {function['image_id']}: {function['containers']} containers, "
        f"{function['inputs_queued']} inputs queued, {function['inputs_running']} running"
    )


@command.command("history")
@environment_option
@click.argument("app")
@click.pass_obj
def history(settings: Settings, app: str, environment: str | None) -> None:
    """List the versions of a deployed app, newest first."""
    path = f"/api/v1/apps/{quote(app_id(settings, app, environment), safe='')}/versions"
    print_list(settings, settings.request("GET", path), VERSIONS)


@command.command("rollback")
@environment_option
@click.argument("app")
@click.argument("version", type=int, required=False)
@click.pass_obj
def roll_back(settings: Settings, app: str, version: int | None, environment: str | None) -> None:
    """Run an earlier version again: VERSION, or the one before.

    It becomes the newest version, so the rollback appears in the app's history.
    """
    path = f"/api/v1/apps/{quote(app_id(settings, app, environment), safe='')}/rollback"
    record = settings.change("POST", path, {"version": version})
    report_tests(settings, record)
    lines = [("app", record["app"]["name"]), ("version", record["version"])]
    print_record(settings, {**record, "id": record["app"]["id"]}, lines)


@command.command("stop")
@environment_option
@click.argument("app")
@click.pass_obj
def stop(settings: Settings, app: str, environment: str | None) -> None:
    """Stop an app and its containers. A deployed app is stopped permanently."""
    record = stop_app(settings, app, environment)
    print_record(settings, record, [("stopped", f"{record['id']} {record['name']}")])


add_sharing(
    command,
    "app",
    app_id,
    read="read its log and its runs, call its functions, and open its web endpoints",
    change="deploy, roll back, scale and stop it, run its schedules, and get its alerts",
    metavar="APP",
    options=(environment_option,),
)
