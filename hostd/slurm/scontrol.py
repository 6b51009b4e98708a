"""scontrol: show jobs, hosts and settings; hold, release, requeue and update jobs."""

from __future__ import annotations

import os
import re
import signal
import time

from hostd.shared.limits import ARRAY_TASKS_MAX
from hostd.shared.terminal_text import plain
from hostd.shared.units import memory_text
from hostd.slurm import SCRIPT, VERSION, CommandError, job_list, warn
from hostd.slurm.arguments import Options, Table
from hostd.slurm.job_list import RECENT_S
from hostd.slurm.job_options import NO_LIMIT_S, begin_us
from hostd.slurm.notation import (
    NO_INDEX,
    duration_text,
    file_name,
    hosts_of,
    hosts_text,
    mebibytes_of,
    minutes_of,
    moment_text,
)
from hostd.slurm.sinfo import gres_text, partitions_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from hostd.slurm.client import Client, Record

TABLE = Table(
    "scontrol",
    """[OPTIONS] COMMAND

  show job [ID] | node [HOSTS] | partition [NAME] | config | hostnames [LIST] | hostlist NAMES
  hold IDS | release IDS | requeue IDS | ping | write batch_script ID [FILE]
  update JobId=ID [TimeLimit=[+|-]TIME] [StartTime=TIME] [MinMemoryNode=SIZE] [Nice=N]""",
    """
oneliner o | a line for each record
details d | has no effect
all a | has no effect: no partition is hidden
quiet Q | has no effect
clusters M NAMES | has no effect: there is one cluster
""",
)
CHANGES = {"hold": "hold", "uhold": "hold", "release": "release", "requeue": "requeue"}
_UPDATES = ("timelimit", "starttime", "eligibletime", "minmemorynode")
_LABELS = ("jobname", "name", "comment")
"""Scripts set these in passing, and must not fail for it."""


def run(words: list[str], client: Client) -> int:
    """See ``main``."""
    options, others = TABLE.parse(words)
    verb, *rest = others or ["a call without a command"]
    if (verb := verb.lower()) in CHANGES:
        return _change(client, CHANGES[verb], [each.rpartition("=")[2] for each in rest], {})
    if verb == "update":
        return _update(client, rest)
    if verb == "write" and rest[:1] == ["batch_script"] and rest[1:]:
        _write_script(rest[1], rest[2] if rest[2:] else f"slurm-{rest[1]}.sh")
    elif verb == "ping":
        client.get("/cluster")
        print(f"Slurmctld(primary) at {os.uname().nodename} is UP")
    elif verb == "show" and rest:
        kind, _, given = rest[0].partition("=")
        _show(client, kind.lower(), given or ",".join(rest[1:]), is_one_line="oneliner" in options)
    else:
        raise _unsupported(verb)
    return 0


def _unsupported(what: str) -> CommandError:
    return CommandError(f"{what} is not supported by hostd", hint="scontrol --help lists what is")


def _change(client: Client, action: str, ids: list[str], body: Record) -> int:
    if not ids:
        raise CommandError(f"too few arguments for keyword:{action}", is_bare=True)
    if action == "requeue":  # A job that requeues itself may be told to stop before the answer.
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
    status = 0
    for each in job_list.references(ids):
        try:
            client.post(
                f"/jobs/{each}/{action}", body, may_repeat=action not in ("requeue", "update")
            )
        except CommandError as error:
            if not error.code:
                raise
            error.text, error.is_bare, status = f"{error.text} for job {each}", True, 1
            error.show("scontrol")
    return status


def _write_script(job_id: str, path: str) -> None:
    """Copy the script of the job in which the command runs. The API gives no script away."""
    if job_id != os.environ.get("SLURM_JOB_ID") or not os.path.exists(SCRIPT):
        raise CommandError("write batch_script works only in that job itself, on its first node")
    try:
        with open(SCRIPT, "rb") as source, open(os.dup(1) if path == "-" else path, "wb") as copy:
            copy.write(source.read())
    except OSError as error:
        raise CommandError(f"{path} cannot be written: {error.strerror}") from None
    if path != "-":
        print(f"batch script for job {job_id} written to {path}")


def _update(client: Client, words: list[str]) -> int:
    if words[1:] and words[0].lower() in ("job", "jobid") and "=" not in words[1]:
        words = [f"jobid={words[1]}", *words[2:]]
    pairs = (re.sub(r"^(\w+)([+-])=", r"\1=\2", word).partition("=") for word in words)
    given = Options([(key.lower(), value) for key, is_pair, value in pairs if is_pair])
    if len(given) != len(words) and [e.lower() for e in words if "=" not in e] != ["job"]:
        raise CommandError("update takes FIELD=VALUE, each field once")
    job = given.pop("jobid", "") or given.pop("job", "")
    if others := [key for key in given if key not in (*_UPDATES, *_LABELS, "nice")]:
        raise _unsupported(f"update {others[0]}")
    if not (job and given):
        raise CommandError("update needs JobId=ID and a field", hint="scontrol --help lists them")
    warn("scontrol", [f"update {e} is ignored: a job keeps its {e}" for e in _LABELS if e in given])
    body = {k: v for key, text in given.items() for k, v in _updated(key, text).items()}
    priority = {"priority": -given.number("nice", -1_000_000)}
    status = _change(client, "update", [job], body) if body else 0
    return status or (_change(client, "priority", [job], priority) if "nice" in given else 0)


