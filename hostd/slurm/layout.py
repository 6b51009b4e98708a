"""Divides a job's cores and GPUs among its steps, and names a step's variables. Pure.

A *step* is what one srun starts. A *part* is its share of one node.
"""

from __future__ import annotations

import re

from hostd.slurm import CommandError
from hostd.slurm.notation import counts_text, hosts_text

TYPE_CHECKING = False
if TYPE_CHECKING:
    from hostd.slurm.client import Record


def spread(tasks: int, nodes: int) -> list[int]:
    """How many tasks each node has."""
    return [tasks // nodes + (at < tasks % nodes) for at in range(nodes)]


def place(job: Record, wish: Record, taken: list[Record]) -> list[Record] | None:
    """The parts of a new step; None: it must wait for one of those that are taken.

    Args:
        job: has ``nodes``, ``tasks``, and of each node ``cpus`` and ``gpus``.
        wish: what srun's options say; 0 where they say nothing.

    Raises:
        CommandError: the job will never have room for it.
    """
    names = [name for name, _ in job["nodes"]]
    if unknown := set(wish["nodelist"]) - set(names):
        raise CommandError(f"--nodelist: {min(unknown)} is not a node of the job")
    ranks = [
        rank
        for rank, name in enumerate(names)
        if name in (wish["nodelist"] or names) and name not in wish["exclude"]
    ]
    counts = _counts(job, wish, len(ranks))
    parts: list[Record] = []
    for count in counts:
        cpus, gpus = _needs(job, wish, count, len(counts))
        for rank in ranks:
            others = [] if wish["overlaps"] else [part for part in taken if part["rank"] == rank]
            free = [n for n in range(job["gpus"]) if all(n not in e["held"] for e in others)]
            if cpus + sum(each["cpus"] for each in others) <= job["cpus"] and gpus <= len(free):
                ranks.remove(rank)
                first = sum(len(each["tasks"]) for each in parts)
                part = {"rank": rank, "tasks": list(range(first, first + count))}
                part["gpus"] = free[:gpus] if gpus else list(range(job["gpus"]))
                holds = {"cpus": 0, "held": []} if wish["overlaps"] else {}
                parts.append({**part, "cpus": cpus, "held": free[:gpus], **holds})
                break
        else:
            return None
    _deal(parts, wish.get("order", ""))
    return parts


def _deal(parts: list[Record], distribution: str) -> None:
    """Number the tasks in turns among the nodes, for ``cyclic`` and ``plane=N``."""
    found = re.match(r"cyclic|plane=([1-9][0-9]{0,5})", distribution)
    if found is None:
        return
    size = int(found[1] or 1)
    places = [(n // size, at, n) for at, e in enumerate(parts) for n in range(len(e["tasks"]))]
    for task, (_, at, local) in enumerate(sorted(places)):
        parts[at]["tasks"][local] = task


def bound_gpus(binding: str, gpus: list[int], local: int, per_task: int) -> list[int]:
    """Return the GPUs of its part that a task sees; ``binding`` is the value of ``--gpu-bind``."""
    kind, _, text = binding.removeprefix("verbose,").partition(":")
    if not gpus or kind == "none":
        return gpus
    try:
        if kind == "single":
            return [gpus[local // int(text) % len(gpus)]]
        if kind in ("map_gpu", "mask_gpu"):
            pairs = (each.partition("*") for each in text.split(","))
            values = [value for value, _, times in pairs for _ in range(min(int(times or 1), 999))]
            own = values[local % len(values)]
            mask = int(own, 16) if kind == "mask_gpu" else 1 << min(int(own), 999)
            return [gpu for at, gpu in enumerate(gpus) if mask >> at & 1] or [gpus[len(gpus)]]
        per_task = int(text) if kind == "per_task" else per_task
    except (ValueError, ZeroDivisionError, IndexError):
        raise CommandError(f"--gpu-bind={binding} does not fit {len(gpus)} GPUs") from None
    first = local * per_task % len(gpus)
    return gpus[first : first + per_task] if per_task else gpus


def _counts(job: Record, wish: Record, allowed: int) -> list[int]:
    tasks, per_node = wish["tasks"], wish["tasks_per_node"]
    nodes = wish["nodes"] or (-(-tasks // per_node) if tasks and per_node else 0)
    if not allowed or nodes > allowed:
        raise CommandError(f"Only allocated {allowed} nodes asked for {nodes or 1}")
    nodes = min(nodes or allowed, tasks or allowed)
    by_gpus = wish["tasks_per_gpu"] * (
        wish["gpus"] or nodes * (wish["gpus_per_node"] or job["gpus"])
    )
    own = sum(spread(job["tasks"], len(job["nodes"]))[:nodes])
    return spread(tasks or per_node * nodes or by_gpus or max(own, nodes), nodes)


def _needs(job: Record, wish: Record, tasks: int, nodes: int) -> tuple[int, int]:
    """Cores and GPUs of a part."""
    cpus = tasks * (wish["cpus_per_task"] or min(job["cpus_per_task"], job["cpus"] // tasks) or 1)
    if cpus > job["cpus"] and not wish["overcommits"]:
        raise CommandError("More processors requested than permitted")
    per_task = gpus_per_task(job, wish, tasks)
    gpus = max(wish["gpus_per_node"], -(-wish["gpus"] // nodes), tasks * per_task)
    if gpus > job["gpus"]:
        raise CommandError("Invalid generic resource (gres) specification")
    return min(cpus, job["cpus"]), gpus


def gpus_per_task(job: Record, wish: Record, tasks: int) -> int:
    """0: each of these tasks of one node sees all GPUs of their part."""
    inherited = job["gpus_per_task"] if tasks * job["gpus_per_task"] <= job["gpus"] else 0
    return int(wish["gpus_per_task"] or inherited)


def task_variables(job: Record, wish: Record, step: int, parts: list[Record]) -> list[list[Record]]:
    """Those of each task of each part."""
    names = [job["nodes"][part["rank"]][0] for part in parts]
    counts = [len(part["tasks"]) for part in parts]
    shared = {
        **dict.fromkeys(("SLURM_STEP_ID", "SLURM_STEPID"), step),
        **dict.fromkeys(("SLURM_NTASKS", "SLURM_NPROCS", "SLURM_STEP_NUM_TASKS"), sum(counts)),
        **dict.fromkeys(("SLURM_NNODES", "SLURM_STEP_NUM_NODES"), len(parts)),
        **dict.fromkeys(("SLURM_TASKS_PER_NODE", "SLURM_STEP_TASKS_PER_NODE"), counts_text(counts)),
        **({"SLURM_CPUS_PER_TASK": wish["cpus_per_task"]} if wish["cpus_per_task"] else {}),
        "SLURM_STEP_NODELIST": hosts_text(names),
        **dict.fromkeys(("SLURM_LAUNCH_NODE_IPADDR", "SLURM_SRUN_COMM_HOST"), job["nodes"][0][1]),
    }
    found: list[list[Record]] = []
    for at, part in enumerate(parts):
        found.append([])
        each = gpus_per_task(job, wish, counts[at])
        for local, task in enumerate(part["tasks"]):
            own = {"SLURM_PROCID": task, "SLURM_LOCALID": local, "SLURM_NODEID": at}
            own |= {"SLURMD_NODENAME": names[at], "SLURM_GTIDS": _listed(part["tasks"])}
            if gpus := bound_gpus(wish.get("gpu_bind", ""), part["gpus"], local, each):
                own |= dict.fromkeys(("CUDA_VISIBLE_DEVICES", "SLURM_STEP_GPUS"), _listed(gpus))
            found[-1].append({key: str(value) for key, value in {**shared, **own}.items()})
    return found


def _listed(numbers: list[int]) -> str:
    return ",".join(map(str, numbers))
