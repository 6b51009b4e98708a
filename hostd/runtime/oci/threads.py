"""How many threads the programs of a container should start, and how many they may.

Programs see all cores of the host, and numerical libraries start a thread for each of them in
every process.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

OPENMP = "OMP_NUM_THREADS"
FOLLOW_OPENMP = (
    "MKL_NUM_THREADS",
    "OPENBLAS_NUM_THREADS",
    "BLIS_NUM_THREADS",
    "NUMEXPR_MAX_THREADS",
)
"""Of libraries that go by OpenMP's variable when their own is absent."""
OTHERS = ("NUMBA_NUM_THREADS", "RAYON_NUM_THREADS", "POLARS_MAX_THREADS", "LOKY_MAX_CPU_COUNT")

PIDS_PER_CORE = 512
"""A worker process for each core, with several pools of a thread for each core, on 128 cores."""
PIDS_MIN = 8_192
"""A parallel compiler run or a test runner needs thousands on any machine."""


def with_thread_counts(env: Mapping[str, str], cpu: float | None) -> dict[str, str]:
    """An environment with the sizes of thread pools for so many cores; what it says itself wins."""
    if cpu is None:
        return dict(env)
    names = OTHERS if OPENMP in env else (OPENMP, *FOLLOW_OPENMP, *OTHERS)
    return {**dict.fromkeys(names, str(math.ceil(cpu))), **env}


def default_pids_max(cores: int, kernel_max: int) -> int:
    """Processes and threads of one container: never more than half of what the kernel has."""
    return min(max(PIDS_MIN, PIDS_PER_CORE * cores), kernel_max // 2)
