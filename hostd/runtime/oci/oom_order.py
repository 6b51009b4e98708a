"""Which container the kernel ends when the host runs short: the one most over its request.

The kernel ends the process with the highest score: its memory in thousandths of all there is, plus
its ``oom_score_adj``. With the container's request subtracted and its other processes added, the
score of its largest process says how far the container is over. Nothing here ends anything.
Within a container, the SSH server and the init come last, so that a person stays connected.
"""

from __future__ import annotations

import contextlib
import functools
import os
from collections.abc import Iterable
from pathlib import Path

from hostd.runtime.cgroup import Cgroup
from hostd.runtime.oci.bundle import OOM_SCORE
from hostd.ssh_server import LOADER, OOM_MARGIN

ADJUSTMENT_MIN, ADJUSTMENT_MAX = -800, 1_000
"""The daemon and its file server have -900."""
_CAP_SYS_RESOURCE = 24
_PAGE = os.sysconf("SC_PAGE_SIZE")


def adjustment(*, request_bytes: int, others_bytes: int, total_bytes: int) -> int:
    """For all processes of a container; ``others_bytes`` is what it holds beside the largest."""
    wanted = OOM_SCORE + round(1_000 * (others_bytes - request_bytes) / total_bytes)
    return min(max(wanted, ADJUSTMENT_MIN), ADJUSTMENT_MAX)


def rank(containers: Iterable[tuple[Cgroup, int]]) -> None:
    """Set the scores of containers, each given with its request in MiB; blocking."""
    total_bytes, wanted = 0, list[tuple[list[int], int]]()
    for cgroup, request_mib in containers:
        with contextlib.suppress(OSError):  # It has just ended.
            pids = cgroup.members()
            total_bytes = total_bytes or _total_bytes(cgroup)
            others = cgroup.held_bytes() - max(map(_resident, pids)) if len(pids) > 1 else 0
            value = adjustment(
                request_bytes=request_mib << 20,
                others_bytes=max(others, 0),
                total_bytes=total_bytes,
            )
            spared = _spared(pids)
            wanted.append(([pid for pid in pids if pid not in spared], value))
            if spared:
                wanted.append((spared, max(value - OOM_MARGIN, ADJUSTMENT_MIN)))
    # Without CAP_SYS_RESOURCE nobody can go below 0: then all go up, which keeps their order.
    raised = 0 if _may_lower() else -min([0, *(value for _, value in wanted)])
    for pids, value in wanted:
        for pid in pids:
            _adjust(pid, min(value + raised, ADJUSTMENT_MAX))


def _spared(pids: list[int]) -> list[int]:
    """Return the processes of a container's SSH server with its init, if it has such a server."""
    names = {}
    for pid in pids if len(pids) > 1 else ():
        with contextlib.suppress(OSError):
            names[pid] = Path(f"/proc/{pid}/comm").read_text(errors="replace").strip()
    if LOADER not in names.values():
        return []
    return [pid for pid, name in names.items() if name in (LOADER, "init")]


@functools.cache
def _may_lower() -> bool:
    status = Path("/proc/self/status").read_text()
    return bool(int(status.partition("CapEff:")[2].split()[0], 16) >> _CAP_SYS_RESOURCE & 1)


def _total_bytes(cgroup: Cgroup) -> int:
    """The memory that all containers share: the host's, or a limit on hostd as a whole."""
    return min([os.sysconf("SC_PHYS_PAGES") * _PAGE, *cgroup.limits_above()])


def _resident(pid: int) -> int:
    try:
        return int(Path(f"/proc/{pid}/statm").read_bytes().split()[1]) * _PAGE
    except OSError:
        return 0


def _adjust(pid: int, wanted: int) -> None:
    path = Path(f"/proc/{pid}/oom_score_adj")
    for value in (wanted, max(wanted, 0)):  # In a user namespace the capability is of no use.
        with contextlib.suppress(OSError):
            if int(path.read_bytes()) != value:
                path.write_bytes(b"%d" % value)
            return
