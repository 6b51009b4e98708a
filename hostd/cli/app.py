"""hostctl app: list, show, history, rollback, stop."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

import click

from hostd.cli.group import CommandGroup
from hostd.cli.output import Columns, print_list, print_record
from hostd.cli.settings import Settings, environment_option
from hostd.cli.units import age, moment
from hostd.errors import ConflictError, NotFoundError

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
    """The id of an app that is named by id, prefix of an id, or name; a job's name will do."""
    found = app_or_job_id(settings, ref, environment, is_about_apps=True)
    return f"ap-{found[3:]}" if found.startswith("fc-") else found


def app_or_job_id(
    settings: Settings, ref: str, environment: str | None = None, *, is_about_apps: bool = False
) -> str:
    """The id that a name means: of an app that runs, else of a job, else of an app that ran."""
    from hostd.cli.job_refs import find_job

    if ref.startswith("ap-"):
        return ref
    apps = [
        app
        for app in settings.request("GET", "/api/v1/apps")["items"]
        if app["name"] == ref and (environment or app.get("environment")) == app.get("environment")
    ]
    busy = [app for app in apps if app["state"] == "running" and not _is_finished_job(app)]
    if all(app.get("kind") == "detached" for app in busy):
        job = find_job(settings, ref)
        if job and environment in (None, job["environment"]) and not (busy and job["ended_at_us"]):
            return str(job["id"])
    if not apps:
        if is_about_apps:
            hint = "hostctl app list shows all, and hostctl job list --all the jobs"
            raise NotFoundError(f"app {ref} is not known", hint=hint)
        hint = "hostctl job list --all shows the jobs, and hostctl app list the apps"
        raise NotFoundError(f"no job or app has the name {ref}", hint=hint)
    newest = max(apps, key=_preference)
    if newest.get("kind") != "deployed" and any(app.get("kind") == "detached" for app in busy):
        if len(busy) > 1:
            rows = [
                f"\n  {app['id']}  {app.get('owner') or '-'}  {age(app['created_at_us'])} old"
                for app in busy
            ]
            raise ConflictError(
                f"{len(busy)} jobs have the name {ref}:{''.join(rows)}", hint="name one by its id"
            )
        newest = busy[0]
    return str(newest["id"])


def _is_finished_job(app: Mapping[str, Any]) -> bool:
    """A job's app outlasts its call by some seconds."""
    counts = ("containers", "inputs_queued", "inputs_running")
    is_idle = not any(function[count] for function in app["functions"] for count in counts)
    return app.get("kind") == "detached" and is_idle


def _preference(app: Mapping[str, Any]) -> tuple[bool, bool, str]:
    """Of several apps with one name: the deployed one, or a running one, or the newest."""
    is_running = app["state"] == "running"
    return is_running and app.get("kind") == "deployed", is_running, app["id"]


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
    # Scripts of earlier releases find jobs among the apps, so the formats for programs keep them.
    query = "?jobs=0" if settings.output == "table" else ""
    print_list(settings, settings.request("GET", f"/api/v1/apps{query}"), COLUMNS)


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
