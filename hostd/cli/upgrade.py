"""hostctl upgrade: plan, apply, status."""

from __future__ import annotations

import hashlib
import shutil
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import click

from hostd.cli.group import CommandGroup
from hostd.cli.output import Columns, Item, print_list, print_record
from hostd.cli.settings import Settings
from hostd.cli.units import plain
from hostd.errors import ConflictError, ConnectionError, InvalidError, NotFoundError, TimeoutError
from hostd.shared.units import spell_moment

UPGRADE = "/api/v1/upgrade"
DOWNLOAD_TIMEOUT_S = 60.0
BEGIN_TIMEOUT_S = 600.0
"""The leader fetches and hashes the whole archive before it answers that the hosts install it."""
INSTALL_TIMEOUT_S = 2_000.0
"""Somewhat more than the hosts give their installers."""
CHANGE_TIMEOUT_S = 180.0
"""For the hosts to migrate their state and be back."""
LOOK_EVERY_S = 0.25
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
    """Switch all hosts to another version of hostd, while work goes on.

    BUNDLE is an archive from make bundle or a wheel of hostd: a file or an address. Without one,
    the newest version that a host of the cluster runs counts: upgrade one with install.sh, and run
    hostctl upgrade apply there.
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
    if plan["schema"] == plan["new_schema"]:
        return []
    rise = f"rises from {plan['schema']} to {plan['new_schema']}"
    effect = f"{rise}; older releases cannot open the state then"
    return [("schema", effect), ("way back", WAY_BACK)]


@command.command("plan")
@click.argument("bundle", default="")
@click.pass_obj
def show_plan(settings: Settings, bundle: str) -> None:
    """Say which hosts would change, and whether the schema rises. Changes nothing."""
    plan = _plan(settings, bundle, sends_archive=False)
    lines = [("version", plan["version"])]
    lines += [("host", host) for host in plan["hosts"]]
    lines += [("unreachable", host) for host in plan["away"]]
    lines += _schema_lines(plan)
    print_record(settings, {"id": plan["version"], **plan}, lines)


@command.command("apply")
@click.argument("bundle", default="")
@click.pass_obj
def apply(settings: Settings, bundle: str) -> None:
    """Install a version on all hosts, try its migration, and then switch them together.

    If the installation or the trial fails on any host, nothing changes. Containers keep running
    throughout, and clients wait. A host that is away is upgraded when it is back.
    """
    plan = _plan(settings, bundle, sends_archive=True)
    version = plan["version"]
    for name, text in _schema_lines(plan):
        _say(settings, f"{name}: {text}")
    for host in plan["away"]:
        _say(settings, f"{host} cannot be reached; it is upgraded when it is back")
    if plan["hosts"]:
        _say(settings, f"installing and trying hostd {version} on {len(plan['hosts'])} hosts")
        plan["hosts"] = _install(settings, plan)
    if plan["hosts"]:
        _say(settings, f"switching to hostd {version}")
        _switch(settings, plan)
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


def _install(settings: Settings, plan: Item) -> list[str]:
    """Return the hosts that are ready to switch. Those that have gone meanwhile are left out."""
    wanted = {"version": plan["version"], "digest": plan["digest"]}
    timeout_s = max(settings.timeout_s, BEGIN_TIMEOUT_S)
    settings.client().request("POST", f"{UPGRADE}/install", wanted, timeout=timeout_s)

    hosts: list[Item] = []

    def installing() -> str:
        listed = settings.request("GET", UPGRADE)["items"]
        hosts[:] = [host for host in listed if host["id"] in plan["hosts"] and host["version"]]
        return _names(host for host in hosts if host["state"] == "installing")

    _wait_for("still installing", installing, INSTALL_TIMEOUT_S)
    for host in hosts:
        if host["state"] != "installed" and host["version"] != plan["version"]:
            raise ConflictError(
                f"host {plain(host['name'])} is not ready for hostd {plan['version']}:"
                f" {plain(host['why']) or 'it restarted meanwhile'}",
                hint="no host was changed; see its log (journalctl -u hostd), then try again",
            )
    return [host["id"] for host in hosts]


def _switch(settings: Settings, plan: Item) -> None:
    order = {"host_id": plan["hosts"][0], "version": plan["version"], "digest": plan["digest"]}

    def begin() -> str:
        settings.request("POST", f"{UPGRADE}/change", order)
        return ""

    def missing() -> str:
        hosts = settings.request("GET", "/api/v1/hosts")["items"]
        return _names(
            host
            for host in hosts
            if host["id"] in plan["hosts"]
            and not (host["version"] == plan["version"] and host["is_connected"] and host["usage"])
        )

    _wait_for("the switch has not begun", begin, CHANGE_TIMEOUT_S)
    _wait_for(f"not back with hostd {plan['version']}", missing, CHANGE_TIMEOUT_S)


def _names(hosts: Iterable[Item]) -> str:
    return ", ".join(plain(host["name"]) for host in hosts)


def _wait_for(trouble: str, pending: Callable[[], str], timeout_s: float) -> None:
    """Wait until nothing is pending. The host that answers restarts meanwhile."""
    end_s = time.monotonic() + timeout_s
    while True:
        try:
            if not (last := pending()):
                return
        except (ConnectionError, TimeoutError) as error:
            last = str(error)
        if time.monotonic() > end_s:
            raise TimeoutError(
                f"{trouble} after {timeout_s:.0f} s: {last}",
                hint="hostctl upgrade status shows how far the upgrade is, and a host's log"
                " (journalctl -u hostd) says why; the same command goes on from there",
            )
        time.sleep(LOOK_EVERY_S)
