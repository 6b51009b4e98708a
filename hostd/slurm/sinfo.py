"""sinfo: the partitions and their hosts."""

from __future__ import annotations

import os
import time

from hostd.slurm import CommandError
from hostd.slurm.arguments import Table
from hostd.slurm.columns import Format, show
from hostd.slurm.notation import duration_text, hosts_of, hosts_text

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from hostd.slurm.client import Client, Record
    from hostd.slurm.columns import Fields

TABLE = Table(
    "sinfo",
    "[OPTIONS]",
    """
partition p NAMES | only these partitions
nodes n HOSTS | only these hosts
states t STATES | only hosts in these states
Node N | a line for each host and partition
long l | with more columns
summarize s | a line for each partition
list-reasons R | the hosts that take no work, and why
format o FORMAT | such as "%P %N %G"
Format O FIELDS | such as nodelist,gres:30,gresused
noheader h | without the heading
all a | has no effect: no partition is hidden
exact e | has no effect: hosts that differ have lines of their own
clusters M NAMES | has no effect: there is one cluster
""",
)
DEFAULT_PARTITION = "all"
STATES = {
    **{"idle": "idle", "mixed": "mix", "allocated": "alloc"},
    **{"draining": "drng", "drained": "drain", "down": "down"},
}
_FORMATS = {
    "": "%#P %.5a %.10l %.6D %.6t %N",
    "long": "%#P %.5a %.10l %.10s %.4r %.8h %.10g %.6D %.11T %N",
    "Node": "%#N %.6D %.9P %6t",
    "Node long": "%#N %.6D %.9P %.11T %4c %.8z %.6m %.8d %.6w %.8f %20E",
    "summarize": "%#P %.5a %.10l %.16F %N",
    "list-reasons": "%20E %9u %19H %N",
}


def gres_text(gpus: dict[str, int]) -> str:
    """``gpu:a100:4`` for GPUs by model."""
    return ",".join(f"gpu:{model}:{count}" for model, count in gpus.items()) or "(null)"


def _counts(row: Record) -> list[int]:
    """Hosts that are allocated, idle, and neither; and all."""
    states = [node["state"] for node in row["nodes"]]
    busy, idle = sum(map(states.count, ("mixed", "allocated", "draining"))), states.count("idle")
    return [busy, idle, len(states) - busy - idle, len(states)]


def _cores(row: Record) -> str:
    held, total = (sum(node[key] for node in row["nodes"]) for key in ("cpus_held", "cpus"))
    idle = sum(n["cpus"] - n["cpus_held"] for n in row["nodes"] if n["state"] in ("idle", "mixed"))
    return f"{held}/{idle}/{total - held - idle}/{total}"


def _fixed(text: str) -> Callable[[Record], str]:
    return lambda _: text


def _starred(row: Record) -> str:
    return f"{row['partition']}{'*' * row['is_default']}"


def _limit(row: Record) -> str:
    return duration_text(row["limit_s"], is_short=True) if row["limit_s"] else "infinite"


def _default_time(row: Record) -> str:
    return duration_text(row["default_s"], is_short=True) if row["default_s"] else "n/a"


