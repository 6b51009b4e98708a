"""hostctl sandbox: create, list, show, exec, cp, snapshot, checkpoint, restore, stop."""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar
from urllib.parse import quote, urlencode

import click

from hostd.cli import execute
from hostd.cli.access.sharing import add_sharing
from hostd.cli.amounts import Duration, Size
from hostd.cli.colleagues import own_name
from hostd.cli.group import CommandGroup
from hostd.cli.image import image_path
from hostd.cli.output import Columns, print_list, print_record
from hostd.cli.settings import Settings
from hostd.cli.units import age, moment, plain
from hostd.cli.work_refs import find_work
from hostd.errors import InvalidError, NotFoundError
from hostd.sdk.sandbox_network import warn_of_address
from hostd.shared.units import MIB

F = TypeVar("F", bound=Callable[..., Any])

BASE = "/api/v1/sandboxes"
TIME_DEFAULT_S = 300.0
STOPPED_AT_ONCE = 8
START_TIMEOUT_S = 300.0
"""A large image that lies on another host takes a while."""
COLUMNS: Columns = (
    ("SANDBOX", lambda item: item["id"]),
    ("APP", lambda item: item["app"]),
    ("NAME", lambda item: item["name"] or "-"),
    ("OWNER", lambda item: item.get("owner") or "-"),
    ("STATE", lambda item: item["state"]),
    (">CODE", lambda item: "-" if item["returncode"] is None else str(item["returncode"])),
    (">AGE", lambda item: age(item["created_at_us"])),
    ("PORTS", lambda item: ", ".join(map(_tunnel, item["tunnels"])) or "-"),
    ("REASON", lambda item: item["reason"]),
)


def _tunnel(record: dict[str, Any]) -> str:
    warn_of_address(record)
    return f"{record['host']}:{record['host_port']}->{record['port']}"


def _path(settings: Settings, sandbox: str, *more: str) -> str:
    """Return the route of the sandbox that an id or a name means."""
    if not sandbox.startswith("sb-"):
        found = find_work(settings, sandbox, ("sandbox",))
        if found["kind"] != "sandbox":
            raise NotFoundError(
                f"{sandbox} is not a sandbox",
                hint=f"hostctl explain {found['id']} shows what it is",
            )
        sandbox = found["id"]
    return "/".join((BASE, quote(sandbox, safe=""), *more))


def _pairs(what: str, texts: tuple[str, ...]) -> dict[str, str]:
    pairs = {}
    for text in texts:
        name, equals, value = text.partition("=")
        if not equals:
            raise InvalidError(f"{what} {text!r} is not NAME=VALUE")
        pairs[name] = value
    return pairs


@click.group(cls=CommandGroup)
def command() -> None:
    """Start containers of your own, work in them and end them."""


