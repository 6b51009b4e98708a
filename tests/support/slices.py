"""Chooses the slice of the long tests that CI runs on a commit, and prints its modules."""

import random
import subprocess

BUDGET_S = 480
"""The sum of the durations in a slice. Its modules run side by side."""
POOL = {
    "tests/cluster/test_access_ends_everywhere.py": 70,
    "tests/cluster/test_cuda_placement.py": 350,
    "tests/cluster/test_sites.py": 220,
    "tests/integration/fs/test_roots.py": 170,
    "tests/integration/launcher/test_forked_mounts.py": 30,
    "tests/integration/store/test_contract.py": 110,
    "tests/integration/store/test_etcd_engine.py": 100,
    "tests/sim/test_clusters.py": 70,
    "tests/unit/fs/test_saved_directories.py": 110,
    "tests/unit/fs/test_volume_layers.py": 20,
}
"""The seconds that the long tests of each module take with about a third of a core.

A module belongs here if it needs only the packages of ``make test``, and passes under load.
"""


def slice_of(commit):
    """Return modules that fit into the budget together. A commit always gets the same ones."""
    modules = sorted(POOL)
    random.Random(commit).shuffle(modules)
    chosen = []
    left_s = BUDGET_S
    for module in modules:
        if POOL[module] <= left_s:
            chosen.append(module)
            left_s -= POOL[module]
    return chosen


if __name__ == "__main__":
    head = subprocess.check_output(["git", "rev-parse", "HEAD"], text=True, timeout=60)
    print(*slice_of(head.strip()))