def _updated(key: str, text: str) -> Record:
    """Return the fields of the API's JobUpdate for one of Slurm's."""
    if key in ("starttime", "eligibletime"):
        return {"begin_at_us": begin_us(text, "StartTime")}
    if key == "minmemorynode":
        if not (mebibytes := mebibytes_of(text)):
            raise CommandError(f"Invalid MinMemoryNode value: {text}", hint="write a size: 16G")
        return {"memory_mib": mebibytes}
    if key == "timelimit":
        sign = {"+": 1, "-": -1}.get(text[:1], 0)
        if (minutes := minutes_of(text[1:] if sign else text)) is None:
            raise CommandError(f"Invalid TimeLimit value: {text}", hint="write 2-00:00:00 or +30")
        seconds = min(minutes * 60, NO_LIMIT_S)
        return {"more_time_s": sign * seconds} if sign else {"time_s": seconds or NO_LIMIT_S}
    return {}


def _show(client: Client, kind: str, given: str, *, is_one_line: bool) -> None:
    records: list[list[str]] = []
    if kind in ("hostname", "hostnames"):
        if not (names := hosts_of(given or os.environ.get("SLURM_JOB_NODELIST", ""))):
            raise CommandError("host list is empty")
        print("\n".join(names))
    elif kind in ("hostlist", "hostlistsorted"):
        names = hosts_of(given)
        print(hosts_text(names if kind == "hostlist" else sorted(names)))
    elif kind == "config":
        print("\n".join(_config()))
    elif kind in ("job", "jobs", "jobid"):
        ids = job_list.references([given])
        rows = job_list.fetch(client, ids, [], [], since_s=0 if ids else time.time() - RECENT_S)
        if ids and not rows:
            raise CommandError("slurm_load_jobs error: Invalid job id specified", is_bare=True)
        records = [_job(row) for row in rows] or [["No jobs in the system"]]
    elif kind in ("node", "nodes", "nodename"):
        cluster = client.get("/cluster")
        nodes = {node["name"]: {**node, "partitions": []} for node in cluster["nodes"]}
        for name, partition in partitions_of(cluster).items():
            for node in partition["nodes"]:
                nodes[node["name"]]["partitions"].append(name)
        records = [_node(nodes[name]) for name in _known("Node", hosts_of(given), list(nodes))]
    elif kind in ("partition", "partitions", "partitionname", "part"):
        partitions = partitions_of(client.get("/cluster"))
        names = _known("Partition", [given] if given else [], list(partitions))
        records = [_partition(name, partitions[name]) for name in names]
    else:
        raise _unsupported(f"show {kind}")
    for lines in (list(map(plain, each)) for each in records):
        print(" ".join(lines) if is_one_line else "\n   ".join(lines) + "\n")


def _known(kind: str, wanted: list[str], names: list[str]) -> list[str]:
    if unknown := [name for name in wanted if name not in names]:
        raise CommandError(f"{kind} {unknown[0]} not found", is_bare=True)
    return wanted or names


def _limit(seconds: int) -> str:
    return duration_text(seconds) if seconds else "UNLIMITED"


def _config() -> list[str]:
    values = {
        "ClusterName": "hostd",
        "KillWait": "30 sec",
        "MaxArraySize": ARRAY_TASKS_MAX + 1,
        "MinJobAge": f"{RECENT_S} sec",
        "SLURM_VERSION": VERSION,
    }
    lines = [f"{name:<23} = {value}" for name, value in values.items()]
    return [f"Configuration data as of {moment_text(time.time())}", *lines]