@command.command("create", context_settings={"allow_interspersed_args": False})
@click.option("--image", help="The id or name of an image (default: Debian with Python).")
@click.option(
    "--app",
    default="default",
    help="The app that the sandbox belongs to. Sandbox names are unique within an app.",
)
@click.option("--name", help="A name to find it by.")
@click.option(
    "--tag", "tags", multiple=True, metavar="NAME=VALUE", help="Give the sandbox this tag."
)
@click.option(
    "--time", metavar="TIME", help="The time limit, such as 1h30m or 02:00:00 (default: 5m)."
)
@click.option(
    "--timeout-s", type=Duration(), help="The same as --time, but a number alone is seconds."
)
@click.option(
    "--idle-timeout", type=Duration(), help="Stop the sandbox when it has been idle for this long."
)
@click.option("--cpu", type=float, help="Cores it may use.")
@click.option("--memory", type=Size(MIB), help="Memory it may use: 16G; MiB without a unit.")
@click.option(
    "--gpus",
    "--gpu",
    metavar="N|TYPE[:N]",
    help="Request whole GPUs by number, type or both: 2, A100, H100:2.",
)
@click.option(
    "--gpu-memory",
    metavar="SIZE",
    help="Share a GPU with other work, and request this much of its memory, such as 10G.",
)
@click.option("--checkpoints", is_flag=True, help="Allow hostctl sandbox checkpoint.")
@click.option("--env", "env", multiple=True, metavar="NAME=VALUE", help="Set a variable.")
@click.option("--workdir", help="The working directory of its commands.")
@click.option(
    "--port",
    "ports",
    type=click.IntRange(1, 65_535),
    metavar="PORT",
    multiple=True,
    help="Make this port reachable from outside.",
)
@click.option("--block-network", is_flag=True, help="No network.")
@click.option(
    "--allow", multiple=True, metavar="CIDR", help="Let the sandbox reach only these networks."
)
@click.option(
    "--isolation",
    type=click.Choice(["auto", "gvisor", "runc"]),
    default="auto",
    help="The runtime that isolates it. The default, auto, uses gvisor if the host has it.",
)
@click.argument("words", nargs=-1, metavar="[-- COMMAND...]", type=click.UNPROCESSED)
@click.pass_obj
def create(settings: Settings, /, **options: Any) -> None:
    """Start a sandbox; without COMMAND it waits for exec until its time is over."""
    from hostd.sdk.context import environment_of
    from hostd.sdk.options import check_networks, gpu_wishes, shared_gpus
    from hostd.sdk.submission import job_options

    if options["time"] is not None and options["timeout_s"] is not None:
        raise click.UsageError("give --time or --timeout-s, not both")
    timeout_s = TIME_DEFAULT_S if options["timeout_s"] is None else options["timeout_s"]
    if options["time"] is not None:
        timeout_s = job_options.time_limit_s(options["time"])
    words = options["words"]
    request: dict[str, object] = {
        "args": list(words[1:] if words[:1] == ("--",) else words),
        "app": options["app"],
        "environment": environment_of(None),
        "tags": _pairs("--tag", options["tags"]),
        "env": _pairs("--env", options["env"]),
        "timeout_s": timeout_s,
        "block_network": options["block_network"],
        "ports": list(options["ports"]),
        "isolation": options["isolation"],
        "gpu": shared_gpus(
            gpu_wishes("--gpus", job_options.gpus(options["gpus"]) or []),
            options["gpu_memory"],
            "--gpu-memory",
        ),
        "memory_snapshots": options["checkpoints"],
    }
    optional = {
        "name": options["name"],
        "idle_timeout_s": options["idle_timeout"],
        "cpu_limit": options["cpu"],
        "memory_limit_mib": options["memory"],
        "workdir": options["workdir"],
        "cidr_allowlist": check_networks("--allow", options["allow"]) or None,
    }
    request |= {name: value for name, value in optional.items() if value is not None}
    request["image_id"] = _image(settings, options["image"], request)
    _start(settings, BASE, request)


def _start(settings: Settings, path: str, request: dict[str, object]) -> None:
    from hostd.sdk.sandbox_creation import create_steps
    from hostd.sdk.waiting import finish

    record = finish(create_steps(settings.client(), path, request))
    for note in record.get("notes", ()):
        click.echo(f"hostd: {note}", err=True)
    lines = [(record["id"], record["name"] or "")]
    print_record(settings, record, [*lines, *(("port", _tunnel(t)) for t in record["tunnels"])])


def _image(settings: Settings, ref: str | None, request: dict[str, object]) -> str:
    if ref is not None:
        return str(settings.request("GET", image_path(ref))["id"])
    from hostd.cli.build import build_image
    from hostd.cli.progress import progress
    from hostd.sdk.image import Image
    from hostd.sdk.work_needs import WorkNeeds

    shown, work = progress(settings), WorkNeeds("sandbox", request)
    with shown.shown():
        return build_image(settings, shown, Image.debian_slim(), work=work)


