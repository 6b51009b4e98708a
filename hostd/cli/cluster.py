"""hostctl cluster: members, leader, transfer-leader, policy, set, check."""

from __future__ import annotations

import json

import click

from hostd.cli.doctor import print_check
from hostd.cli.group import CommandGroup
from hostd.cli.output import Columns, print_list, print_record
from hostd.cli.settings import Settings

MEMBERS = "/api/v1/cluster/members"
POLICY = "/api/v1/cluster/policy"
SWITCHES = ("ownership", "preemption", "slurm")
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
    """Look at the replicated state: members, leader, safety."""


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
@click.argument("switch", type=click.Choice(SWITCHES))
@click.argument("value", type=click.Choice(("on", "off")))
@click.pass_obj
def set_policy(settings: Settings, switch: str, value: str) -> None:
    """Turn ownership, preemption or Slurm's commands on or off, for the whole cluster.

    Without ownership, everything is shared: every user may stop, enter and delete the work of
    others, and use their secrets. Without preemption the queue stops no running job to make room.
    With slurm all Unix users of the hosts may run jobs as themselves, with sbatch and srun.
    """
    _print_policy(settings, settings.request("PATCH", POLICY, {switch: value == "on"}))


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
