"""Jobs as the commands ask for them and name them. A row is the API's SlurmTask."""

from __future__ import annotations

import os
import re
import time

from hostd.shared.units import memory_text
from hostd.slurm import CommandError
from hostd.slurm.notation import numbers_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator

    from hostd.slurm.client import Client, Record

STATES = {
    **{"PENDING": "PD", "RUNNING": "R", "COMPLETING": "CG", "COMPLETED": "CD", "FAILED": "F"},
    **{"CANCELLED": "CA", "TIMEOUT": "TO", "OUT_OF_MEMORY": "OOM", "NODE_FAIL": "NF"},
    **{"PREEMPTED": "PR", "SUSPENDED": "S", "CONFIGURING": "CF", "REQUEUED": "RQ"},
    **{"BOOT_FAIL": "BF", "DEADLINE": "DL", "RESIZING": "RS", "STOPPED": "ST"},
}
"""With their abbreviations. No job is ever in the last seven."""
OPEN = ("PENDING", "RUNNING", "COMPLETING")
RECENT_S = 300
"""For so long squeue and scontrol show a job that has ended: Slurm's MinJobAge."""
IDS_AT_ONCE = 300
"""A request's first line has 8 KB at most."""


def states_of(texts: list[str]) -> list[str]:
    """The whole names of states, or of ``all``."""
    names = {**{short: name for name, short in STATES.items()}, **{name: name for name in STATES}}
    if "ALL" in (texts := [each.upper() for each in texts]):
        return list(STATES)
    if unknown := [each for each in texts if each not in names]:
        raise CommandError(f"Invalid job state specified: {unknown[0]}")
    return [names[each] for each in texts]


def references(texts: list[str]) -> list[str]:
    """``12,13_[1-2]`` as ``12 13_1 13_2``."""
    found = []
    for each in re.findall(r"(?:\[[^\]]*\]|[^,\s])+", ",".join(texts)):
        parts = re.fullmatch(r"([0-9]{1,15})(?:_([0-9]{1,9})|_\[([0-9,-]+)(?:%[0-9]+)?\])?", each)
        if parts is None:
            raise CommandError(f"Invalid job id {each}")
        found += [f"{parts[1]}_{n}" for n in numbers_of(parts[3])] if parts[3] else [each]
    return found


def user_name(text: str) -> str:
    """Of a uid; a name stays."""
    import pwd

    try:
        return pwd.getpwuid(int(text)).pw_name if text.isdecimal() else text
    except (KeyError, OverflowError):
        return text


def own_name() -> str:
    """As hostd calls the caller."""
    return user_name(str(os.getuid()))


def fetch(
    client: Client, ids: list[str], users: list[str], names: list[str], *, since_s: float
) -> list[Record]:
    """The jobs that match all lists that are not empty, and are open or ended since a time."""
    query = {"user": [*map(user_name, users)], "name": names, "since": [str(int(since_s))]}
    return [row for page in pages(client, ids, query) for row in page]


def pages(client: Client, ids: list[str], query: dict[str, list[str]]) -> Iterator[list[Record]]:
    """Yield the pages of a list of jobs, of which there is at least one."""
    for at in range(0, len(ids) or 1, IDS_AT_ONCE):
        wanted = {**query, "id": ids[at : at + IDS_AT_ONCE]}
        while True:
            page = client.get("/jobs", wanted)
            yield page["items"]
            if not page["next_cursor"]:
                break
            wanted["cursor"] = [page["next_cursor"]]


def singly(rows: list[Record]) -> list[Record]:
    """With a row for each of an array's tasks that have not started."""
    return [
        {**row, "indexes": index, "is_range": False}
        for row in rows
        for index in (numbers_of(row["indexes"]) if row["is_range"] else [row["indexes"]])
    ]


def indexes_text(row: Record) -> str:
    """``4``, or ``4-9%2`` of those that have not started."""
    at_once = f"%{row['at_once']}" if row["is_range"] and row["at_once"] else ""
    return f"{row['indexes']}{at_once}"


def id_text(row: Record) -> str:
    """``12``, ``12_4`` or ``12_[4-9%2]``."""
    if not row["array_id"]:
        return str(row["id"])
    indexes = indexes_text(row)
    return f"{row['array_id']}_{f'[{indexes}]' if row['is_range'] else indexes}"


def run_s(row: Record) -> int:
    """How long its last attempt has run."""
    end_s = row["ended_s"] or int(time.time())
    return max(int(end_s - row["started_s"]), 0) if row["started_s"] else 0


def gres_text(row: Record) -> str:
    """``gres:gpu:a100:2`` on each node; empty without GPUs."""
    return f"gres:gpu:{row['gpu'].lower().removeprefix('any:')}" if row["gpu"] else ""


def resources_text(row: Record) -> str:
    """What Slurm calls its TRES."""
    nodes, memory_mib = row["node_count"], row["memory_mib"]
    parts = [f"billing={row['cpus']}", f"cpu={row['cpus']}"]
    parts += [f"gres/gpu={int(row['gpu'].rpartition(':')[2]) * nodes}"] if row["gpu"] else []
    parts += [f"mem={memory_text(memory_mib * nodes)}"] if memory_mib else []
    return ",".join([*parts, f"node={nodes}"])
