"""hostctl backup: full backups, and copies of the state as files."""

from __future__ import annotations

import os
import sys
import time
from pathlib import Path
from typing import Any

import click

from hostd.cli.amounts import Duration
from hostd.cli.group import CommandGroup
from hostd.cli.output import Columns, Item, print_list, print_record
from hostd.cli.settings import Settings, is_terminal
from hostd.cli.units import duration, moment, plain, size
from hostd.errors import ConflictError, ConnectionError, ExecutionError, InvalidError, TimeoutError
from hostd.memory import PIECE_BYTES
from hostd.runner.text_decoding import HINT
from hostd.shared.units import DAY

BACKUP = "/api/v1/cluster/backup"
BACKUPS = "/api/v1/backups"
TIMEOUT_S = 600.0
LOOK_EVERY_S = 0.25
AWAY_S = 120.0
"""For a cluster that restarts or elects while a backup is waited for."""
PASSPHRASE_MIN = 12
BUCKET_VARIABLES = (
    *("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"),
    *("AWS_REGION", "AWS_DEFAULT_REGION"),
)
PASSPHRASE_FILE = click.Path(exists=True, dir_okay=False, allow_dash=True)


def _state_of(backup: Item) -> str:
    if backup["missing_count"]:
        return "incomplete"
    return "partly outdated" if backup.get("outdated_count") else "whole"


COLUMNS: Columns = (
    ("BACKUP", lambda item: item["id"]),
    ("MADE", lambda item: moment(item["at_us"]).partition(".")[0]),
    (">SIZE", lambda item: size(item["size_bytes"])),
    (">ADDED", lambda item: size(item["added_bytes"])),
    ("STATE", _state_of),
)


@click.group(cls=CommandGroup)
def command() -> None:
    """Back up the whole lab to a directory or a bucket.

    hostd restore brings it back.
    """


@command.command("set")
@click.argument("destination", required=False)
@click.option(
    "--every",
    type=Duration(most=366 * DAY, off="never"),
    help="The interval between backups, such as 6h, or never (initially 1d).",
)
@click.option(
    "--keep", type=click.IntRange(1, 1000), help="How many complete backups to keep (initially 14)."
)
@click.option(
    "--endpoint",
    default="",
    metavar="URL",
    help="The address of the S3 service, if it is not Amazon's.",
)
@click.option(
    "--passphrase-file",
    type=PASSPHRASE_FILE,
    help="A file whose first line is the passphrase that encrypts the keys in backups.",
)
@click.option(
    "--notify", multiple=True, metavar="ADDRESS", help="The address to notify when a backup fails."
)
@click.pass_obj
def set_plan(
    settings: Settings,
    destination: str | None,
    every: float | None,
    keep: int | None,
    endpoint: str,
    passphrase_file: str | None,
    notify: tuple[str, ...],
) -> None:
    """Say where backups go: a directory of the host, or s3://BUCKET/PREFIX.

    A bucket is used with the AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY of this command, else with
    the daemon's. What is not given stays as it is.
    """
    wanted: dict[str, Any] = {"destination": destination, "endpoint": endpoint, "keep": keep}
    if every is not None:
        wanted["every_s"] = every
    if notify:
        wanted["notify"] = notify
    if destination and destination.startswith("s3://") and "AWS_ACCESS_KEY_ID" in os.environ:
        wanted["bucket_env"] = {k: os.environ[k] for k in BUCKET_VARIABLES if k in os.environ}
    if passphrase_file is not None:
        with click.open_file(passphrase_file, "rb") as file:
            line = file.readline().removesuffix(b"\n").removesuffix(b"\r")
        try:
            # A byte order mark stays, because hostd restore reads the same file in the same way.
            wanted["passphrase"] = line.decode()
        except UnicodeDecodeError:
            raise InvalidError(f"{passphrase_file}, line 1: not UTF-8", hint=HINT) from None
    elif destination and is_terminal(sys.stdin) and not settings.request("GET", BACKUPS)["plan"]:
        wanted["passphrase"] = click.prompt(
            "Passphrase", hide_input=True, confirmation_prompt=True, err=True
        )
    if "passphrase" in wanted and len(wanted["passphrase"]) < PASSPHRASE_MIN:
        raise InvalidError(f"a passphrase has at least {PASSPHRASE_MIN} characters")
    if wanted == {"destination": None, "endpoint": "", "keep": None}:  # That request resumes.
        raise click.UsageError("give a destination, or an option to change")
    _print_plan(settings, settings.client().request("PATCH", BACKUPS, wanted, timeout=TIMEOUT_S))
    if "passphrase" in wanted:
        _advise(settings, "keep the passphrase outside of the lab: no restore works without it")


@command.command("resume")
@click.pass_obj
def resume_backups(settings: Settings) -> None:
    """Make a restored lab the real one, and resume all that the restore has paused.

    Its queue, functions and schedules run again, and it sends notifications. Its pools terminate
    the instances of the lost lab. It takes the destination of backups over: any other copy of the
    lab cannot write there any more. Never run this on a copy that is only for practice.
    """
    status = settings.client().request("PATCH", BACKUPS, {}, timeout=TIMEOUT_S)
    if status["plan"] is None:
        print_record(settings, {"id": "lab", **status}, [("resumed", "no backups are set up")])
    else:
        _print_plan(settings, status)


@command.command("list")
@click.pass_obj
def list_backups(settings: Settings) -> None:
    """Show the plan, the last failure, and the backups."""
    status = settings.request("GET", BACKUPS)
    if settings.output != "table":
        print_list(settings, status, COLUMNS)
    elif status["plan"] is None:
        print("no backups are set up: hostctl backup set DESTINATION")
    else:
        _print_plan(settings, status)
        print()
        print_list(settings, status, COLUMNS)


