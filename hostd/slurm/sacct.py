"""sacct: jobs that wait, run or have ended, each with a line for its batch script."""

from __future__ import annotations

import functools
import os
import re
import time

from hostd.shared.units import memory_text
from hostd.slurm import CommandError, job_list
from hostd.slurm.arguments import Table
from hostd.slurm.columns import accounting_lines, show
from hostd.slurm.job_list import run_s
from hostd.slurm.notation import (
    duration_text,
    hosts_of,
    hosts_text,
    moment_of,
    moment_text,
)

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator

    from hostd.slurm.arguments import Options
    from hostd.slurm.client import Client, Record

TABLE = Table(
    "sacct",
    "[OPTIONS]",
    """
jobs j IDS | only these jobs, of any time and user
user u USERS | those of these users; default: yours, for root all
uid - USERS | the same
allusers a | those of all users
name - NAMES | only those with these names
state s STATES | only those in these states
partition r NAMES | only those in these partitions
accounts A GROUPS | only those of these groups
qos q CLASSES | only those of these classes
nodelist N HOSTS | only those on these hosts
starttime S TIME | those that had not ended by then; default: midnight
endtime E TIME | those that were submitted by then
allocations X | without the lines of batch scripts
array - | a line for each task of an array
format o FIELDS | such as JobID,JobName%30,State
fields - FIELDS | the same
brief b | JobID, State and ExitCode
long l | the fields on what the jobs have used
units - UNIT | show memory in K, M, G, T or P
noconvert - | show used memory in bytes, and requested memory in M
helpformat e | list the fields
parsable p | with | after each field
parsable2 P | with | between the fields
delimiter - TEXT | in place of |
noheader n | without the heading
clusters M NAMES | has no effect: there is one cluster
allclusters L | has no effect
""",
)
DEFAULT = "JobID,JobName,Partition,Account,AllocCPUS,State,ExitCode"
WIDTHS = {
    **{"Account": 10, "AllocCPUS": 10, "AllocNodes": 10, "AllocTRES": 10, "Cluster": 10},
    **{"Comment": 14, "CPUTime": 10, "CPUTimeRAW": 10, "Elapsed": 10, "ElapsedRaw": 10, "End": 19},
    **{"ExitCode": 8, "GID": 6, "JobID": -12, "JobIDRaw": -12, "JobName": 10, "MaxRSS": 10},
    **{"NCPUS": 10, "NNodes": 8, "NodeList": 15, "NTasks": 8, "Partition": 10, "QOS": 10},
    **{"Reason": 22, "ReqCPUS": 8, "ReqMem": 10, "ReqNodes": 8, "ReqTRES": 10, "Start": 19},
    **{"State": 10, "Submit": 19, "Timelimit": 10, "TimelimitRaw": 10, "TotalCPU": 10, "UID": 6},
    **{"User": 9, "WorkDir": 20},
    # These come later, because an abbreviation names the first field that begins with it.
    **{"UserCPU": 10, "SystemCPU": 10, "AveCPU": 10, "MinCPU": 10, "AveRSS": 10},
    **{"MinCPUNode": 10, "MinCPUTask": 10, "MaxRSSNode": 10, "MaxRSSTask": 10},
    **{f"TRESUsageIn{each}": 14 for each in ("Ave", "Max", "Min", "Tot")},
    **{"Constraints": 19, "Eligible": 19, "Group": 9, "Suspended": 10},
    **{"Planned": 10, "Reserved": 10},
}
UNMEASURED = {
    **{f"Ave{each}": 10 for each in ("VMSize", "Pages", "CPUFreq")},
    **{f"Ave{each}": 14 for each in ("DiskRead", "DiskWrite")},
    **{
        f"Max{each}{of}": max(len(f"Max{each}{of}"), 10 if each == "VMSize" else 8)
        for each in ("VMSize", "Pages", "DiskRead", "DiskWrite")
        for of in ("", "Node", "Task")
    },
    **{f"TRESUsageOut{each}": 15 for each in ("Ave", "Max", "Min", "Tot")},
    **{"ConsumedEnergy": 14, "ConsumedEnergyRaw": 17},
}
"""hostd does not measure these, so they are empty, as in a Slurm that does not gather them."""
WIDTHS |= UNMEASURED
LONG = (
    "JobID,JobIDRaw,JobName,Partition,MaxRSS,MaxRSSNode,MaxRSSTask,AveRSS,MinCPU,MinCPUNode,"
    "MinCPUTask,AveCPU,NTasks,AllocCPUS,Elapsed,State,ExitCode,ReqMem,ReqTRES,AllocTRES"
)
UNITS = "KMGTP"
_TASK_STATES = {
    **{"COMPLETED": "succeeded", "CANCELLED": "cancelled"},
    **{"PENDING": "queued", "RUNNING": "running"},
}
"""hostd's names for Slurm's states. All the others are kinds of failure."""
_STOPPED = ("CANCELLED", "TIMEOUT", "PREEMPTED", "NODE_FAIL")


