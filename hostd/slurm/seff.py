"""seff: how much of its cores and memory a job has used."""

from __future__ import annotations

from hostd.shared.terminal_text import plain
from hostd.slurm import CommandError, job_list
from hostd.slurm.arguments import Table
from hostd.slurm.notation import duration_text

TYPE_CHECKING = False
if TYPE_CHECKING:
    from hostd.slurm.client import Client, Record

TABLE = Table("seff", "JOBID", "debug d | has no effect")


def run(words: list[str], client: Client) -> int:
    """See ``main``."""
    _, others = TABLE.parse(words)
    if len(others) != 1:
        raise CommandError("name one job", hint="sacct lists your jobs")
    rows = job_list.fetch(client, job_list.references(others), [], [], since_s=0)
    if not rows:
        raise CommandError("Job not found.", is_bare=True, status=2)
    print("\n\n".join("\n".join(map(plain, _report(row))) for row in rows))
    return 0


def _report(row: Record) -> list[str]:
    nodes, state, has_ended = row["node_count"], row["state"], bool(row["ended_s"])
    lines = [f"Job ID: {row['id']}"]
    lines += [f"Array Job ID: {job_list.id_text(row)}"] if row["array_id"] else []
    lines += ["Cluster: hostd", f"User/Group: {row['user']}/{row['account'] or row['user']}"]
    lines += [f"State: {state}" + f" (exit code {row['exit_status']})" * has_ended]
    lines += [f"Nodes: {nodes}", f"Cores per node: {row['cpus'] // nodes}"]
    if not (has_ended and row["started_s"]):
        return [*lines, f"Efficiency not available for jobs in the {state} state."]
    run_s, peak_mib, asked_mib = job_list.run_s(row), row["peak_bytes"] / 2**20, row["memory_mib"]
    held_s = max(run_s, 1) * row["cpus"]
    return [
        *lines,
        f"CPU Utilized: {duration_text(round(row['cpu_s']))}",
        f"CPU Efficiency: {row['cpu_s'] / held_s:.2%} of {duration_text(held_s)} core-walltime",
        f"Job Wall-clock time: {duration_text(run_s)}",
        f"Memory Utilized: {_size(peak_mib)}" + " (on the node that used most)" * (nodes > 1),
        f"Memory Efficiency: {peak_mib / asked_mib:.2%} of {_size(asked_mib)}"
        if asked_mib
        else "Memory Efficiency: not available, because the job did not ask for memory",
    ]


def _size(mib: float) -> str:
    return f"{mib / 1_024:.2f} GB" if mib >= 1_024 else f"{mib:.2f} MB"
