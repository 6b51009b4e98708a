"""hostctl doctor."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import click

from hostd import __version__
from hostd.cli.amounts import Duration
from hostd.cli.group import Command
from hostd.cli.output import Item
from hostd.cli.settings import Settings
from hostd.cli.units import plain
from hostd.errors import Error

LOCAL_CHECKS_TIMEOUT_S = 120
"""`hostd doctor` mounts and runs a container to see that it can."""


@click.command(cls=Command)
@click.option(
    "--gpu",
    is_flag=True,
    help="Instead, test the free GPUs of all hosts by running real jobs on them.",
)
@click.option(
    "--lab",
    is_flag=True,
    help="Instead, run the acceptance test of the whole lab. The options below belong to it.",
)
@click.option("--dry-run", is_flag=True, help="Show the steps and their downloads, and stop.")
@click.option("--only", multiple=True, metavar="STEP[,STEP]", help="Run only these steps.")
@click.option("--skip", multiple=True, metavar="STEP[,STEP]", help="Leave these steps out.")
@click.option(
    "--device",
    type=click.Choice(["cuda", "cpu"]),
    help="Where PyTorch and the model compute (default: cuda if the lab has real GPUs).",
)
@click.option("--image", metavar="IMAGE", help="Test the PyTorch of this image, and install none.")
@click.option(
    "--model", metavar="SOURCE", help="Serve this chat model, as hostctl model serve would."
)
@click.option("--pull", metavar="REFERENCE", help="Pull this image in place of busybox.")
@click.option(
    "--time-limit",
    type=Duration(least=1, most=43_200),
    help="Give each step this time limit in place of its own, such as 20m.",
)
@click.option("--report", metavar="FILE", help="Write the report here (default: a new file).")
@click.pass_obj
def command(settings: Settings, /, gpu: bool, lab: bool, **options: Any) -> int:
    """Check this machine and the host; say how to fix what is wrong.

    Asks the daemon; when none answers, the checks of a host run here, if hostd is installed here.
    Exit status 1 when a check failed.
    """
    if lab and gpu:
        raise click.UsageError("--lab includes --gpu, so give only one of them")
    for key, value in options.items():
        if value == "" or (value and not lab):
            problem = "needs --lab" if value else "is empty"
            raise click.UsageError(f"--{key.replace('_', '-')} {problem}")
    if lab:
        from hostd.cli.trials.acceptance import try_lab
        from hostd.cli.trials.lab import Options

        return try_lab(settings, Options(**options))
    checks = []
    for check in _gpus(settings) if gpu else [_python(), *_host(settings)]:
        checks.append(check)
        if settings.output != "json":
            print_check(settings, check)
    if settings.output == "json":
        print(json.dumps({"items": checks, "next_cursor": None}, indent=2))
    return int(any(check["status"] == "fail" for check in checks))


def _gpus(settings: Settings) -> Iterator[Item]:
    from hostd.cli.trials.gpu_trial import try_gpus

    return try_gpus(settings)


def _check(name: str, status: str, found: str, why: str = "", fix: str = "") -> dict[str, str]:
    return {"id": name, "status": status, "found": found, "why": why, "fix": fix}


def _python() -> dict[str, str]:
    version = ".".join(map(str, sys.version_info[:3]))
    return _check("client", "ok", f"hostctl {__version__} on Python {version}")


def _host(settings: Settings) -> list[Item]:
    try:
        status = settings.request("GET", "/api/v1/status")
        timeout_s = 4 * settings.timeout_s  # The checks run a container.
        items = settings.client().request("GET", "/api/v1/doctor", timeout=timeout_s)["items"]
    except Error as error:
        lost = _check(
            "daemon", "fail", error.text, "every command needs it", error.hint or "hostd agent"
        )
        # A daemon that keeps this user out runs; and a host's checks need root.
        return [lost] if isinstance(error.__cause__, PermissionError) else [lost, *_local_checks()]
    return [_daemon(status), *items]


def _daemon(status: Mapping[str, Any]) -> dict[str, str]:
    found = f"hostd {status['version']}, data in {status['data_dir']}"
    if status["version"] == __version__:
        return _check("daemon", "ok", found)
    return _check(
        "daemon", "warn", found, f"hostctl is {__version__}", "install the same version on both"
    )


def _local_checks() -> list[Item]:
    beside = Path(sys.executable).with_name("hostd")
    program = str(beside) if beside.exists() else shutil.which("hostd")
    if program is None:
        return []
    try:
        done = subprocess.run(
            [program, "doctor", "--json"],
            capture_output=True,
            check=False,
            timeout=LOCAL_CHECKS_TIMEOUT_S,
        )
        items: list[Item] = json.loads(done.stdout)["items"]
    except (OSError, subprocess.TimeoutExpired, ValueError, KeyError) as error:
        return [_check("host", "warn", f"hostd doctor gave no answer: {error}")]
    return items


def print_check(settings: Settings, check: Item) -> None:
    """Print one finding; what is wrong, with its reason and a way out."""
    print(f"{_mark(settings, check['status'])}  {check['id']:16}  {plain(check['found'])}")
    if check["status"] in ("fail", "warn"):
        for name in ("why", "fix"):
            if check.get(name):
                print(f"      {name}: {plain(check[name])}")


def _mark(settings: Settings, status: str) -> str:
    colors = {"ok": 32, "warn": 33, "fail": 31}
    text = f"{status:4}"
    if status in colors and settings.has_color(sys.stdout):
        return f"\033[{colors[status]}m{text}\033[0m"
    return text
