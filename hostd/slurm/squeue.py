"""squeue: the jobs that wait and run."""

from __future__ import annotations

import os
import re
import time
from json import dumps

from hostd.shared.units import memory_text
from hostd.slurm import VERSION, CommandError, job_list
from hostd.slurm.arguments import Table
from hostd.slurm.columns import Format, show
from hostd.slurm.job_list import OPEN, RECENT_S, STATES, run_s
from hostd.slurm.notation import duration_text, hosts_of, hosts_text, moment_text

TYPE_CHECKING = False
if TYPE_CHECKING:
    from hostd.slurm.arguments import Options
    from hostd.slurm.client import Client, Record
    from hostd.slurm.columns import Fields

TABLE = Table(
    "squeue",
    "[OPTIONS]",
    """
jobs j [IDS] | only these jobs
user u USERS | only those of these users
users - USERS | the same
me - | only yours
name n NAMES | only those with these names
states t STATES | only those in these states, or all
partition p NAMES | only those in these partitions
account A GROUPS | only those of these groups
qos q CLASSES | only those of these classes
nodelist w HOSTS | only those on these hosts
array r | a line for each task of an array
format o FORMAT | such as "%.18i %j %T"
Format O FIELDS | such as jobid,name:30,state
long l | with whole states and time limits
start - | those that wait, with their expected start
sort S LETTERS | of --format, each with - for descending
json - | as JSON, with the fields that Slurm has for them
noheader h | without the heading
all a | has no effect: no partition is hidden
clusters M NAMES | has no effect: there is one cluster
""",
)
DEFAULT = "%.18i %.9P %.8j %.8u %.2t %.10M %.6D %R"
LONG = "%.18i %.9P %.8j %.8u %.8T %.10M %.9l %.6D %R"
START = "%.18i %.9P %.8j %.8u %.2t %.19S %.6D %20Y %R"
_JSON_NAMES = {
    **{"job_id": "id", "array_job_id": "array_id", "job_state": "state", "state_reason": "reason"},
    **{"user_name": "user", "user_id": "uid", "group_id": "gid", "features": "constraint"},
    **{"submit_time": "submitted_s", "start_time": "started_s", "exit_code": "exit_status"},
    **{"memory_per_node": "memory_mib", "restart_cnt": "restarts", "requeue": "requeues"},
    **{"standard_input": "stdin", "standard_output": "stdout", "standard_error": "stderr"},
    **{"current_working_directory": "directory", "batch_flag": "is_batch"},
}


def _where_or_why(row: Record) -> str:
    has_reason = row["state"] in ("PENDING", "FAILED", "TIMEOUT", "OUT_OF_MEMORY")
    return f"({row['reason']})" if has_reason else hosts_text(row["nodes"])


def _limit(row: Record, used_s: int = 0) -> str:
    left_s = max(row["limit_s"] - used_s, 0)
    return duration_text(left_s, is_short=True) if row["limit_s"] else "UNLIMITED"


def _end(row: Record) -> str:
    if row["ended_s"] or not row["started_s"]:
        return moment_text(row["ended_s"], "N/A")
    return moment_text(row["limit_s"] and row["started_s"] + row["limit_s"], "NONE")


