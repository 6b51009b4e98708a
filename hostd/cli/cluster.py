"""hostctl cluster: members, leader, transfer-leader, policy, set, unset, settings, check."""

from __future__ import annotations

import json
import sys
import time
from typing import TYPE_CHECKING

import click

from hostd.cli.doctor import print_check
from hostd.cli.group import CommandGroup
from hostd.cli.output import Columns, ColumnsOf, print_list, print_notes, print_record
from hostd.cli.settings import Settings, is_terminal
from hostd.sdk.api import routes
from hostd.sdk.text_files import read_stdin

if TYPE_CHECKING:
    from hostd.sdk.api.replies import LabSetting

MEMBERS = "/api/v1/cluster/members"
POLICY = "/api/v1/cluster/policy"
SWITCHES = ("ownership", "preemption", "slurm", "function_preemption")
LEADER = "/api/v1/cluster/leader"
COLUMNS: Columns = (
    ("MEMBER", lambda item: item["id"]),
    ("ROLE", lambda item: "leader" if item["is_leader"] else item["role"]),
    ("HERE", lambda item: "yes" if item["is_here"] else "-"),
    (">BEHIND", lambda item: f"{item['behind']:,}"),
    (">SILENT", lambda item: f"{item['silent_s']:.1f} s"),
)


@click.group(cls=CommandGroup)
def command() -> None:
    """Change the lab's settings, and check its members."""


@command.command("members")
@click.pass_obj
def list_members(settings: Settings) -> None:
    """List the hosts that hold a copy of the replicated state."""
    print_list(settings, settings.request("GET", MEMBERS), COLUMNS)


@command.command("leader")
@click.pass_obj
def show_leader(settings: Settings) -> None:
    """Show which member leads."""
    _print_leader(settings, settings.request("GET", LEADER))


@command.command("transfer-leader")
@click.argument("member", default="")
@click.pass_obj
def transfer_leader(settings: Settings, member: str) -> None:
    """Hand the leadership to a voting member, by default the most up-to-date one."""
    _print_leader(settings, settings.request("PUT", LEADER, {"member": member}))


def _print_leader(settings: Settings, record: dict[str, object]) -> None:
    lines = [("leader", record["member"] or "nobody"), ("term", record["term"])]
    print_record(settings, {"id": record["member"], **record}, lines)


@command.command("policy")
@click.pass_obj
def show_policy(settings: Settings) -> None:
    """Show whether ownership, preemption and Slurm's commands are on."""
    _print_policy(settings, settings.request("GET", POLICY))


@command.command("set")
@click.argument("key")
@click.argument("value")
@click.pass_obj
def set_setting(settings: Settings, key: str, value: str) -> None:
    """Change a setting for all hosts, such as limits.job_days 90.

    hostctl cluster settings lists the keys. With - as VALUE, the value is asked for or read from
    standard input, which keeps a password out of the shell's history.

    Four switches take on or off. Without ownership, everything is shared: every user may stop,
    enter and delete the work of others, and use their secrets. Without preemption the queue stops
    no running job to make room, and without function_preemption no container of a function. With
    slurm all Unix users of the hosts may run jobs as themselves, with sbatch and srun.
    """
    if key in SWITCHES:
        if value not in ("on", "off"):
            raise click.UsageError(f"{key} is {value!r}, expected on or off")
        _print_policy(settings, settings.request("PATCH", POLICY, {key: value == "on"}))
        return
    if value == "-":
        value = _read_value(key)
    _confirm_deletion(settings, key, value)
    _print_setting(settings, settings.api.call(routes.change_setting(key, body={"value": value})))


def _confirm_deletion(settings: Settings, key: str, value: str | None) -> None:
    """Ask on a terminal before a shorter retention deletes anything."""
    if not key.endswith("_days") or settings.yes or not is_terminal(sys.stdin):
        return
    effect = settings.api.call(routes.show_setting_effect(key, value=value))
    if effect["deletes"]:
        click.confirm(f"{effect['text'].capitalize()}. Go on?", abort=True, err=True)


def _read_value(key: str) -> str:
    if sys.stdin.isatty():
        return str(click.prompt(key, hide_input=True, err=True))
    if not (value := read_stdin().rstrip("\r\n")):
        raise click.UsageError(f"standard input has no value for {key}")
    return value


@command.command("unset")
@click.argument("key")
@click.pass_obj
def unset_setting(settings: Settings, key: str) -> None:
    """Return a setting of the lab to its default."""
    _confirm_deletion(settings, key, None)
    _print_setting(settings, settings.api.call(routes.unset_setting(key)))


def _print_setting(settings: Settings, setting: LabSetting) -> None:
    print_record(settings, setting, [(setting["id"], setting["value"] or '""')])
    print_notes(settings, setting["notes"])


@command.command("settings")
@click.pass_obj
def list_settings(settings: Settings) -> None:
    """List the lab's settings: the value in effect, where it comes from, and who changed it."""
    page = settings.api.call(routes.list_settings())
    columns: ColumnsOf[LabSetting] = (
        ("KEY", lambda item: item["id"]),
        ("VALUE", lambda item: item["in_effect"] or '""'),
        ("CHANGED", _last_change),
        ("FROM", _sources),
    )
    print_list(settings, page, columns)
    print_notes(settings, [note for item in page["items"] for note in item["notes"]])


def _last_change(setting: LabSetting) -> str:
    if not setting["changed_by"]:
        return "-"
    when = time.strftime("%Y-%m-%d %H:%M", time.localtime(setting["changed_at_us"] / 1e6))
    return f"{when} by {setting['changed_by']}"


def _sources(setting: LabSetting) -> str:
    if not setting["hosts"] and setting["value"] == setting["in_effect"]:
        return setting["source"]
    values = [(f"{each['host']} ({each['source']})", each["value"]) for each in setting["hosts"]]
    values.append((setting["source"], setting["value"]))
    return "; ".join(f"{source}: {value or 'empty'}" for source, value in values)


def _print_policy(settings: Settings, record: dict[str, object]) -> None:
    lines = [(name, "on" if record.get(name) else "off") for name in SWITCHES]
    print_record(settings, {"id": "policy", **record}, lines)


@command.command("check")
@click.pass_obj
def check_cluster(settings: Settings) -> int:
    """Report how many hosts may fail without harm, and any problems.

    Exit status 1 when a check failed.
    """
    reply = settings.request("GET", "/api/v1/cluster/check?fresh=1")
    if settings.output == "json":
        print(json.dumps(reply, indent=2))
    else:
        for check in reply["items"]:
            print_check(settings, check)
    return int(any(check["status"] == "fail" for check in reply["items"]))
