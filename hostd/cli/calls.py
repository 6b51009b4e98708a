"""hostctl calls: list, show, cancel, retry, purge; their inputs, graphs and artifacts."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any
from urllib.parse import quote, urlencode

import click

from hostd.cli.access.sharing import add_sharing
from hostd.cli.amounts import Duration
from hostd.cli.group import CommandGroup
from hostd.cli.jobs.purge_preview import confirm_selection
from hostd.cli.output import Columns, print_list, print_record, print_warning
from hostd.cli.settings import Settings
from hostd.cli.units import age, duration, moment, size
from hostd.shared.units import DAY

PURGED_COLUMNS: Columns = (
    ("CALL", lambda item: item["id"]),
    ("FUNCTION", lambda item: item["function"] or "-"),
    ("ENDED", lambda item: moment(item["ended_at_us"])[:16]),
    (">SIZE", lambda item: size(item["size_bytes"])),
)
LIMIT_DEFAULT = 50
STATES = ("queued", "running", "succeeded", "failed", "cancelled")


def _took(call: Mapping[str, Any]) -> str:
    finished = call.get("finished_at_us")
    return duration(finished - call["created_at_us"]) if finished else "-"


def _inputs(call: Mapping[str, Any]) -> str:
    failed = call["inputs_failed"]
    text = f"{call['inputs_done']}/{call['inputs_total']}"
    return f"{text} ({failed} failed)" if failed else text


COLUMNS: Columns = (
    ("CALL", lambda item: item["id"]),
    ("FUNCTION", lambda item: item["function"]),
    ("VERSION", lambda item: item.get("version") or "-"),
    ("OWNER", lambda item: item.get("owner") or "-"),
    ("KIND", lambda item: item["kind"]),
    ("STATE", lambda item: item["state"]),
    (">AGE", lambda item: age(item["created_at_us"])),
    (">TOOK", _took),
    ("START", lambda item: item.get("start") or "-"),
    (">INPUTS", _inputs),
)


def cancel_call(settings: Settings, call: str) -> Mapping[str, Any]:
    """Cancel a call: queued inputs are dropped, running ones interrupted."""
    path = f"/api/v1/calls/{quote(call, safe='')}/cancel"
    cancelled: Mapping[str, Any] = settings.request("POST", path)
    return cancelled


@click.group(cls=CommandGroup)
def command() -> None:
    """Look at function calls, cancel and retry them."""


@command.command("list")
@click.option(
    "--limit",
    type=click.IntRange(1, 1_000),
    default=LIMIT_DEFAULT,
    metavar="N",
    help=f"The maximum number to list (default: {LIMIT_DEFAULT}).",
)
@click.option("--state", type=click.Choice(STATES), help="List only calls in this state.")
@click.option(
    "--function",
    default="",
    metavar="TEXT",
    help="List only calls of functions whose name contains this text.",
)
@click.pass_obj
def list_calls(settings: Settings, limit: int, state: str | None, function: str) -> None:
    """List calls, newest first."""
    wanted = {"limit": limit, "state": state, "function": function}
    query = urlencode({name: value for name, value in wanted.items() if value})
    print_list(settings, settings.request("GET", f"/api/v1/calls?{query}"), COLUMNS)


@command.command("inputs")
@click.argument("call")
@click.pass_obj
def show_inputs(settings: Settings, call: str) -> None:
    """Show the state of each input of a map, as ranges of inputs with the same state."""
    record = settings.request("GET", f"/api/v1/calls/{quote(call, safe='')}/inputs")
    lines, first = [("inputs", f"{record['total']:,}")], 0
    for state, count in record["runs"]:
        last = first + count - 1
        lines.append((state, str(first) if count == 1 else f"{first} to {last}"))
        first += count
    print_record(settings, record, lines)


@command.command("show")
@click.argument("call")
@click.pass_obj
def show_call(settings: Settings, call: str) -> None:
    """Show a call, with its nested calls and the first failure among them.

    hostctl explain says where its time went.
    """
    from hostd.cli.work.call_run import find_run, print_first_failure, print_rows

    record = settings.request("GET", f"/api/v1/calls/{quote(call, safe='')}")
    lines = [
        ("id", record["id"]),
        ("function", record["function"]),
        ("app", record["app_id"]),
        ("version", record.get("version") or "-"),
        ("owner", record.get("owner") or "-"),
        ("state", record["state"]),
        ("created", moment(record["created_at_us"])),
        ("took", _took(record)),
        ("start", record.get("start") or "-"),
        ("inputs", _inputs(record)),
        ("container", record.get("container_id") or "-"),
        ("why", record.get("why") or "-"),
    ]
    if callback := record.get("callback"):
        facts = (callback["state"], f"attempts: {callback['attempts']}", callback["failure"])
        lines.append(("callback", "; ".join(filter(None, facts))))
    error = record.get("error")
    if error:
        lines.append(("error", error.get("detail") or error.get("code")))
    run = find_run(settings, record["id"]) if settings.output == "table" else None
    print_first_failure(run)
    print_record(settings, record, lines)
    print_rows(run)


@command.command("graph")
@click.argument("call")
@click.pass_obj
def show_graph(settings: Settings, call: str) -> None:
    """Show the calls that a call's code made, and the calls that those made."""
    record = settings.request("GET", f"/api/v1/calls/{quote(call, safe='')}/graph")
    more = [("…", "there are more")] if record["is_truncated"] else []
    print_record(settings, record, [*_tree(record, ""), *more])


