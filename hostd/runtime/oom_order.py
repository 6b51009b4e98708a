"""Which container the kernel ends when the host runs short: the one most over its request.

The kernel ends the process with the highest score: its memory in thousandths of all there is, plus
its ``oom_score_adj``. With the container's request subtracted and its other processes added, the
score of its largest process says how far the container is over. Nothing here ends anything.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable
from pathlib import Path

from hostd.runtime.bundle import OOM_SCORE
from hostd.runtime.cgroup import Cgroup

ADJUSTMENT_MIN, ADJUSTMENT_MAX = -800, 1_000
"""The daemon and its file server have -900."""
_PAGE = os.sysconf("SC_PAGE_SIZE")


def adjustment(*, request_bytes: int, others_bytes: int, total_bytes: int) -> int:
    """For all processes of a container; ``others_bytes`` is what it holds beside the largest."""
    wanted = OOM_SCORE + round(1_000 * (others_bytes - request_bytes) / total_bytes)
    return min(max(wanted, ADJUSTMENT_MIN), ADJUSTMENT_MAX)


def rank(containers: Iterable[tuple[Cgroup, int]]) -> None:
    """Set the scores of containers, each given with its request in MiB; blocking."""
    total_bytes = 0
    for cgroup, request_mib in containers:
        with contextlib.suppress(OSError):  # It has just ended.
            pids = cgroup.members()
            if request_mib or len(pids) > 1:
                total_bytes = total_bytes or _total_bytes(cgroup)
                others = cgroup.held_bytes() - max(map(_resident, pids)) if len(pids) > 1 else 0
                wanted = adjustment(
                    request_bytes=request_mib << 20,
                    others_bytes=max(others, 0),
                    total_bytes=total_bytes,
                )
                for pid in pids:
                    _adjust(pid, wanted)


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
    for value in (wanted, max(wanted, 0)):  # A daemon without CAP_SYS_RESOURCE cannot go below 0.
        with contextlib.suppress(OSError):
            if int(path.read_bytes()) != value:
                path.write_bytes(b"%d" % value)
            return
