"""hostctl upgrade: plan, apply, status."""

from __future__ import annotations

import hashlib
import shutil
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

import click

from hostd.cli.group import CommandGroup
from hostd.cli.output import Columns, Item, print_list, print_record
from hostd.cli.settings import Settings
from hostd.cli.units import plain
from hostd.errors import ConflictError, ConnectionError, InvalidError, NotFoundError, TimeoutError
from hostd.units import spell_moment

T = TypeVar("T")

UPGRADE = "/api/v1/upgrade"
DOWNLOAD_TIMEOUT_S = 60.0
BEGIN_TIMEOUT_S = 600.0
"""The leader fetches and hashes the whole archive before it answers that the hosts install it."""
INSTALL_TIMEOUT_S = 2_000.0
"""Somewhat more than the hosts give their installers."""
CHANGE_TIMEOUT_S = 180.0
"""For a host to be back, and for the others to keep up."""
LOOK_EVERY_S = 0.5
IMPATIENT_VERSION = "0.1.0"
"""Its leader waits for a restarting host only as long as the work there had run."""
WORK_AGE_S = 30.0
"""Longer than a host takes to restart."""
WAY_BACK = (
    "hostd keeps a copy of the state, and its content for a week while there is room;"
    " going back loses all later changes (docs/admin/upgrades.md)"
)
COLUMNS: Columns = (
    ("HOST", lambda item: item["id"]),
    ("NAME", lambda item: item["name"]),
    ("RUNS", lambda item: item["version"] or "unreachable"),
    ("NEXT", lambda item: f"{item['wanted']} {item['state']}" if _is_next(item) else "-"),
    ("WHY", lambda item: item["why"] or "-"),
)


def _is_next(host: Item) -> bool:
    return bool(host["state"]) and host["wanted"] != host["version"]


@click.group(cls=CommandGroup)
def command() -> None:
    """Change the version of hostd, host by host, while work goes on.

    BUNDLE is an archive from make bundle or a wheel of hostd: a file or an address. Without one,
    the newest version that a host of the cluster runs counts: upgrade one with install.sh, and the
    others follow.
    """


@command.command("status")
@click.pass_obj
def show_status(settings: Settings) -> None:
    """Show which version each host runs, and what is installed next to it."""
    hosts = settings.request("GET", UPGRADE)
    print_list(settings, hosts, COLUMNS)
    for host in hosts["items"] if settings.output == "table" else ():
        if copy := host.get("rollback_copy"):
            _print_rollback_copy(host["name"], copy)


def _print_rollback_copy(host: str, copy: Item) -> None:
    made, until = (spell_moment(copy[key] / 1e6) for key in ("made_at_us", "kept_until_us"))
    print(f"\nrollback copy of {made}, on host {plain(host)}: {plain(copy['path'])}")
    if copy["why_released"]:
        print(f"its content is not kept any more, because {plain(copy['why_released'])}")
    else:
        print(f"its content is kept until {until}, while there is room")


def _schema_lines(plan: Item) -> list[tuple[str, str]]:
    """Return what an admin must know if the upgrade raises the schema of the state."""
    if plan.get("new_schema", 0) <= plan.get("schema", 0):
        return []
    change = f"rises from {plan['schema']} to {plan['new_schema']}"
    effect = f"{change} once all hosts are upgraded; older releases cannot open the state then"
    return [("schema", effect), ("way back", WAY_BACK)]


@command.command("plan")
@click.argument("bundle", default="")
@click.pass_obj
def show_plan(settings: Settings, bundle: str) -> None:
    """Say which hosts would change, and in which order. Changes nothing."""
    plan = _plan(settings, bundle, sends_archive=False)
    lines = [("version", plan["version"])]
    lines += [(f"step {number}", host) for number, host in enumerate(plan["hosts"], 1)]
    lines += [("unreachable", host) for host in plan["away"]]
    lines += _schema_lines(plan)
    print_record(settings, {"id": plan["version"], **plan}, lines)


@command.command("apply")
@click.argument("bundle", default="")
@click.pass_obj
def apply(settings: Settings, bundle: str) -> None:
    """Install a version on all hosts, then restart them with it one at a time.

    The leader restarts last. The upgrade stops at the first host that fails, and the same command
    resumes it from there. Containers of functions keep running throughout.
    """
    plan = _plan(settings, bundle, sends_archive=True)
    version = plan["version"]
    for name, text in _schema_lines(plan):
        _say(settings, f"{name}: {text}")
    for host in plan["away"]:
        _say(settings, f"{host} cannot be reached; upgrade it when it is back")
    if plan["hosts"]:
        _say(settings, f"installing hostd {version} on {len(plan['hosts'])} hosts")
        _install(settings, plan)
    for host in plan["hosts"]:
        _let_work_age(settings, host)
        _change(settings, plan, host)
        _say(settings, f"{host} runs hostd {version}")
    lines = [("version", version), ("changed", f"{len(plan['hosts'])} hosts")]
    print_record(settings, {"id": version, **plan}, lines)


def _say(settings: Settings, text: str) -> None:
    if not settings.quiet:
        print(text, file=sys.stderr, flush=True)


