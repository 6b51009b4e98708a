"""Pools, launches, findings and costs as text."""

from __future__ import annotations

from hostd.cli.doctor import print_check
from hostd.cli.output import Columns, Item, print_record, print_table
from hostd.cli.settings import Settings
from hostd.cli.units import age, duration, plain, size


def _dollars(amount: float) -> str:
    return f"${amount:.4f}" if 0 < amount < 0.01 else f"${amount:,.2f}"


def _use(use: Item) -> str:
    text = _dollars(use["spent"])
    text += f" (+{_dollars(use['reserved'])})" if use["reserved"] >= 0.005 else ""
    return text + (f" of {_dollars(use['budget'])}" if use["budget"] else "")


def _where(pool: Item) -> str:
    return " ".join(filter(None, (pool["provider"], pool["project"], pool["region"])))


def _types(pool: Item) -> str:
    return ", ".join(each["name"] for each in pool["types"]) + " (spot)" * bool(pool["is_spot"])


def _time(seconds: float) -> str:
    return duration(seconds * 1e6)


POOLS: Columns = (
    ("POOL", lambda item: item["pool"]["name"]),
    ("WHERE", lambda item: _where(item["pool"])),
    ("TYPES", lambda item: _types(item["pool"])),
    ("STATE", lambda item: item["state"].replace("_", " ")),
    (">INSTANCES", lambda item: f"{item['instances']}/{item['pool']['max']}"),
    (">AN HOUR", lambda item: _dollars(item["price"])),
    ("TODAY", lambda item: _use(item["day"])),
    ("THIS MONTH", lambda item: _use(item["month"])),
)
_LAUNCHES: Columns = (
    ("LAUNCH", lambda item: item["id"]),
    ("PHASE", lambda item: item["phase"]),
    ("TYPE", lambda item: item["offer"]["type"]),
    ("ZONE", lambda item: item["offer"]["zone"]),
    (">AGE", lambda item: age(item["created_at_us"])),
    (">CONTAINERS", lambda item: str(item["containers"])),
    (">COST", lambda item: _dollars(item["cost"])),
    ("WHY", lambda item: item["reason"]),
)
_SPENDING: Columns = (
    ("POOL", lambda item: item["pool"]),
    ("USER", lambda item: item["user"] or "(all)"),
    ("TODAY", lambda item: _use(item["day"])),
    ("THIS MONTH", lambda item: _use(item["month"])),
    (">SENT TO LAB", lambda item: "" if item["user"] else size(item["sent"])),
)
_DAYS: Columns = (
    ("DAY", lambda item: item["day"]),
    ("POOL", lambda item: item["pool"]),
    (">COST", lambda item: _dollars(item["dollars"])),
)


def print_finding(settings: Settings, finding: Item) -> None:
    """As ``doctor`` prints its own."""
    status = {"ok": "ok", "warning": "warn", "error": "fail"}[finding["level"]]
    check = {"id": finding["subject"], "found": finding["text"], "fix": finding["hint"]}
    print_check(settings, {**check, "status": status})


def _link(info: Item) -> list[tuple[str, str]]:
    rate = info["link_bytes_per_s"]
    return [
        ("link", f"{size(rate)}/s from the lab" if rate else "not measured yet"),
        ("traffic", f"${info['egress_price']:g} for each GB to the lab"),
    ]


def print_pool(settings: Settings, info: Item) -> None:
    """Its settings and spending, then its launches."""
    pool, offers = info["pool"], info["offers"]
    prices = {each["type"]: each["price"] for each in sorted(offers, key=lambda o: -o["price"])}
    images = {each["image"] + " (baked)" * each["is_baked"] for each in offers}
    own = (("a day", pool["user_budget_day"]), ("a month", pool["user_budget_month"]))
    ports = f"ports {pool['ssh_port']} and {pool['peer_port']}"
    lines = [
        ("pool", pool["name"]),
        ("state", ": ".join(filter(None, (info["state"].replace("_", " "), info["reason"])))),
        ("where", f"{_where(pool)} {pool['endpoint_url']}"),
        ("zones", ", ".join(sorted({each["zone"] for each in offers}))),
        ("types", ", ".join(f"{name} ${price:.4g} an hour" for name, price in prices.items())),
        ("market", "spot" if pool["is_spot"] else "on demand"),
        ("image", f"{', '.join(sorted(images))}; disk {pool['disk_gib']} GiB"),
        ("firewall", f"{pool['firewall']}: {ports} from {', '.join(pool['lab_addresses'])}"),
        ("instances", f"{info['instances']}; min {pool['min']}, max {pool['max']}"),
        ("spare", pool["spare"]),
        ("boot", f"about {_time(info['boot_s'])}; burst after {_time(pool['burst_after_s'])} more"),
        *_link(info),
        ("ends", f"idle for {_time(pool['idle_s'])}, or after {_time(pool['lifetime_s'])}"),
        ("today", _use(info["day"])),
        ("this month", _use(info["month"])),
        ("users", ", ".join(pool["users"]) or "all"),
        *(("each user", f"{_dollars(amount)} {period}") for period, amount in own if amount),
        *(("resting", f"{r['type']} in {r['zone']}: {r['reason']}") for r in info["rests"]),
    ]
    print_record(settings, {"id": pool["name"], **info}, lines)
    if settings.output == "table" and info["launches"]:
        print()
        print_table(_LAUNCHES, info["launches"])


def print_launch(settings: Settings, launch: Item) -> None:
    """With the time of each phase and step, and the console of one that failed."""
    lines = [(title.lstrip(">").lower(), show(launch)) for title, show in _LAUNCHES]
    lines += [
        ("for", launch["user"] if launch["purpose"] == "work" else launch["purpose"]),
        ("instance", f"{launch['instance_id']} {launch['public_address']}"),
        ("host", launch["host_id"]),
        ("sent to lab", size(launch["sent_to_lab_bytes"])),
    ]
    for each in sorted(launch["phases"] + launch["steps"], key=lambda each: each["at_us"]):
        lines.append((f"  {each['name']}", _time((each["at_us"] - launch["created_at_us"]) / 1e6)))
    lines += [("console", line) for line in launch["console"].splitlines()]
    print_record(settings, launch, lines)


def print_costs(costs: Item, *, by_day: bool) -> None:
    """Of each pool and its users, or of each day."""
    if by_day:
        print_table(_DAYS, costs["days"])
        return
    sent = costs["sent_to_lab_bytes"]
    print_table(_SPENDING, [{**s, "sent": sent.get(s["pool"], 0)} for s in costs["spending"]])


def print_step(text: str) -> None:
    """Below the findings, in their second column."""
    print(f"      {plain(text)}")