def _filters(function: F) -> F:
    """Add the options that choose sandboxes, which ``list`` and ``stop`` share."""
    options = (
        click.option("--app", help="Only the sandboxes of this app."),
        click.option("--name", help="Only those with this name."),
        click.option(
            "--tag", "tags", multiple=True, metavar="NAME=VALUE", help="Only those with this tag."
        ),
        click.option("--mine", is_flag=True, help="Only your own."),
        click.option("--user", metavar="NAME", help="Only those of this user."),
    )
    for option in reversed(options):
        function = option(function)
    return function


def _matching(
    settings: Settings, filters: dict[str, Any], *, everything: bool = False
) -> list[dict[str, Any]]:
    if filters["mine"] and filters["user"]:
        raise click.UsageError("give --mine or --user, not both")
    if "" in (filters["app"], filters["name"], filters["user"]):
        raise click.UsageError("--app, --name and --user cannot be empty")
    query = [("all", str(int(everything)))]
    query += [(key, filters[key]) for key in ("app", "name") if filters[key]]
    query += [("tag", "=".join(pair)) for pair in _pairs("--tag", filters["tags"]).items()]
    owner = own_name(settings) if filters["mine"] else filters["user"]
    found = settings.request("GET", f"{BASE}?{urlencode(query)}")["items"]
    return [each for each in found if owner in (None, each.get("owner"))]


@command.command("list")
@click.option("-a", "--all", "everything", is_flag=True, help="Also those that ended lately.")
@_filters
@click.pass_obj
def list_sandboxes(settings: Settings, /, everything: bool, **filters: Any) -> None:
    """List sandboxes."""
    found = _matching(settings, filters, everything=everything)
    print_list(settings, {"items": found, "next_cursor": None}, COLUMNS)


@command.command("show")
@click.argument("sandbox")
@click.pass_obj
def show(settings: Settings, sandbox: str) -> None:
    """Show a sandbox."""
    record = settings.request("GET", _path(settings, sandbox))
    lines: list[tuple[str, object]] = [
        ("id", record["id"]),
        ("app", record["app"]),
        ("name", record["name"] or "-"),
        ("owner", record.get("owner") or "-"),
        ("state", record["state"]),
        ("image", record["image_id"]),
        ("isolation", record["isolation"]),
        ("created", moment(record["created_at_us"])),
    ]
    lines += [("tag", f"{name}={value}") for name, value in sorted(record["tags"].items())]
    lines += [("port", _tunnel(tunnel)) for tunnel in record["tunnels"]]
    if record["returncode"] is not None:
        lines += [("return code", record["returncode"]), ("reason", record["reason"])]
    print_record(settings, record, lines)


command.add_command(execute.command, "exec")


@command.command("cp")
@click.argument("source")
@click.argument("target")
@click.pass_obj
def copy(settings: Settings, source: str, target: str) -> None:
    """Copy a file into a sandbox or out of it: one side is SANDBOX:/path."""
    from hostd.sdk.sandbox_files import SandboxFilesystem

    (here, inside), out = _sides(source, target)
    sandbox, _, path = inside.partition(":")
    files = SandboxFilesystem(settings.client(), _path(settings, sandbox))
    if out:
        files.copy_to_local(path, here)
    else:
        files.copy_from_local(here, path)


def _sides(source: str, target: str) -> tuple[tuple[str, str], bool]:
    """The local path and the other one, and whether the file comes out."""
    for sandbox in (r"sb-.*:/", r"[^/:]+:/"):  # An id wins, since a local name may have a colon.
        if re.match(sandbox, source) and not os.path.splitdrive(source)[0]:
            return (target, source), True
        if re.match(sandbox, target) and not os.path.splitdrive(target)[0]:
            return (source, target), False
    raise InvalidError(f"neither {source} nor {target} is SANDBOX:/path")


@command.command("snapshot")
@click.option("--name", help="Give the image this name.")
@click.argument("sandbox")
@click.pass_obj
def snapshot(settings: Settings, sandbox: str, name: str | None) -> None:
    """Make an image of a sandbox's files. The sandbox is paused meanwhile."""
    image_id = settings.request("POST", _path(settings, sandbox, "snapshot"))["image_id"]
    if name is not None:
        from hostd.cli.build import build_image
        from hostd.cli.progress import progress
        from hostd.sdk.image import Image

        shown = progress(settings)
        with shown.shown():
            image_id = build_image(settings, shown, Image.from_id(image_id), name=name)
    print_record(settings, {"id": image_id, "name": name}, [(image_id, name or "")])