def _plan(settings: Settings, bundle: str, *, sends_archive: bool) -> Any:
    """The plan is made for the wheel; an archive around it is too large for that, and is a blob."""
    client = settings.client()
    if not bundle:
        return client.upload(f"{UPGRADE}/plan", iter([b""]))
    with tempfile.TemporaryDirectory(prefix="hostctl-upgrade-") as scratch:
        is_address = bundle.startswith(("https://", "http://"))
        path = _download(bundle, Path(scratch, "bundle")) if is_address else Path(bundle)
        wheel, is_archive = _wheel_in(path, bundle)
        if not wheel:
            raise InvalidError(f"{bundle} is empty", hint="download it again, or make bundle")
        plan = client.upload(f"{UPGRADE}/plan", iter([wheel]))
        if is_archive and sends_archive and plan["hosts"]:
            _say(settings, f"sending {bundle}")
            plan["digest"] = client.put_blob(_sha256_of(path), str(path))["digest"]
        return plan


def _wheel_in(path: Path, bundle: str) -> tuple[bytes, bool]:
    """The wheel of a bundle, and whether the bundle is an archive around it."""
    try:
        if not tarfile.is_tarfile(path):
            return path.read_bytes(), False
        with tarfile.open(path) as archive:
            if (wheel := archive.extractfile("hostd.whl")) is None:
                raise KeyError("hostd.whl")
            return wheel.read(), True
    except OSError as error:
        raise NotFoundError(f"{bundle} cannot be read: {error.strerror}") from error
    except (tarfile.TarError, KeyError, EOFError) as error:
        raise InvalidError(
            f"{bundle} is no whole bundle of hostd", hint="download it again, or make bundle"
        ) from error


def _sha256_of(path: Path) -> str:
    hashed = hashlib.sha256()
    with path.open("rb") as file:
        while piece := file.read(1 << 20):
            hashed.update(piece)
    return f"sha256:{hashed.hexdigest()}"


def _download(bundle: str, path: Path) -> Path:
    import urllib.request

    try:
        answer = urllib.request.urlopen(bundle, timeout=DOWNLOAD_TIMEOUT_S)
        with answer, path.open("wb") as file:
            shutil.copyfileobj(answer, file)
        return path
    except OSError as error:
        raise ConnectionError(
            f"{bundle} cannot be fetched: {error}",
            hint="for the version of another host of this cluster name no bundle at all",
        ) from error


def _install(settings: Settings, plan: Item) -> None:
    wanted = {"version": plan["version"], "digest": plan["digest"]}
    timeout_s = max(settings.timeout_s, BEGIN_TIMEOUT_S)
    settings.client().request("POST", f"{UPGRADE}/install", wanted, timeout=timeout_s)

    def done() -> list[Item] | None:
        hosts = settings.request("GET", UPGRADE)["items"]
        chosen = [host for host in hosts if host["id"] in plan["hosts"]]
        return None if any(host["state"] == "installing" for host in chosen) else chosen

    for host in _wait("all hosts have installed it", done, INSTALL_TIMEOUT_S):
        if host["state"] != "installed":
            raise ConflictError(
                f"host {host['id']} could not install hostd {plan['version']}:"
                f" {host['why'] or 'it restarted meanwhile'}",
                hint="no host was changed; see its log (journalctl -u hostd), then try again",
            )


def _let_work_age(settings: Settings, host_id: str) -> None:
    """Under a leader of 0.1.0, wait until the inputs that run on a host are worth its wait."""
    hosts = _wait("the hosts are listed", lambda: _items(settings, "hosts"), CHANGE_TIMEOUT_S)
    leader = next((host for host in hosts["items"] if host["is_leader"]), None)
    if leader is None or leader["version"] != IMPATIENT_VERSION or leader["id"] == host_id:
        return

    def running() -> set[tuple[str, str]]:
        found = _wait(
            "its work is listed", lambda: _items(settings, "containers"), CHANGE_TIMEOUT_S
        )
        there = (each for each in found["items"] if each["host_id"] == host_id)
        return {(each["id"], each["call_id"]) for each in there if each["call_id"]}

    if young := running():
        _say(settings, f"waiting up to {WORK_AGE_S:.0f} s, so that work on {host_id} goes on")
    end_s = time.monotonic() + WORK_AGE_S
    while young and time.monotonic() < end_s:
        time.sleep(LOOK_EVERY_S)
        young &= running()


def _items(settings: Settings, what: str) -> Any:
    return settings.request("GET", f"/api/v1/{what}")


def _change(settings: Settings, plan: Item, host_id: str) -> None:
    order = {"host_id": host_id, "version": plan["version"], "digest": plan["digest"]}

    def begun() -> bool:
        try:
            settings.request("POST", f"{UPGRADE}/change", order)
        except ConflictError as error:
            if not error.fields.get("waits"):
                raise
            return False
        return True

    def back() -> bool:
        host = settings.request("GET", f"/api/v1/hosts/{host_id}")
        has_its_part = host["vote"] or host["role"] == "guest"
        return bool(host["version"] == plan["version"] and host["usage"] and has_its_part)

    _wait(f"host {host_id} may restart", begun, CHANGE_TIMEOUT_S)
    _wait(f"host {host_id} is back with hostd {plan['version']}", back, CHANGE_TIMEOUT_S)


def _wait(what: str, look: Callable[[], T | None], timeout_s: float) -> T:
    """Look until there is something. Hosts that answer restart, and leaders change, meanwhile."""
    end_s = time.monotonic() + timeout_s
    last = "not yet"
    while time.monotonic() < end_s:
        try:
            if found := look():
                return found
            last = "not yet"
        except (ConnectionError, TimeoutError) as error:
            last = str(error)
        time.sleep(LOOK_EVERY_S)
    raise TimeoutError(
        f"not within {timeout_s:.0f} s: {what} ({last})",
        hint="later hosts were not changed. hostctl upgrade status shows how far it is, the log of"
        " that host (journalctl -u hostd) why; the same command goes on from there",
    )
