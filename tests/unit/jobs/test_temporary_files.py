"""Which entries of a job's temporary directories are kept."""

import os

from hostd.jobs import elsewhere
from hostd.jobs.elsewhere import JobScope
from hostd.jobs.saved_state import SavedPaths


def saved(upper, sizes, *, directory="/job", bytes_max=100):
    for path, size in sizes.items():
        (upper / path).parent.mkdir(parents=True, exist_ok=True)
        (upper / path).write_bytes(bytes(size))
    scope = JobScope(SavedPaths(directory, "/run/hostd/output", (), elsewhere=("/",)), [upper])
    scope.measure_temporary(upper, bytes_max)
    return {path for path in sizes if scope.saves(os.fsencode(f"/{path}"))}


def test_the_directories_share_one_limit_and_small_entries_go_first(tmp_path):
    sizes = {"tmp/run/a": 40, "var/tmp/b": 50, "tmp/data/small": 1, "tmp/data/large": 60}
    assert saved(tmp_path, sizes) == {"tmp/run/a", "var/tmp/b"}


def test_too_many_files_are_left_out(tmp_path, monkeypatch):
    monkeypatch.setattr(elsewhere, "TEMPORARY_FILES_MAX", 5)
    sizes = {f"tmp/data/{number}": 1 for number in range(6)} | {"tmp/model": 50}
    assert saved(tmp_path, sizes) == {"tmp/model"}


def test_other_places_have_no_limit(tmp_path):
    sizes = {"tmp/project/code/model": 200, "output/model": 200, "run/hostd/output/model": 200}
    found = saved(tmp_path, sizes | {"tmp/project/data": 200}, directory="/tmp/project/code")
    assert found == set(sizes)