@command.command("checkpoint")
@click.argument("sandbox")
@click.pass_obj
def checkpoint(settings: Settings, sandbox: str) -> None:
    """Save a sandbox's running programs and its files. The sandbox keeps running."""
    path = _path(settings, sandbox, "memory-snapshots")
    record = settings.client().request("POST", path, {}, timeout=START_TIMEOUT_S)
    print_record(settings, record, [(record["id"], "")])


@command.command("restore")
@click.option("--name", help="A name to find it by.")
@click.argument("snapshot_id", metavar="SNAPSHOT")
@click.pass_obj
def restore(settings: Settings, snapshot_id: str, name: str | None) -> None:
    """Start a sandbox that continues from a checkpoint."""
    from hostd.sdk.sandbox_snapshot import path_of

    _start(settings, f"{path_of(snapshot_id)}/sandboxes", {"name": name})


@command.command("stop")
@click.argument("sandboxes", nargs=-1, metavar="[SANDBOX]...")
@_filters
@click.pass_obj
def stop(settings: Settings, /, sandboxes: tuple[str, ...], **filters: Any) -> None:
    """End sandboxes with everything that runs in them.

    Name them, or choose them with the options of hostctl sandbox list. Without --user, these
    options choose only among your own sandboxes.
    """
    if bool(sandboxes) == any(filters.values()):
        raise click.UsageError(
            "name sandboxes, or choose them by --app, --name, --tag, --mine or --user"
        )
    if not sandboxes:
        _stop_matching(settings, filters)
    for sandbox in sandboxes:
        record = settings.request("POST", _path(settings, sandbox, "terminate"))
        print_record(settings, record, [("stopped", record["id"])])


def _stop_matching(settings: Settings, filters: dict[str, Any]) -> None:
    from concurrent.futures import ThreadPoolExecutor

    found, owner = _matching(settings, filters), filters["user"] or own_name(settings)
    paths = [_path(settings, each["id"], "terminate") for each in found if _is_of(each, owner)]
    # A sandbox may use its whole grace period, so several end at a time.
    with ThreadPoolExecutor(STOPPED_AT_ONCE) as pool:
        for record in pool.map(partial(settings.request, "POST"), paths):
            print_record(settings, record, [("stopped", record["id"])])
    if others := sorted({each["owner"] for each in found if not _is_of(each, owner)}):
        text = f"the sandboxes of {', '.join(others)} match too, and keep running"
        click.echo(f"note: {plain(text)}; --user NAME chooses those", err=True)
    elif not found:
        click.echo("no running sandbox matches", err=True)
    queue = settings.request("GET", "/api/v1/waiting")["items"]
    if waiting := [e["id"] for e in queue if e["kind"] == "sandbox" and _is_of(e, owner)]:
        click.echo(
            f"note: {len(waiting)} more sandboxes wait in the queue, and will start; end the"
            f" program that creates them, or stop each, as in hostctl stop {waiting[0]}",
            err=True,
        )


def _is_of(record: dict[str, Any], owner: str) -> bool:
    """Return whether a sandbox belongs to somebody. One without an owner belongs to everybody."""
    return record.get("owner", "") in (owner, "")


def _shared_id(settings: Settings, ref: str) -> str:
    """Return the id of a sandbox, or of a snapshot of its files or its memory."""
    return ref if ref.startswith(("sn-", "im-")) else _path(settings, ref).rpartition("/")[2]


add_sharing(
    command,
    "sandbox",
    _shared_id,
    read="read its output and its files. With the id of a snapshot, they may start from that",
    change="run commands in it, connect to its ports and end it",
    metavar="SANDBOX",
)
