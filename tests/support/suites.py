"""Says which tests ``make test`` runs. CI runs the others too, through ``make test-extended``.

``make test`` must take less than ten minutes on two slow cores, including its set-up in a fresh
clone. So it has the quick unit tests, and one module each for functions, jobs and workspaces in
real containers, for a browser and for a cluster. Single tests there may have the mark ``extended``.
"""

MAIN = (
    "tests/unit/",
    "tests/cluster/test_hosts.py",
    "tests/integration/ui/test_ui_actions.py",
    "tests/integration/e2e/test_calls_end_to_end.py",
    "tests/integration/e2e/test_submit_end_to_end.py",
    "tests/integration/e2e/test_workspaces_end_to_end.py",
)
"""The beginnings of paths."""
EXCEPT = (
    "tests/unit/api/test_request_bodies.py",
    "tests/unit/backup/test_full_backups.py",
    "tests/unit/build/test_downloads.py",
    "tests/unit/build/test_registry_client.py",
    "tests/unit/cloud/test_blob_bucket.py",
    "tests/unit/cloud/test_bucket_requests.py",
    "tests/unit/fs/test_hash_table.py",
    "tests/unit/fs/test_saved_directories.py",
    "tests/unit/jobs/test_job_layers.py",
    "tests/unit/peer/test_bulk.py",
    "tests/unit/peer/test_copies.py",
    "tests/unit/peer/test_fence.py",
    "tests/unit/peer/test_likely_holders.py",
    "tests/unit/peer/test_two_hosts.py",
    "tests/unit/runner/test_runner_versions.py",
    "tests/unit/runtime/test_output_through_kills.py",
    "tests/unit/runtime/test_seccomp_search.py",
    "tests/unit/sdk/test_sdk_typing.py",
    "tests/unit/state/test_conflicts.py",
    "tests/unit/state/test_deferred_commits.py",
    "tests/unit/state/test_model_cache.py",
    "tests/unit/state/test_read_leases.py",
    "tests/unit/state/test_storage_quotas.py",
    "tests/unit/store/test_state_of_release.py",
    "tests/unit/test_host_requirements.py",
)
"""The slowest modules of unit tests. Most of them start servers or other programs."""


def is_extended(path):
    return not path.startswith(MAIN) or path.startswith(EXCEPT)