FIELDS: Fields = (
    ("i", "jobarrayid", "JOBID", job_list.id_text),
    ("A", "jobid", "JOBID", lambda row: row["id"]),
    ("F", "arrayjobid", "ARRAY_JOB_ID", lambda row: row["array_id"] or row["id"]),
    ("K", "arraytaskid", "ARRAY_TASK_ID", lambda row: job_list.indexes_text(row) or "N/A"),
    ("j", "name", "NAME", lambda row: row["name"]),
    ("u", "username", "USER", lambda row: row["user"]),
    ("U", "userid", "UID", lambda row: "N/A" if row["uid"] is None else row["uid"]),
    ("a", "account", "ACCOUNT", lambda row: row["account"] or "(null)"),
    ("q", "qos", "QOS", lambda row: row["qos"]),
    ("P", "partition", "PARTITION", lambda row: row["partition"]),
    ("T", "state", "STATE", lambda row: row["state"]),
    ("t", "statecompact", "ST", lambda row: STATES[row["state"]]),
    ("M", "timeused", "TIME", lambda row: duration_text(run_s(row), is_short=True)),
    ("l", "timelimit", "TIME_LIMIT", _limit),
    ("L", "timeleft", "TIME_LEFT", lambda row: _limit(row, run_s(row))),
    ("D", "numnodes", "NODES", lambda row: row["node_count"]),
    ("C", "numcpus", "CPUS", lambda row: row["cpus"]),
    ("c", "mincpus", "MIN_CPUS", lambda row: row["cpus"] // row["node_count"]),
    ("", "numtasks", "TASKS", lambda row: row["tasks"]),
    (
        "m",
        "minmemory",
        "MIN_MEMORY",
        lambda row: row["memory_mib"] and memory_text(row["memory_mib"]),
    ),
    ("b", "tres-per-node", "TRES_PER_NODE", lambda row: job_list.gres_text(row) or "N/A"),
    ("", "tres-alloc", "TRES_ALLOC", job_list.resources_text),
    ("f", "feature", "FEATURES", lambda row: row["constraint"] or "(null)"),
    ("N", "nodelist", "NODELIST", lambda row: hosts_text(row["nodes"])),
    ("B", "batchhost", "EXEC_HOST", lambda row: (row["nodes"] or ["n/a"])[0]),
    ("Y", "schednodes", "SCHEDNODES", lambda _: "(null)"),
    ("R", "reasonlist", "NODELIST(REASON)", _where_or_why),
    ("r", "reason", "REASON", lambda row: row["reason"]),
    ("V", "submittime", "SUBMIT_TIME", lambda row: moment_text(row["submitted_s"])),
    ("S", "starttime", "START_TIME", lambda r: moment_text(r["started_s"] or r["due_s"], "N/A")),
    ("e", "endtime", "END_TIME", _end),
    ("Z", "workdir", "WORK_DIR", lambda row: row["directory"]),
    ("o", "command", "COMMAND", lambda row: row["command"] or "(null)"),
    ("k", "comment", "COMMENT", lambda row: row["comment"] or "(null)"),
    ("E", "dependency", "DEPENDENCY", lambda row: row["dependency"] or "(null)"),
    ("Q", "prioritylong", "PRIORITY", lambda row: row["priority"]),
    ("y", "nice", "NICE", lambda row: row["nice"]),
    ("", "restartcnt", "RESTART_COUNT", lambda row: row["restarts"]),
)


def run(words: list[str], client: Client) -> int:
    """See ``main``."""
    options, others = TABLE.parse(words)
    if others and "jobs" not in options:
        raise CommandError(f"Unrecognized option: {others[0]}")
    default = os.environ.get("SQUEUE_FORMAT") or DEFAULT
    default = START if "start" in options else LONG if "long" in options else default
    layout = Format(FIELDS, options, default)
    rows = _sorted(_chosen(client, options, others), options.get("sort", "P,t,-Q,i"))
    if "json" in options:
        meta = {"Slurm": {"release": VERSION}}
        print(dumps({"meta": meta, "errors": [], "jobs": [_as_json(row) for row in rows]}))
        return 0
    if "long" in options and "noheader" not in options:
        print(time.ctime())
    show(layout.lines(rows, has_heading="noheader" not in options))
    return 0


def _as_json(row: Record) -> Record:
    same = ("name", "account", "partition", "qos", "comment", "command", "dependency", "priority")
    limit_s, started_s = row["limit_s"], row["started_s"]
    return {
        **{
            key: row[key] for key in (*same, "nice", "cpus", "tasks", "node_count", "cpus_per_task")
        },
        **{theirs: row[ours] for theirs, ours in _JSON_NAMES.items()},
        "array_task_id": int(row["indexes"]) if row["indexes"] and not row["is_range"] else None,
        "array_task_string": job_list.indexes_text(row) if row["is_range"] else "",
        "nodes": hosts_text(row["nodes"]),
        "batch_host": (row["nodes"] or [""])[0],
        "time_limit": -(-limit_s // 60) or None,
        "end_time": row["ended_s"] or (started_s and limit_s and started_s + limit_s),
        "tres_per_node": job_list.gres_text(row),
        "tres_req_str": job_list.resources_text(row),
        "tres_alloc_str": job_list.resources_text(row) if row["nodes"] else "",
        "cluster": "hostd",
    }


def _chosen(client: Client, options: Options, others: list[str]) -> list[Record]:
    ids = job_list.references([text for name, text in options.pairs if name == "jobs"] + others)
    users = [job_list.own_name()] if "me" in options else options.listed("user", "users")
    states = job_list.states_of(options.listed("states") or ["PD"] * ("start" in options))
    since_s = time.time() + (-RECENT_S if ids or set(states) - set(OPEN) else RECENT_S)
    rows = job_list.fetch(client, ids, users, options.listed("name"), since_s=since_s)
    if len(ids) == 1 and not (rows or users or "name" in options):
        raise CommandError("slurm_load_jobs error: Invalid job id specified", is_bare=True)
    rows = [row for row in rows if row["state"] in (states or OPEN)]
    for key in ("partition", "account", "qos"):
        if wanted := options.listed(key):
            rows = [row for row in rows if set(row[key].split(",")).intersection(wanted)]
    if hosts := set(hosts_of(options.get("nodelist", ""))):
        rows = [row for row in rows if hosts.intersection(row["nodes"])]
    if "start" in options:
        pages = job_list.pages(client, [], {"forecast": ["1"]})
        due = {row["id"]: row for page in pages for row in page}
        rows = [{**row, "due_s": due.get(row["id"], row)["due_s"]} for row in rows]
    return job_list.singly(rows) if "array" in options else rows


def _id_order(row: Record) -> int:
    """An array's tasks that have not started come after the others."""
    index = 10**9 if row["is_range"] else int(row["indexes"] or 0)
    return int(row["array_id"] or row["id"]) * 10**10 + index


def _sorted(rows: list[Record], text: str) -> list[Record]:
    values = {letter: value for letter, _, _, value in FIELDS}
    values |= {"i": _id_order, "p": values["Q"], "M": run_s, "l": lambda row: row["limit_s"]}
    values["m"] = lambda row: row["memory_mib"]
    for sign, letter in reversed(re.findall(r"([+-]?)([^,+-])", text)):
        if letter not in values:
            raise CommandError(f"--sort {letter} is not supported by hostd")
        keys = [values[letter](row) for row in rows]
        padded = [f"{key:030}" if isinstance(key, int) else str(key) for key in keys]
        order = sorted(range(len(rows)), key=padded.__getitem__, reverse=sign == "-")
        rows = [rows[at] for at in order]
    return rows
