"""What is wrong with a pool's own settings, whatever its cloud would say."""

from __future__ import annotations

import re
from collections.abc import Iterator
from ipaddress import IPv4Network
from urllib.parse import urlsplit

from msgspec import UNSET
from msgspec.structs import replace

from hostd.cloud.providers.common import failed, passed, warned
from hostd.errors import InvalidError
from hostd.model.cloud import Finding, Offer, Pool
from hostd.model.cloud_setup import AccessKey, Credentials

DAY_S = 86_400
LAUNCH_S = 1_000
"""A budget that buys less of a type cannot pay for its boot and its first lease."""
_WORD = r"[A-Za-z0-9][-\w.:/]{0,255}"
_RANGES = {
    "max": ("--max", 1, 1_000),
    "min": ("--min", 0, 1_000),
    "spare": ("--spare", 0, 1_000),
    "disk_gib": ("--disk", 1, 16_384),
    "ssh_port": ("--ssh-port", 1, 65_535),
    "peer_port": ("--peer-port", 1, 65_535),
    "idle_s": ("--idle, in seconds,", 0, 120 * DAY_S),
    "burst_after_s": ("--burst-after, in seconds,", 0, 120 * DAY_S),
    "lifetime_s": ("--lifetime, in seconds,", 3_600, 120 * DAY_S),
    "budget_day": ("--budget-day", 0.01, 1e9),
    "budget_month": ("--budget-month", 0.01, 1e9),
    "user_budget_day": ("--user-budget-day", 0.01, 1e9),
    "user_budget_month": ("--user-budget-month", 0.01, 1e9),
    "egress_price": ("--egress-price", 0, 100),
}


def _require(condition: object, text: str, hint: str | None = None) -> None:
    if not condition:
        raise InvalidError(text, hint=hint)


def checked(pool: Pool) -> Pool:
    """The pool with its networks in their usual form.

    Raises:
        InvalidError: a setting is missing or cannot be.
    """
    _require(
        re.fullmatch(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,63}", pool.name),
        f"{pool.name[:80]!r} cannot be the name of a pool",
        "use up to 64 letters, digits, _ . and -",
    )
    _require(
        pool.budget_day is not None or pool.budget_month is not None,
        "a pool needs a budget",
        "give --budget-day or --budget-month, in dollars",
    )
    for field, (option, least, most) in _RANGES.items():
        if (value := getattr(pool, field)) not in (None, UNSET):
            text = f"{option} is {value}, expected {least:.10g} to {most:.10g}"
            _require(least <= value <= most, text)
    _require(pool.min <= pool.max, f"--min is {pool.min}, more than --max {pool.max}")
    _require(
        len({22, pool.ssh_port, pool.peer_port}) == 3,
        "--ssh-port and --peer-port must differ, from each other and from the image's own 22",
    )
    _check_names(pool)
    return replace(pool, lab_addresses=tuple(dict.fromkeys(map(_network, pool.lab_addresses))))


def _check_names(pool: Pool) -> None:
    types = [each.name for each in pool.types]
    _require(types, "a pool needs a machine type", "give --type, such as g6.xlarge")
    _require(len(set(types)) == len(types), "--type names a machine type twice")
    named = {"--region": [pool.region], "--type": types, "--zone": pool.zones}
    named |= {"--subnet": pool.subnets, "--image": [pool.image] if pool.image else []}
    named["--firewall"] = [pool.firewall] if pool.firewall else []
    named["--project"] = [pool.project] if pool.project else []
    for option, words in named.items():
        _require(len(words) <= 32, f"{option} is given {len(words)} times, 32 at most")
        for word in words:
            is_word = re.fullmatch(_WORD, word, re.ASCII) and ".." not in word
            _require(is_word, f"{option} is {word[:80]!r}, which names nothing in a cloud")
    for user in pool.users:
        is_name = re.fullmatch(r"@?[^\s/@][^\s/]{0,127}", user) and user.isprintable()
        _require(is_name, f"--user is {user[:80]!r}, expected a user's name or @GROUP")
    if pool.provider == "gcp":
        _require(pool.project, "a pool on GCE needs a project", "give --project")
        is_tag = re.fullmatch(r"([a-z]([-a-z0-9]{0,61}[a-z0-9])?)?", pool.firewall)
        _require(is_tag, f"--firewall is {pool.firewall!r}, expected a network tag of GCE")
    else:
        _require(not pool.project, "--project is for GCE only")
    _require(
        re.fullmatch(r"(https?://[-\w.]+(:\d{1,5})?(/[-\w./]*)?)?", pool.endpoint_url, re.ASCII)
        and int(urlsplit(pool.endpoint_url).netloc.partition(":")[2] or 0) < 65_536,
        "--endpoint-url is no address such as https://HOST[:PORT]",
    )


