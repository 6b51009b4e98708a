"""The options of ``hostctl cloud add`` and ``set``, as the fields that the API takes."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any

import click

from hostd.cli.amounts import Duration, Size
from hostd.shared.units import GIB

_LISTS = ("types", "zones", "subnets", "lab_addresses", "users")
_TIME = Duration(most=1e12)


def _dollars(text: str) -> float:
    if not re.fullmatch(r"\$?(\d{1,9}\.?\d*|\.\d+)", text) or not float(text.lstrip("$")):
        raise ValueError(f"{text!r} is no amount of dollars above 0, such as 50 or 0.80")
    return float(text.lstrip("$"))


def _budget(text: str) -> float | str:
    """Empty stands for none, since None is an option that was not given."""
    return "" if text in ("", "none") else _dollars(text)


def _price(text: str) -> float:
    """Traffic may be free, as with a waiver for universities."""
    return 0.0 if re.fullmatch(r"\$?0+\.?0*", text) else _dollars(text)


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
        "--type",
        "types",
        _types,
        "NAME[=PRICE]",
        "A machine type, optionally with its price in dollars an hour; repeatable.",
    ),
    _option("--max", "max", int, "N", "The most instances at once."),
    _option(
        "--budget-day",
        "budget_day",
        _budget,
        "DOLLARS",
        "The pool's budget for a day, counted in UTC.",
    ),
    _option("--budget-month", "budget_month", _budget, "DOLLARS", "The pool's budget for a month."),
    _option(
        "--user-budget-day", "user_budget_day", _budget, "DOLLARS", "Each user's budget for a day."
    ),
    _option(
        "--user-budget-month",
        "user_budget_month",
        _budget,
        "DOLLARS",
        "Each user's budget for a month.",
    ),
    _option(
        "--egress-price",
        "egress_price",
        _price,
        "DOLLARS",
        "The price of a GB that instances send to the lab (default: 0.09 on EC2, 0.12 on GCE).",
    ),
    click.option(
        "--spot/--on-demand",
        "is_spot",
        default=None,
        help="Launch spot or on-demand instances (default: on demand).",
    ),
    _option(
        "--spare",
        "spare",
        int,
        "N",
        "Keep room for N more requests while there is any work (default: 0).",
    ),
    _option("--min", "min", int, "N", "The number of instances that always run (default: 0)."),
    _option(
        "--idle",
        "idle_s",
        _TIME,
        "TIME",
        "Terminate an instance that has been idle this long (default: 5m).",
    ),
    _option(
        "--burst-after",
        "burst_after_s",
        _TIME,
        "TIME",
        "Launch only for work that would wait longer than a boot plus this (default: 0).",
    ),
    _option(
        "--lifetime", "lifetime_s", _TIME, "TIME", "The maximum age of an instance (default: 7d)."
    ),
    _option(
        "--user",
        "users",
        _words,
        "NAME",
        "A user or @GROUP that may use the pool (default: all users).",
    ),
    _option("--zone", "zones", _words, "NAME", "A zone to launch in (default: all zones)."),
    _option("--image", "image", str, "ID", "The machine image to boot (default: Ubuntu 24.04)."),
    _option(
        "--disk",
        "disk_gib",
        Size(GIB),
        "SIZE",
        "The disk size of each instance (default: 100G). A number alone is GiB.",
    ),
    _option(
        "--subnet",
        "subnets",
        _words,
        "ID",
        "A subnet to launch in (default: those of the default network).",
    ),
    _option(
        "--firewall",
        "firewall",
        str,
        "ID",
        "Your own security group or network tag (default: hostd creates one).",
    ),
    _option(
        "--lab-address",
        "lab_addresses",
        _words,
        "NETWORK",
        "A public address of the lab that the firewall admits (default: detected).",
    ),
    _option(
        "--ssh-port",
        "ssh_port",
        int,
        "PORT",
        "The SSH port on instances, used to set them up (default: 7422).",
    ),
    _option(
        "--peer-port",
        "peer_port",
        int,
        "PORT",
        "The port on instances to which the lab's hosts connect (default: 7423).",
    ),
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