def run(words: list[str], client: Client) -> int:
    """See ``main``."""
    options = TABLE.parse_options(words)
    if "helpformat" in options:
        print("\n".join(WIDTHS))
        return 0
    default = "JobID,State,ExitCode" if "brief" in options else os.environ.get("SACCT_FORMAT")
    default = LONG if "long" in options else default
    unit = options.get("units", "").upper()[:1]
    if unit not in UNITS:
        raise CommandError(f"Invalid unit type '{unit}'. Possible options are '{UNITS}'")
    wanted = options.listed("format", "fields") or (default or DEFAULT).split(",")
    heading = accounting_lines(WIDTHS, wanted, [], options)  # A wrong field is refused first.
    for number, page in enumerate(_chosen(client, options)):
        lines = [line for row in page for line in _lines(row, unit, options)]
        show(accounting_lines(WIDTHS, wanted, lines, options)[len(heading) if number else 0 :])
    return 0


def _lines(row: Record, unit: str, options: Options) -> list[Record]:
    job = _job(row)
    if row["memory_mib"] and (unit or "noconvert" in options):
        job["ReqMem"] = _size(row["memory_mib"] * row["node_count"] << 20, unit or "M")
    if not (row["is_batch"] and row["nodes"]) or "allocations" in options:
        return [job]
    return [job, _batch(row, job) | _usage(row, unit or ("" if "noconvert" in options else None))]


def _chosen(client: Client, options: Options) -> Iterator[list[Record]]:
    """Yield the jobs page by page, so that a year of them needs no more memory than a day."""
    typed = [re.sub(r"\.\w+", "", text) for name, text in options.pairs if name == "jobs"]
    ids, users, now_s = job_list.references(typed), options.listed("user", "uid"), time.time()
    if not (ids or users or "allusers" in options or os.getuid() == 0):
        users = [job_list.own_name()]
    start = options.get("starttime", "" if ids else "today")
    since_s = max(moment_of(start, now_s), 0) if start else 0
    states = job_list.states_of(options.listed("state"))
    query = {
        "user": [*map(job_list.user_name, users)],
        "name": options.listed("name"),
        "since": [str(int(since_s))],
        "ended_as": [_TASK_STATES.get(each, "failed") for each in states],
    }
    # The leader's clock may be ahead of this host's, so the present is no limit.
    if "endtime" in options and (until_s := moment_of(options["endtime"], now_s)) < now_s:
        query["until"] = [str(max(int(until_s), 0))]
    filters = {"state": states, "qos": options.listed("qos")}
    filters |= {"partition": options.listed("partition"), "account": options.listed("accounts")}
    hosts = set(hosts_of(options.get("nodelist", "")))
    for page in job_list.pages(client, ids, query):
        for row in page:
            row["state"] = row["state"].replace("COMPLETING", "RUNNING")
        rows = [row for row in page if all(row[k] in v for k, v in filters.items() if v)]
        rows = [row for row in rows if not hosts or hosts.intersection(row["nodes"])]
        yield job_list.singly(rows) if "array" in options else rows