def _network(text: str) -> str:
    try:
        return str(IPv4Network(text, strict=False))
    except ValueError:
        raise InvalidError(
            f"--lab-address is {text[:80]!r}, expected an IPv4 address or a network",
            hint="write 203.0.113.7 or 203.0.113.0/24",
        ) from None


def check_credentials(pool: Pool, credentials: Credentials) -> None:
    """Refuse those that cannot be right, without quoting them; InvalidError."""
    if isinstance(credentials, AccessKey):
        _require(
            re.fullmatch(r"[!-~]{1,128}", credentials.id)
            and re.fullmatch(r"[!-~]{1,256}", credentials.secret),
            "the access key or its secret is empty, or has a space or a foreign character",
            "copy both again",
        )
    else:
        _require(
            pool.endpoint_url or credentials.token_uri.startswith("https://"),
            "the token_uri of the service account is no https address",
            "give the key file unchanged",
        )


def advice(pool: Pool, offers: tuple[Offer, ...]) -> Iterator[Finding]:
    """What the pool's money buys, and whom its firewall lets in."""
    offers = tuple(sorted(offers, key=lambda each: each.price))
    for name in dict.fromkeys(each.type for each in offers):
        own = [each for each in offers if each.type == name]
        one, zones = own[0], f"{len(own)} zone{'s' * (len(own) > 1)}"
        gpus = f", {one.gpus} {one.gpu_model}" if one.gpus else ""
        size = f"{one.cpu} cores, {one.memory_mib / 1024:.4g} GiB{gpus}"
        price = f"${one.price:.4g} an hour{' on spot' * one.is_spot}"
        yield passed("type", f"{name} ({size}) costs {price}, in {zones}")
    yield from _money(pool, offers)
    for network in map(IPv4Network, pool.lab_addresses):
        if network.prefixlen < 8:
            yield warned("firewall", f"{network} lets much of the internet reach the instances")
        elif network.is_private and not pool.endpoint_url:
            hint = "instances see the lab's public address; without --lab-address it is found"
            yield warned("firewall", f"{network} is a private network", hint)


def _money(pool: Pool, offers: tuple[Offer, ...]) -> Iterator[Finding]:
    cheapest, dearest = offers[0], offers[-1]
    for field in ("budget_day", "budget_month", "user_budget_day", "user_budget_month"):
        option, budget = _RANGES[field][0], getattr(pool, field)
        for offer, level in ((cheapest, failed), (dearest, warned)) if budget else ():
            if budget < (needed := offer.price * LAUNCH_S / 3_600):
                text = f"{option} is ${budget:g}, too little to launch one {offer.type}"
                yield level("budget", text, f"give ${needed + 0.005:.2f} or more")
                break
    most = dearest.price * pool.max
    for period, budget, hours in (("day", pool.budget_day, 24), ("month", pool.budget_month, 744)):
        if budget is None:
            continue
        if (always := cheapest.price * pool.min * hours) > budget:
            text = f"--min {pool.min} costs ${always:.2f} a {period}, more than the budget"
            yield warned("budget", text, "--spare keeps room only while there is work")
        lasts = f"at most ${most:.4g} an hour, ${budget:g} a {period} last {budget / most:.1f} h"
        yield passed("budget", f"with all {pool.max} instances, {lasts}")
