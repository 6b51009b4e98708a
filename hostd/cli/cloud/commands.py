"""hostctl cloud: add, list, show, set, pause, resume, remove, check, policy, bake, costs."""

from __future__ import annotations

import json
import sys
from typing import Any
from urllib.parse import quote

import click

from hostd import errors
from hostd.cli.cloud import cloud_keys, cloud_view
from hostd.cli.cloud.cloud_options import fields_of, pool_options
from hostd.cli.group import CommandGroup
from hostd.cli.output import Item, print_list, print_record
from hostd.cli.settings import Settings
from hostd.cli.units import plain

CLOUD = "/api/v1/cloud"
PROVIDERS = click.Choice(("aws", "gcp"))
CLOUD_TIMEOUT_S = 300.0
"""For a request in which the leader asks the cloud many things."""


def _path(name: str, kind: str = "pools") -> str:
    if not name.strip("."):
        raise click.UsageError(f"{name!r} is no name")
    return f"{CLOUD}/{kind}/{quote(name, safe='', errors='replace')}"


def _say(settings: Settings, text: str) -> None:
    if not settings.quiet:
        sys.stdout.flush()
        click.echo(plain(text), err=True)


def _ask(settings: Settings, method: str, path: str, body: object = None) -> Any:
    timeout_s = max(settings.timeout_s, CLOUD_TIMEOUT_S)
    return settings.client().request(method, path, body, timeout=timeout_s)


def _print_setup(settings: Settings, setup: Item, verb: str) -> None:
    if settings.output == "table":
        for finding in setup["findings"]:
            cloud_view.print_finding(settings, finding)
    print_record(settings, {"id": setup["name"], **setup}, [(verb, setup["name"])])


def _follow(settings: Settings, path: str, body: object = None) -> None:
    """Print the events of a check or a bake, and raise its failure."""
    events = []
    for event in settings.client().lines("POST", path, body):
        events.append(event)
        if settings.output == "jsonl":
            print(json.dumps(event))
        elif settings.output == "table" and event["type"] == "finding":
            cloud_view.print_finding(settings, event["finding"])
        elif settings.output == "table" and event["type"] == "step":
            cloud_view.print_step(event["text"])
        sys.stdout.flush()
    if settings.output == "json":
        print(json.dumps({"items": events, "next_cursor": None}, indent=2))
    if not events or events[-1]["type"] not in ("done", "failed"):
        raise errors.ConnectionError(
            "the leader's answer broke off", hint="hostd ends what was launched: hostctl cloud list"
        )
    if events[-1]["type"] == "failed":
        raise errors.from_problem(events[-1]["problem"])


@click.group(cls=CommandGroup)
def command() -> None:
    """Let the leader launch cloud instances when the lab is full."""


@command.command("add")
@click.argument("name")
@click.option("--provider", type=PROVIDERS, required=True, help="EC2 or Compute Engine.")
@click.option(
    "--region",
    metavar="NAME",
    help="The region, such as us-east-1 (default: that of the AWS profile).",
)
@click.option("--project", metavar="ID", help="The GCE project (default: that of the key file).")
@pool_options
@click.option(
    "--endpoint-url",
    metavar="URL",
    help="Send all requests for the cloud's API to this address instead.",
)
@click.option(
    "--launch",
    is_flag=True,
    help="Then test the pool by launching an instance, which costs a few cents.",
)
@click.pass_obj
def add_pool(
    settings: Settings, /, profile: str | None, key_file: str | None, launch: bool, **options: Any
) -> None:
    """Check and add a pool. It needs --type, --max, and --budget-day or --budget-month.

    The credentials are taken from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, an AWS profile, or
    GOOGLE_APPLICATION_CREDENTIALS. The cluster's members keep them in a file for root only.
    """
    fields = fields_of(options)
    budget = fields.get("budget_day") or fields.get("budget_month")
    needed = {"--type": "types" in fields, "--max": "max" in fields}
    needed["--budget-day or --budget-month"] = bool(budget)
    if missing := [option for option, is_given in needed.items() if not is_given]:
        raise click.UsageError(f"a pool needs {' and '.join(missing)}")
    found = cloud_keys.find(fields["provider"], profile=profile, key_file=key_file)
    fields = {"region": found.region, "project": found.project, **fields}
    if not fields["region"]:
        raise click.UsageError("a pool needs --region")
    _say(settings, f"checking {fields['region']} with the key from {found.source}")
    setup = _ask(settings, "POST", f"{CLOUD}/pools", {**fields, "credentials": found.credentials})
    _print_setup(settings, setup, "added")
    if launch:
        _follow(settings, f"{_path(setup['name'])}/check", {"launch": True})
    else:
        _say(settings, f"`hostctl cloud check {setup['name']} --launch` proves it for cents")


@command.command("list")
@click.pass_obj
def list_pools(settings: Settings) -> None:
    """List the pools with their instances and spending."""
    reply = settings.request("GET", f"{CLOUD}/pools")
    reply["items"] = [{"id": each["pool"]["name"], **each} for each in reply["items"]]
    print_list(settings, reply, cloud_view.POOLS)


