"""hostctl notify: set, show, unset, test."""

from __future__ import annotations

from typing import Any

import click

from hostd.cli.group import CommandGroup
from hostd.cli.output import Columns, print_list, print_record
from hostd.cli.settings import Settings
from hostd.cli.units import moment

OWN = "/api/v1/notifications"
TRIAL_TIMEOUT_S = 90
TRIALS: Columns = (
    ("TARGET", lambda item: item["target"]),
    ("RESULT", lambda item: item["failure"] or "sent"),
)


@click.group(cls=CommandGroup)
def command() -> None:
    """Choose where notifications about your jobs are sent."""


@command.command("set")
@click.argument("targets", nargs=-1, required=True, metavar="[EVENTS=]ADDRESS...")
@click.pass_obj
def set_default(settings: Settings, targets: tuple[str, ...]) -> None:
    """Set your default, for all your jobs without --notify.

    ADDRESS is a mail address, the URL of a webhook, or slack:URL. EVENTS are end, failure and
    preemption, separated by commas. By default you are notified of all three.
    """
    _print(settings, settings.request("PUT", OWN, {"targets": list(targets)}))


@command.command("unset")
@click.pass_obj
def unset_default(settings: Settings) -> None:
    """Remove your default."""
    _print(settings, settings.request("PUT", OWN, {"targets": []}))


@command.command("show")
@click.pass_obj
def show(settings: Settings) -> None:
    """Show your default, and the notifications that have not reached you."""
    _print(settings, settings.request("GET", OWN))


@command.command("test")
@click.argument("targets", nargs=-1, metavar="[ADDRESS]...")
@click.pass_obj
def send_trial(settings: Settings, targets: tuple[str, ...]) -> int:
    """Send a test message to these addresses, or to your default.

    The exit status is 1 if a delivery failed.
    """
    wanted = {"targets": list(targets)}
    reply = settings.client().request("POST", OWN + "/test", wanted, timeout=TRIAL_TIMEOUT_S)
    print_list(settings, reply, TRIALS)
    return int(any(item["failure"] for item in reply["items"]))


def _print(settings: Settings, record: Any) -> None:
    lines = [("default", text) for text in record["targets"] or ["none"]]
    for each in record["failures"]:
        more = f" and {each['count'] - 1:,} more" if each["count"] > 1 else ""
        what = f"{each['job_id']}{more} to {each['target']}: {each['reason']}"
        when = moment(each["at_us"]).partition(".")[0]
        if each["is_given_up"]:
            lines.append(("given up", f"{what}; at {when}"))
        else:
            lines.append(("not sent", f"{what}; next try at {when}"))
    print_record(settings, {"id": "notifications", **record}, lines)
