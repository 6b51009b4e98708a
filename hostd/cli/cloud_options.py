"""The options of ``hostctl cloud add`` and ``set``, as the fields that the API takes."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any

import click

from hostd.cli.amounts import Duration, Size
from hostd.units import GIB

_LISTS = ("types", "zones", "subnets", "lab_addresses", "users")
_TIME = Duration(most=1e12)


def _dollars(text: str) -> float:
    if not re.fullmatch(r"\$?(\d{1,9}\.?\d*|\.\d+)", text) or not float(text.lstrip("$")):
        raise ValueError(f"{text!r} is no amount of dollars above 0, such as 50 or 0.80")
    return float(text.lstrip("$"))


def _budget(text: str) -> float | str:
    """Empty stands for none, since None is an option that was not given."""
    return "" if text in ("", "none") else _dollars(text)


def _types(text: str) -> list[dict[str, Any]]:
    found = []
    # A comma before a digit is a decimal comma, and is refused as a price.
    for each in re.split(r",(?!\d)", text):
        name, has_price, price = each.strip().partition("=")
        found.append({"name": name, "price": _dollars(price) if has_price else None})
    return found


def _words(text: str) -> list[str]:
    return text.replace(",", " ").split()


def _option(flag: str, field: str, kind: Any, metavar: str, text: str) -> Callable[[Any], Any]:
    many = field in _LISTS
    return click.option(flag, field, type=kind, metavar=metavar, multiple=many, help=text)


_OPTIONS = (
    _option(
        "--type", "types", _types, "NAME[=PRICE]", "Machine type; dollars an hour. Repeatable."
    ),
    _option("--max", "max", int, "N", "The most instances at once."),
    _option("--budget-day", "budget_day", _budget, "DOLLARS", "For a day, in UTC."),
    _option("--budget-month", "budget_month", _budget, "DOLLARS", "For a month."),
    _option("--user-budget-day", "user_budget_day", _budget, "DOLLARS", "For each user's day."),
    _option("--user-budget-month", "user_budget_month", _budget, "DOLLARS", "And month."),
    click.option("--spot/--on-demand", "is_spot", default=None, help="The market (on demand)."),
    _option("--spare", "spare", int, "N", "Free places to keep while there is work (0)."),
    _option("--min", "min", int, "N", "Instances that always run (0)."),
    _option("--idle", "idle_s", _TIME, "TIME", "An idle instance ends after this (5m)."),
    _option("--burst-after", "burst_after_s", _TIME, "TIME", "Wait so much beyond a boot (0)."),
    _option("--lifetime", "lifetime_s", _TIME, "TIME", "No instance lives longer (7d)."),
    _option("--user", "users", _words, "NAME", "A user or @GROUP that may use it (all)."),
    _option("--zone", "zones", _words, "NAME", "A zone to use (all)."),
    _option("--image", "image", str, "ID", "To boot (Ubuntu 24.04)."),
    _option(
        "--disk", "disk_gib", Size(GIB), "SIZE", "Of each instance (100G); GiB without a unit."
    ),
    _option("--subnet", "subnets", _words, "ID", "To launch in (the default network's)."),
    _option("--firewall", "firewall", str, "ID", "Your security group or tag (hostd makes one)."),
    _option("--lab-address", "lab_addresses", _words, "NETWORK", "The lab's public one (found)."),
    _option("--ssh-port", "ssh_port", int, "PORT", "On instances, for the bootstrap (7422)."),
    _option("--peer-port", "peer_port", int, "PORT", "On instances, for the lab's hosts (7423)."),
    click.option("--profile", metavar="NAME", help="AWS profile with the access key."),
    click.option("--key-file", metavar="FILE", help="JSON key of Google's service account."),
)


def pool_options(command: Any) -> Any:
    """Add them to a command."""
    for option in reversed(_OPTIONS):
        command = option(command)
    return command


def fields_of(options: Mapping[str, Any]) -> dict[str, Any]:
    """Of the options that were given. An empty value empties a list, or takes a budget away."""
    fields = {key: value for key, value in options.items() if value not in (None, ())}
    for key, value in fields.items():
        if key in _LISTS:
            fields[key] = [each for given in value for each in given]
        elif "budget" in key:
            fields[key] = value or None
    return fields