@command.command("show")
@click.argument("name")
@click.argument("launch", required=False)
@click.pass_obj
def show_pool(settings: Settings, name: str, launch: str | None) -> None:
    """Show a pool and its launches; or one launch, with its phases and console."""
    info = settings.request("GET", _path(name))
    if launch is None:
        cloud_view.print_pool(settings, info)
        return
    begun = [each["id"] for each in info["launches"] if each["id"].startswith(launch)]
    path = _path(begun[0] if len(begun) == 1 else launch, "launches")
    cloud_view.print_launch(settings, settings.request("GET", path))


@command.command("set")
@click.argument("name")
@pool_options
@click.option(
    "--credentials", "renews", is_flag=True, help="Read the credentials again, as cloud add does."
)
@click.pass_obj
def set_pool(
    settings: Settings,
    /,
    name: str,
    profile: str | None,
    key_file: str | None,
    renews: bool,
    **options: Any,
) -> None:
    """Change a pool. A list replaces the one it has; an empty value means the default."""
    fields = fields_of(options)
    if renews or profile is not None or key_file is not None:
        provider = settings.request("GET", _path(name))["pool"]["provider"]
        found = cloud_keys.find(provider, profile=profile, key_file=key_file)
        fields["credentials"] = found.credentials
    if not fields:
        raise click.UsageError("say what to set, such as --max or --budget-day")
    _print_setup(settings, _ask(settings, "PATCH", _path(name), fields), "changed")


@command.command("pause")
@click.argument("name")
@click.pass_obj
def pause_pool(settings: Settings, name: str) -> None:
    """Launch nothing more; instances end when they are idle."""
    _print_setup(settings, settings.change("PATCH", _path(name), {"is_paused": True}), "paused")


@command.command("resume")
@click.argument("name")
@click.pass_obj
def resume_pool(settings: Settings, name: str) -> None:
    """Allow launches again, whether you or hostd paused the pool."""
    _print_setup(settings, settings.change("PATCH", _path(name), {"is_paused": False}), "resumed")


@command.command("remove")
@click.argument("name")
@click.option(
    "--force",
    is_flag=True,
    help="Remove the pool even while work runs there. That work restarts elsewhere.",
)
@click.pass_obj
def remove_pool(settings: Settings, name: str, force: bool) -> None:
    """Terminate a pool's instances, then forget it and its credentials."""
    if not settings.yes and sys.stdin.isatty():
        click.confirm(f"Remove pool {name} and terminate its instances?", abort=True, err=True)
    info = _ask(settings, "DELETE", f"{_path(name)}?force={force}")
    print_record(settings, {"id": name, **info}, [("removing", name)])
    _say(settings, "`hostctl cloud list` shows it until the cloud lists no instance of it")
    _say(settings, f"its firewall {info['pool']['firewall']} stays there, and costs nothing")
    for image in sorted({each["image"] for each in info["offers"] if each["is_baked"]}):
        _say(settings, f"its image {image} stays too, and is billed until you delete it")


@command.command("check")
@click.argument("name")
@click.option(
    "--launch",
    is_flag=True,
    help="Also launch an instance that joins, runs a container and powers off. Costs cents.",
)
@click.pass_obj
def check_pool(settings: Settings, name: str, launch: bool) -> None:
    """Check a pool's key, rights, quotas, types, prices and firewall."""
    _follow(settings, f"{_path(name)}/check", {"launch": launch})


@command.command("policy")
@click.argument("provider", type=PROVIDERS)
@click.option(
    "--run-only", is_flag=True, help="Omit the permissions for the firewall and for baking images."
)
@click.pass_obj
def show_policy(settings: Settings, provider: str, run_only: bool) -> None:
    """Print the minimum permissions that hostd needs, as an AWS IAM policy or a Google role."""
    policy = settings.request("GET", f"{CLOUD}/policy/{provider}?setup={not run_only}")
    print(json.dumps(policy, indent=None if settings.output == "jsonl" else 2))


@command.command("bake")
@click.argument("name")
@click.pass_obj
def bake_pool(settings: Settings, name: str) -> None:
    """Make images with this version of hostd, so that a pool's instances are ready sooner."""
    _follow(settings, f"{_path(name)}/bake")


@command.command("costs")
@click.option("--user", metavar="NAME", help="Show only this user, in addition to the pools.")
@click.option("--days", "by_day", is_flag=True, help="Show the cost of each day.")
@click.pass_obj
def show_costs(settings: Settings, user: str | None, by_day: bool) -> None:
    """Show what pools and users have spent, against their budgets."""
    query = f"?user={quote(user, safe='', errors='replace')}" if user else ""
    costs = settings.request("GET", f"{CLOUD}/costs{query}")
    if settings.output != "table":
        print(json.dumps(costs, indent=2 if settings.output == "json" else None))
        return
    cloud_view.print_costs(costs, by_day=by_day)
    _say(settings, "hours and traffic to the lab, in UTC; (+) is reserved; disks are extra")