def _job(row: Record) -> Record:
    seconds, state, limit_s = run_s(row), row["state"], row["limit_s"]
    held = row["cpus"] if row["nodes"] or state == "PENDING" else 0
    code = "0:125" if state == "OUT_OF_MEMORY" else f"{row['exit_status']}:0"
    return {
        **{"JobID": job_list.id_text(row), "JobIDRaw": row["id"], "JobName": row["name"]},
        **{"User": row["user"], "Account": row["account"], "QOS": row["qos"], "Cluster": "hostd"},
        **({} if row["uid"] is None else {"UID": row["uid"], "GID": row["gid"]}),
        **{"Partition": row["partition"], "Comment": row["comment"], "WorkDir": row["directory"]},
        **{"AllocCPUS": held, "NCPUS": held, "ReqCPUS": row["cpus"]},
        **{"NNodes": row["node_count"], "ReqNodes": row["node_count"]},
        "AllocNodes": len(row["nodes"]),
        "NodeList": hosts_text(row["nodes"]) or "None assigned",
        "ReqMem": memory_text(row["memory_mib"] * row["node_count"]) if row["memory_mib"] else "",
        "ReqTRES": job_list.resources_text(row),
        "AllocTRES": job_list.resources_text(row) if row["nodes"] else "",
        "State": state + (f" by {_uid(row['cancelled_by'])}" if row["cancelled_by"] else ""),
        "ExitCode": "0:0" if state in _STOPPED else code,
        "Reason": row["reason"] if state == "PENDING" else "None",
        **{"Elapsed": duration_text(seconds), "ElapsedRaw": seconds},
        **{"CPUTime": duration_text(seconds * held), "CPUTimeRAW": seconds * held},
        "TotalCPU": _cpu_text(row["cpu_s"]),
        **_cpu_parts(row),
        **{"Constraints": row["constraint"], "Group": _group(row["gid"])},
        **{"Eligible": moment_text(row["submitted_s"]), "Suspended": duration_text(0)},
        **dict.fromkeys(("Planned", "Reserved"), duration_text(_waited_s(row))),
        "Timelimit": duration_text(limit_s) if limit_s else "UNLIMITED",
        "TimelimitRaw": -(-limit_s // 60) or "UNLIMITED",
        "Submit": moment_text(row["submitted_s"]),
        "Start": moment_text(row["started_s"], "None" if row["ended_s"] else "Unknown"),
        "End": moment_text(row["ended_s"]),
    }


def _batch(row: Record, job: Record) -> Record:
    """All that the job has used counts as its script's."""
    same = "Account Cluster Elapsed ElapsedRaw CPUTime CPUTimeRAW TotalCPU Start End State ExitCode"
    line = {name: job[name] for name in (*same.split(), "Suspended")} | _cpu_parts(row)
    if row["state"] in _STOPPED:
        status = row["exit_status"]
        line |= {"State": "CANCELLED"}
        line["ExitCode"] = f"0:{status - 128}" if status > 128 else f"{status}:0"
    return {
        **line,
        **{name: f"{job[name]}.batch" for name in ("JobID", "JobIDRaw")},
        **dict.fromkeys(("AllocCPUS", "NCPUS", "ReqCPUS"), row["cpus"] // row["node_count"]),
        **dict.fromkeys(("NNodes", "AllocNodes", "ReqNodes", "NTasks"), 1),
        **{"JobName": "batch", "NodeList": row["nodes"][0], "Submit": job["Start"]},
    }


def _usage(row: Record, unit: str | None) -> Record:
    """The script is its step's only task, so each average is also the least and the most."""
    if not row["peak_bytes"]:
        return {}
    peak_bytes, cpu = row["peak_bytes"], duration_text(int(row["cpu_s"]))
    memory = f"{peak_bytes // 1_024}K" if unit is None else _size(peak_bytes, unit)
    both = f"cpu={cpu},mem={memory}"
    return {
        **{"MaxRSS": memory, "AveRSS": memory, "AveCPU": cpu, "MinCPU": cpu},
        **dict.fromkeys(("MaxRSSNode", "MinCPUNode"), row["nodes"][0]),
        **dict.fromkeys(("MaxRSSTask", "MinCPUTask"), 0),
        **{f"TRESUsageIn{each}": both for each in ("Ave", "Max", "Min", "Tot")},
    }


def _size(size_bytes: int, unit: str) -> str:
    """Without a unit, the size is in bytes."""
    number = size_bytes / 1_024 ** (UNITS.index(unit) + 1 if unit else 0)
    return f"{number:.{0 if number.is_integer() else 2}f}{unit}"


def _cpu_parts(row: Record) -> Record:
    """Both are empty for a job whose record has only their sum."""
    system_s = row.get("system_s") if row["cpu_s"] else 0.0
    if system_s is None:
        return {}
    return {"UserCPU": _cpu_text(row["cpu_s"] - system_s), "SystemCPU": _cpu_text(system_s)}


def _waited_s(row: Record) -> int:
    until_s = row["started_s"] or row["ended_s"] or time.time()
    return max(int(until_s - row["submitted_s"]), 0)


@functools.cache
def _group(gid: int | None) -> object:
    import grp

    try:
        return "" if gid is None else grp.getgrgid(gid).gr_name
    except KeyError:
        return gid


def _cpu_text(seconds: float) -> str:
    if not 0 < seconds < 3_600:
        return duration_text(int(seconds))
    return f"{int(seconds) // 60:02}:{seconds % 60:06.3f}"


def _uid(name: str) -> object:
    import pwd

    try:
        return pwd.getpwnam(name).pw_uid
    except KeyError:
        return name