def _job(row: Record) -> list[str]:
    array = f" ArrayJobId={row['array_id']} ArrayTaskId={job_list.indexes_text(row)}"
    array += f" ArrayTaskThrottle={row['at_once']}" if row["at_once"] else ""
    variables = {
        **{"SLURM_JOB_ID": str(row["id"]), "SLURM_ARRAY_JOB_ID": str(row["array_id"] or row["id"])},
        **{"SLURM_JOB_NAME": row["name"], "SLURM_JOB_USER": row["user"]},
        "SLURM_ARRAY_TASK_ID": NO_INDEX if row["is_range"] else row["indexes"] or NO_INDEX,
        **({"SLURMD_NODENAME": row["nodes"][0]} if row["nodes"] else {}),
    }
    status, limit_s = row["exit_status"], row["limit_s"]
    is_signal = status > 128 and row["state"] != "FAILED"
    end_s = row["ended_s"] or (row["started_s"] and limit_s and row["started_s"] + limit_s)
    files = {"Err": row["stderr"] or row["stdout"], "In": row["stdin"] or "/dev/null"}
    files["Out"] = row["stdout"]
    lines = [
        f"JobId={row['id']}{array if row['array_id'] else ''} JobName={row['name']}",
        f"UserId={row['user']}({'N/A' if row['uid'] is None else row['uid']})",
        f"Priority={row['priority']} Nice={row['nice']} Account={row['account'] or '(null)'}"
        f" QOS={row['qos']}",
        f"JobState={row['state']} Reason={row['reason']}"
        f" Dependency={row['dependency'] or '(null)'}",
        f"Requeue={row['requeues']:d} Restarts={row['restarts']} BatchFlag={row['is_batch']:d}"
        f" Reboot=0 ExitCode={f'0:{status - 128}' if is_signal else f'{status}:0'}",
        f"RunTime={duration_text(job_list.run_s(row))} TimeLimit={_limit(limit_s)} TimeMin=N/A",
        f"SubmitTime={moment_text(row['submitted_s'])}",
        f"StartTime={moment_text(row['started_s'])} EndTime={moment_text(end_s)} Deadline=N/A",
        f"Partition={row['partition']}",
        f"NodeList={hosts_text(row['nodes'])}",
        row["nodes"] and f"BatchHost={row['nodes'][0]}",
        f"NumNodes={row['node_count']} NumCPUs={row['cpus']} NumTasks={row['tasks']}"
        f" CPUs/Task={row['cpus_per_task']}",
        f"TRES={job_list.resources_text(row)}",
        f"MinMemoryNode={row['memory_mib'] and memory_text(row['memory_mib'])}",
        f"Features={row['constraint'] or '(null)'}",
        f"Command={row['command'] or '(null)'}",
        f"WorkDir={row['directory']}",
        row["comment"] and f"Comment={row['comment']}",
        *(f"Std{key}={file_name(name, variables)}" for key, name in files.items() if row["stdout"]),
        row["gpu"] and f"TresPerNode={job_list.gres_text(row)}",
        f"HostdId={row['hostd_id']}",
        row["why"] and f"SystemComment={row['why']}",
    ]
    return [line for line in lines if line]


def _node(node: Record) -> list[str]:
    features = ",".join(node["features"]) or "(null)"
    state = {"draining": "MIXED+DRAIN", "drained": "IDLE+DRAIN"}.get(node["state"], node["state"])
    gpus, held = (sum(node[key].values()) for key in ("gpus", "gpus_held"))
    return [
        f"NodeName={node['name']}",
        f"CPUAlloc={node['cpus_held']} CPUTot={node['cpus']} CPULoad={node['cpus_used']:.2f}",
        f"AvailableFeatures={features}",
        f"ActiveFeatures={features}",
        f"Gres={gres_text(node['gpus'])}",
        f"NodeAddr={node['address'] or node['name']} NodeHostName={node['name']}",
        f"RealMemory={node['memory_mib']} AllocMem={node['memory_mib_held']}",
        f"State={str(state).upper()}",
        f"Partitions={','.join(node['partitions'])}",
        f"CfgTRES=cpu={node['cpus']},mem={node['memory_mib']}M" + f",gres/gpu={gpus}" * bool(gpus),
        f"AllocTRES=cpu={node['cpus_held']}" + f",gres/gpu={held}" * bool(held),
        *([f"Reason={node['reason']}"] if node["reason"] else []),
    ]


def _partition(name: str, partition: Record) -> list[str]:
    nodes, limit_s, default_s = (partition[key] for key in ("nodes", "limit_s", "default_s"))
    cpus, memory = (sum(node[key] for node in nodes) for key in ("cpus", "memory_mib"))
    gpus = sum(count for node in nodes for count in node["gpus"].values())
    return [
        f"PartitionName={name}",
        "AllowGroups=ALL AllowAccounts=ALL AllowQos=ALL",
        f"AllocNodes=ALL Default={'YES' if partition['is_default'] else 'NO'} QoS=N/A",
        f"DefaultTime={duration_text(default_s) if default_s else 'NONE'}",
        f"MaxNodes=UNLIMITED MaxTime={_limit(limit_s)} MinNodes=0 MaxCPUsPerNode=UNLIMITED",
        f"Nodes={hosts_text([node['name'] for node in nodes])}",
        f"State=UP TotalCPUs={cpus} TotalNodes={len(nodes)}",
        "DefMemPerNode=UNLIMITED MaxMemPerNode=UNLIMITED",
        f"TRES=cpu={cpus},mem={memory}M,node={len(nodes)}" + f",gres/gpu={gpus}" * bool(gpus),
    ]