_OF_ALL: Fields = (
    ("D", "nodes", "NODES", lambda row: len(row["nodes"])),
    ("N", "nodelist", "NODELIST", lambda row: hosts_text([node["name"] for node in row["nodes"]])),
    ("F", "nodeaiot", "NODES(A/I/O/T)", lambda row: "/".join(map(str, _counts(row)))),
    ("A", "nodeai", "NODES(A/I)", lambda row: "/".join(map(str, _counts(row)[:2]))),
    ("C", "cpusstate", "CPUS(A/I/O/T)", _cores),
)
"""Of all hosts of a line; hosts share a line if they agree in the other fields."""
FIELDS: Fields = (
    *_OF_ALL,
    ("P", "partition", "PARTITION", _starred),
    ("R", "partitionname", "PARTITION", lambda row: row["partition"]),
    ("l", "time", "TIMELIMIT", _limit),
    ("t", "statecompact", "STATE", lambda row: STATES[row["state"]]),
    ("T", "statelong", "STATE", lambda row: row["state"]),
    ("n", "nodehost", "HOSTNAMES", lambda row: row["name"]),
    ("o", "nodeaddr", "NODE_ADDR", lambda row: row["address"] or row["name"]),
    ("c", "cpus", "CPUS", lambda row: row["cpus"]),
    ("z", "socketcorethread", "S:C:T", lambda row: f"{row['cpus']}:1:1"),
    ("m", "memory", "MEMORY", lambda row: row["memory_mib"]),
    ("", "allocmem", "ALLOCMEM", lambda row: row["memory_mib_held"]),
    ("e", "freemem", "FREE_MEM", lambda row: row["memory_mib"] - row["memory_mib_held"]),
    ("O", "cpusload", "CPU_LOAD", lambda row: f"{row['cpus_used']:.2f}"),
    ("G", "gres", "GRES", lambda row: gres_text(row["gpus"])),
    ("", "gresused", "GRES_USED", lambda row: gres_text(row["gpus_held"])),
    ("f", "features", "AVAIL_FEATURES", lambda row: ",".join(row["features"]) or "(null)"),
    ("E", "reason", "REASON", lambda row: row["reason"] or "none"),
    ("a", "available", "AVAIL", _fixed("up")),
    ("L", "defaulttime", "DEFAULTTIME", _default_time),
    ("s", "size", "JOB_SIZE", _fixed("1-infinite")),
    ("r", "root", "ROOT", _fixed("no")),
    ("h", "oversubscribe", "OVERSUBSCRIBE", _fixed("NO")),
    ("g", "groups", "GROUPS", _fixed("all")),
    ("d", "disk", "TMP_DISK", _fixed("0")),
    ("p", "prioritytier", "PRIO_TIER", _fixed("1")),
    ("I", "priorityjobfactor", "PRIO_JOB_FACTOR", _fixed("1")),
    ("w", "weight", "WEIGHT", _fixed("1")),
    ("u", "user", "USER", _fixed("Unknown")),
    ("H", "timestamp", "TIMESTAMP", _fixed("Unknown")),
    ("V", "cluster", "CLUSTER", _fixed("hostd")),
)


def partitions_of(cluster: Record) -> dict[str, Record]:
    """Return the partitions with the records of their hosts; the default comes first."""
    nodes = {node["name"]: node for node in cluster["nodes"]}
    found = {}
    for each in cluster["partitions"]:
        limit_s = min(filter(None, (each.get("limit_s"), cluster["limit_s"])), default=0)
        found[each["name"]] = {
            **each,
            "limit_s": limit_s,
            "nodes": [nodes[e] for e in each["nodes"]],
        }
    return found


def run(words: list[str], client: Client) -> int:
    """See ``main``."""
    options = TABLE.parse_options(words)
    kind = " ".join(name for name in ("Node", "long") if name in options)
    kind = next((name for name in ("summarize", "list-reasons") if name in options), kind)
    default = _FORMATS[kind] if kind else os.environ.get("SINFO_FORMAT") or _FORMATS[kind]
    layout = Format(FIELDS, options, default.replace("%#N", "%#N "))
    states = _states(options.listed("states") or ["down", "drain"] * ("list-reasons" in options))
    hosts, cluster = hosts_of(options.get("nodes", "")), client.get("/cluster")
    keys = [value for _, name, _, value in FIELDS[len(_OF_ALL) :] if name in layout.names]
    rows: dict[tuple[object, ...], Record] = {}
    for partition, described in partitions_of(cluster).items():
        if partition not in (options.listed("partition") or [partition]):
            continue
        for node in described["nodes"]:
            if node["state"] in states and node["name"] in (hosts or [node["name"]]):
                row = {**described, **node, "partition": partition, "nodes": []}
                own = (node["name"], partition) if "Node" in options else ()
                line = rows.setdefault((*own, *(key(row) for key in keys)), row)
                line["nodes"] += [] if node in line["nodes"] else [node]
    if "long" in options and "noheader" not in options:
        print(time.ctime())
    ordered = sorted(rows.values(), key=lambda row: row["name"] if "Node" in options else "")
    show(layout.lines(ordered, has_heading="noheader" not in options))
    return 0


def _states(texts: list[str]) -> set[str]:
    names = {**{k: {k} for k in STATES}, **{short: {name} for name, short in STATES.items()}}
    names |= {"drain": {"draining", "drained"}, "alloc": {"allocated", "mixed"}, "all": {*STATES}}
    if unknown := [each for each in texts if each.lower() not in names]:
        raise CommandError(f"--states {unknown[0]} is not supported by hostd")
    return {state for each in texts or ["all"] for state in names[each.lower()]}
