"""Chooses the slow tests whose turn it is in CI, by the product's content.

It prints the modules of the long tests' slice. With ``--resting``, it prints the options with which
``make test-extended`` leaves out the modules whose turn it is not.
"""

import random
import sys

from tests.support.seeds import product_digest

BUDGET_S = 350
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
TURN_BUDGET_S = 500
TAKING_TURNS = {
    "tests/cluster/test_caches_give_way.py": 150,
    "tests/cluster/test_file_story.py": 290,
    "tests/cluster/test_lacking_copies.py": 130,
    "tests/cluster/test_settings_on_all_hosts.py": 60,
    "tests/cluster/test_steps_and_shells.py": 60,
    "tests/integration/e2e/test_cache_settings_end_to_end.py": 170,
    "tests/integration/e2e/test_daemon_faults_end_to_end.py": 220,
    "tests/integration/e2e/test_examples.py": 60,
    "tests/integration/e2e/test_executor_end_to_end.py": 70,
    "tests/integration/e2e/test_failed_copies_of_job_files.py": 60,
    "tests/integration/e2e/test_failures_end_to_end.py": 50,
    "tests/integration/e2e/test_json_calls_end_to_end.py": 70,
    "tests/integration/e2e/test_kept_and_freed_end_to_end.py": 220,
    "tests/integration/e2e/test_links_end_to_end.py": 50,
    "tests/integration/e2e/test_models_on_gpus_end_to_end.py": 40,
    "tests/integration/e2e/test_one_version_end_to_end.py": 190,
    "tests/integration/e2e/test_owners_end_to_end.py": 70,
    "tests/integration/e2e/test_reaching_a_home.py": 60,
    "tests/integration/e2e/test_sandbox_gpus_end_to_end.py": 90,
    "tests/integration/e2e/test_shared_volumes_end_to_end.py": 230,
    "tests/integration/e2e/test_site_network_end_to_end.py": 60,
    "tests/integration/e2e/test_transfers_end_to_end.py": 100,
    "tests/integration/e2e/test_user_faults_end_to_end.py": 70,
    "tests/integration/e2e/test_watched_servers_end_to_end.py": 40,
    "tests/integration/e2e/test_web_domains_end_to_end.py": 30,
    "tests/integration/e2e/test_web_names_end_to_end.py": 80,
    "tests/integration/test_resumable_suites.py": 150,
    "tests/integration/ui/test_ui_conflicts.py": 40,
    "tests/integration/ui/test_ui_joining.py": 80,
    "tests/integration/ui/test_ui_live_volumes.py": 30,
    "tests/integration/ui/test_ui_manual.py": 50,
    "tests/integration/ui/test_ui_workspaces.py": 60,
}
"""The modules of ``make test-extended`` that take turns in CI, with their rough seconds.

The tests of earlier releases, of rights, and the last test of any promise do not belong here.
"""


def slice_of(digest, pool=POOL, budget_s=BUDGET_S):
    """Return modules that fit into the budget together. A digest always gets the same ones."""
    modules = sorted(pool)
    random.Random(digest).shuffle(modules)
    chosen = []
    left_s = budget_s
    for module in modules:
        if pool[module] <= left_s:
            chosen.append(module)
            left_s -= pool[module]
    return chosen


def resting(digest):
    """Return the modules that take turns, and that CI leaves out for a digest."""
    return sorted(TAKING_TURNS.keys() - slice_of(digest, TAKING_TURNS, TURN_BUDGET_S))


if __name__ == "__main__":
    if sys.argv[1:] == ["--resting"]:
        print(*(f"--ignore={module}" for module in resting(product_digest())))
    else:
        print(*slice_of(product_digest()))