def _print_plan(settings: Settings, status: Item) -> None:
    plan, running, last = status["plan"], status["running"], status["last"]
    every = f"every {duration(plan['every_s'] * 1e6)}" if plan["every_s"] else "only by hand"
    lines = [
        ("destination", plan["destination"] + (plan["host_id"] and f" on {plan['host_id']}")),
        ("made", "paused since a restore: hostctl backup resume" if plan["is_paused"] else every),
        ("kept", f"the last {plan['keep']}"),
    ]
    if running:
        lines.append(("running", f"{running['id']}, since {moment(running['begun_at_us'])}"))
    if last and last["problem"]:
        lines.append(("failed", f"{last['id']}, {moment(last['ended_at_us'])}: {last['problem']}"))
    print_record(settings, {"id": plan["destination"], **status}, lines)


def _advise(settings: Settings, text: str) -> None:
    if not settings.quiet:
        print(plain(text), file=sys.stderr)


@command.command("create")
@click.argument("file", required=False)
@click.option(
    "--verify",
    is_flag=True,
    help="Also read back the data that is already at the destination, and repair it.",
)
@click.pass_obj
def create_backup(settings: Settings, file: str | None, verify: bool) -> None:
    """Make a full backup now, and wait for it; with FILE, copy only the state to that file."""
    if file is None:
        _make_full(settings, verify)
    elif verify or "://" in file or file.endswith("/") or os.path.isdir(file):
        raise InvalidError(
            "a full backup goes to the destination that is set",
            hint="hostctl backup set DESTINATION, then hostctl backup create without a file",
        )
    else:
        _copy_state(settings, Path(file))
        _advise(settings, "this is the state alone, without content and keys: see backup set")


def _begin_full(settings: Settings, verify: bool) -> Any:
    while True:
        try:
            return settings.request("POST", BACKUPS, {"verify": verify})
        except ConflictError as error:
            if not error.fields.get("running"):
                raise
            _advise(settings, f"waiting: {error}")
            _wait(settings, error.fields["running"])


def _make_full(settings: Settings, verify: bool) -> None:
    run = _begin_full(settings, verify)
    _advise(settings, f"making backup {run['id']}; it goes on without this command")
    status = _wait(settings, run["id"])
    made = next((each for each in status["items"] if each["id"] == run["id"]), None)
    is_last = status["last"] and status["last"]["id"] == run["id"]
    problem = status["last"]["problem"] if is_last else ""
    if problem or made is None or made["missing_count"]:
        raise ExecutionError(f"backup {run['id']} failed: {problem or 'see hostctl backup list'}")
    print_record(settings, made, [(name.strip(">").lower(), show(made)) for name, show in COLUMNS])


def _wait(settings: Settings, run_id: str) -> Item:
    """The status when a run has ended; the daemon bounds each of its steps."""
    heard_s = time.monotonic()
    while True:
        time.sleep(LOOK_EVERY_S)
        try:
            status: Item = settings.request("GET", BACKUPS)
        except (ConnectionError, TimeoutError):
            if time.monotonic() - heard_s > AWAY_S:
                raise
            continue
        if not status["running"] or status["running"]["id"] != run_id:
            return status
        heard_s = time.monotonic()


def _state_file(_context: click.Context, _parameter: click.Parameter, file: str) -> Path:
    if "://" in file or os.path.isdir(file):
        raise InvalidError(
            f"{file} is no copy of the state",
            hint=f"on a host, as root: hostd restore {file}; with --check it only reads",
        )
    if not os.path.exists(file):
        raise click.BadParameter(f"{file} does not exist")
    return Path(file)


def _copy_state(settings: Settings, file: Path) -> None:
    partial = file.with_name(file.name + ".partial")
    descriptor = os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    with os.fdopen(descriptor, "wb") as target:
        for chunk in settings.client().chunks("GET", BACKUP, timeout=TIMEOUT_S):
            target.write(chunk)
        target.flush()
        os.fsync(target.fileno())
    partial.replace(file)
    written = file.stat().st_size
    lines = [("written", file), ("size", size(written))]
    print_record(settings, {"id": str(file), "size_bytes": written}, lines)


@command.command("verify")
@click.argument("file", type=click.Path(), callback=_state_file)
@click.pass_obj
def verify_backup(settings: Settings, file: Path) -> None:
    """Check a copy of the state from its first to its last page."""
    _print(settings, file, "sound", _send(settings, "verify", file))


@command.command("restore")
@click.argument("file", type=click.Path(), callback=_state_file)
@click.pass_obj
def restore_backup(settings: Settings, file: Path) -> None:
    """Use a copy of the state instead of the present one; hostd starts again with it.

    This host must be the only one in its cluster. Other hosts must leave first (hostd leave) and
    join again afterwards. The present state is kept beside the new one. The lab is then paused
    until hostctl backup resume.
    """
    if is_terminal(sys.stdin) and not settings.yes:
        click.confirm("Replace the state of the whole cluster?", abort=True, err=True)
    _print(settings, file, "restored", _send(settings, "restore", file))


def _send(settings: Settings, action: str, file: Path) -> Item:
    with file.open("rb", buffering=0) as source:
        pieces = iter(lambda: source.read(PIECE_BYTES), b"")
        record: Item = settings.client().upload(f"{BACKUP}/{action}", pieces)
    return record


def _print(settings: Settings, file: Path, title: str, record: Item) -> None:
    lines = [
        (title, file),
        ("size", size(record["size_bytes"])),
        ("log index", record["log_index"]),
    ]
    print_record(settings, {"id": str(file), **record}, lines)
