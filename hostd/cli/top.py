"""hostctl top: what the hosts do now, as the overview of the web UI shows it."""

from __future__ import annotations

import sys
import time

import click

from hostd.cli.group import Command
from hostd.cli.output import Columns, Item, print_record, print_table
from hostd.cli.settings import Settings, is_terminal
from hostd.cli.units import size
from hostd.shared.terminal_text import unguarded

EVERY_S = 2.0
CLEAR = "\x1b[H\x1b[J"
"""To the first line, and nothing below it (ECMA-48)."""


def _used(usage: Item | None, what: str) -> str:
    if usage is None:
        return "-"
    total = usage[f"{what}_bytes"]
    return f"{size(total - usage[f'{what}_free_bytes'])} of {size(total)}"


def _cpus(usage: Item | None) -> str:
    return f"{usage['cpu_used']:.1f} of {usage['cpu_count']}" if usage else "-"


def _gpus(usage: Item | None) -> str:
    if not usage or not usage["gpus"]:
        return "-"
    busy = sum(use["busy_pct"] for use in usage.get("gpu_use", {}).values()) / 100
    return f"{busy:.1f} of {len(usage['gpus'])}"


HOSTS: Columns = (
    ("HOST", lambda item: item["name"]),
    ("STATE", lambda item: item["state"] if item["is_connected"] else "unreachable"),
    (">CPUS BUSY", lambda item: _cpus(item["usage"])),
    (">MEMORY USED", lambda item: _used(item["usage"], "memory")),
    (">DISK USED", lambda item: _used(item["usage"], "disk")),
    (">GPUS BUSY", lambda item: _gpus(item["usage"])),
)
FUNCTIONS: Columns = (
    ("FUNCTION", lambda item: f"{item['app']}.{item['name']}"),
    (">CONTAINERS", lambda item: str(item["containers"])),
    (">RUNNING", lambda item: str(item["inputs_running"])),
    (">WAITING", lambda item: str(item["inputs_queued"])),
)


@click.command(cls=Command)
@click.pass_obj
def command(settings: Settings) -> None:
    """Show how busy hosts and functions are, live."""
    is_live = is_terminal(sys.stdout) and settings.output == "table"
    while True:
        _show(settings, CLEAR if is_live else "")
        if not is_live:
            return
        time.sleep(EVERY_S)


def _show(settings: Settings, before: str) -> None:
    hosts = settings.request("GET", "/api/v1/hosts")["items"]
    apps = settings.request("GET", "/api/v1/apps")["items"]
    functions = [
        {**function, "app": app["name"]}
        for app in apps
        for function in app["functions"]
        if function["containers"] or function["inputs_queued"]
    ]
    if settings.output != "table":
        print_record(settings, {"id": "top", "hosts": hosts, "functions": functions}, [])
        return
    print(before, end="", file=unguarded(sys.stdout))
    print_table(HOSTS, hosts)
    if functions:
        print()
        print_table(FUNCTIONS, sorted(functions, key=lambda each: -each["inputs_queued"]))