def _tree(node: Mapping[str, Any], indent: str) -> Iterator[tuple[str, str]]:
    inputs = f"{node['inputs_done']}/{node['inputs_total']}"
    yield indent + node["function"], f"{node['id']}  {node['state']:9}  {inputs}"
    for child in node["children"]:
        yield from _tree(child, indent + "  ")


@command.command("artifacts")
@click.argument("call")
@click.pass_obj
def list_artifacts(settings: Settings, call: str) -> None:
    """List the files that a call wrote to $HOSTD_OUTPUT."""
    found = settings.request("GET", f"/api/v1/calls/{quote(call, safe='')}/artifacts")
    columns: Columns = (
        ("PATH", lambda item: item["path"]),
        (">SIZE", lambda item: size(item["size_bytes"])),
        (">AGE", lambda item: age(item["created_at_us"])),
    )
    print_list(settings, found, columns)


@command.command("get")
@click.argument("call")
@click.argument("path")
@click.argument("local", required=False)
@click.pass_obj
def get_artifact(settings: Settings, call: str, path: str, local: str | None) -> None:
    """Download a file of a call; - is standard output."""
    from hostd.sdk.artifacts import Artifact
    from hostd.sdk.platform.names import download_name

    pieces = Artifact(settings.client(), call, path).read()
    first = next(pieces, b"")  # A refusal comes before a local file is replaced.
    with click.open_file(local or download_name(path, ".", print_warning), "wb", lazy=True) as file:
        file.write(first)
        file.writelines(pieces)


@command.command("link")
@click.argument("call")
@click.argument("path")
@click.option(
    "--expires",
    type=Duration(is_whole=True),
    default="1h",
    help="How long the link is valid (default: 1h).",
)
@click.pass_obj
def link_artifact(settings: Settings, call: str, path: str, expires: int) -> None:
    """Print an address at which anybody can download a file of a call."""
    from hostd.sdk.artifacts import Artifact

    url = Artifact(settings.client(), call, path).public_url(expires)
    print_record(settings, {"id": url, "url": url}, [("url", url)])


@command.command("cancel")
@click.argument("call")
@click.pass_obj
def cancel(settings: Settings, call: str) -> None:
    """Cancel a call."""
    record = cancel_call(settings, call)
    print_record(settings, record, [("cancelled", record["id"])])


@command.command("retry")
@click.argument("call")
@click.pass_obj
def retry(settings: Settings, call: str) -> None:
    """Run the failed and cancelled inputs of a durable call again.

    The call keeps its id and its other results. The inputs run in the current version of a deployed
    app, and a detached app that has ended by itself is started again.
    """
    from hostd.sdk.api import routes

    record = settings.api.call(routes.retry_call(call))
    print_record(settings, record, [("retried", record["id"]), ("inputs", f"{record['inputs']:,}")])


@command.command("purge")
@click.argument("calls", nargs=-1, metavar="[CALL]...")
@click.option(
    "--older-than",
    type=Duration(DAY, most=36_500, is_positive=True),
    help="Select your calls that have ended at least so long ago: days, or 12h, 6w, 1y.",
)
@click.option("--user", metavar="NAME", default="", help="Of this user, not your own.")
@click.option("--dry-run", is_flag=True, help="Only list the calls, with their sizes.")
@click.pass_obj
def purge(
    settings: Settings, calls: tuple[str, ...], older_than: float | None, user: str, dry_run: bool
) -> None:
    """Delete the results and artifacts of calls that have ended. That cannot be undone.

    It lists the calls and asks first; in a script, give --yes.
    """
    from hostd.sdk.api import routes

    if not (calls or older_than or dry_run):
        raise click.UsageError("name the calls, or give --older-than")

    def ask(*, is_dry: bool) -> tuple[Mapping[str, Any], str]:
        older_than_s = (older_than or 0) * DAY
        found = settings.api.call(
            routes.purge_calls(
                body={
                    "calls": list(calls),
                    "older_than_s": older_than_s,
                    "owner": user,
                    "dry_run": is_dry,
                }
            )
        )
        count = f"{found['total']:,} call{'s' * (found['total'] != 1)}"
        return found, f"{size(found['size_bytes'])} of {count}"

    if dry_run or not settings.yes:
        found, what = ask(is_dry=True)
        print_list(settings, found, PURGED_COLUMNS)
        if dry_run or not found["total"]:
            click.echo(f"a purge would delete {what}", err=True)
            return
        confirm_selection(settings, what)
    found, what = ask(is_dry=False)
    print_record(settings, {"id": "calls", **found}, [("purged", what)])


add_sharing(
    command,
    "call",
    lambda _, ref: ref,
    read="read its log, its result and its files",
    change="cancel and retry it",
    metavar="CALL",
)
