"""pyarrow, DuckDB, Delta Lake and Hugging Face's cache, unchanged, on one plain volume."""

import itertools
import shutil
from pathlib import Path

import pytest

import hostd
from tests.cluster.jobs import only_open
from tests.cluster.lab import wait_for
from tests.fakes import model_hub
from tests.ml_libraries import data_libraries
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long, pytest.mark.timeout(1_800)]

PROGRAMS = Path(__file__).with_name("programs")
NAMES = (f"data-{number}" for number in itertools.count())
HOSTS = (1, 2, 1, 2)
APPENDS = """
import os, sys, time, deltalake, pyarrow
open("/s/" + sys.argv[1] + "/" + os.environ["HOSTD_CONTAINER_ID"], "w").close()
while len(os.listdir("/s/" + sys.argv[1])) < int(sys.argv[2]):
    time.sleep(0.05)
deltalake.write_deltalake("/v/table", pyarrow.table({"n": range(5_000)}), mode="append")
"""
# A thread of pyarrow that calls Python while it shuts down aborts the process, now and then.
COUNTS = """
import os, deltalake
print(deltalake.DeltaTable("/v/table").to_pyarrow_table().num_rows, flush=True)
os._exit(0)
"""


@pytest.fixture(autouse=True)
def _leaves_nothing():
    """The lab ends all daemons, and what they started."""


@pytest.fixture(scope="module")
def lab():
    made, libraries = SmallLab(3, has_base_image=True), data_libraries().resolve()
    for host in made.hosts:
        host.settings["runtime.host_directories"] = f"{made.shared},{libraries}"
    with made:
        made.wait_safe()
        made.libraries = libraries
        yield made


@pytest.fixture
def volume(lab):
    lab.ctl("volume", "create", name := next(NAMES))
    (lab.shared / name).mkdir()
    return name


def submit(lab, host, volume, *words):
    places = ("--host-dir", f"{lab.shared}:/s", "--host-dir", f"{lab.libraries}:/lib2:ro")
    options = ("--cpu", "0.1", "--host", lab.id(host), "--volume", f"{volume}:/v", *places)
    return lab.ctl("submit", *options, "--env", "PYTHONPATH=/lib2", "--", *words).strip()


def state_of(lab, job):
    wait_for("its end", lambda: lab.api("GET", f"/jobs/{job}")["ended_at_us"], deadline_s=300)
    return lab.api("GET", f"/jobs/{job}")["state"]


def delta_rows(lab, volume):
    job = submit(lab, 3, volume, "python", "-c", COUNTS)
    assert state_of(lab, job) == "succeeded", lab.ctl("logs", job)
    return int(lab.ctl("logs", job).split()[-1])


def test_duckdb_counts_each_backfill_once_through_kills_of_a_daemon_and_the_leader(
    lab, monkeypatch
):
    monkeypatch.setenv("LIBRARIES", str(lab.libraries))
    lab.ctl("deploy", PROGRAMS / "partitions.py")
    load, total = (
        hostd.Function.from_name("partitions", name, client=lab.host(3).client())
        for name in ("load", "total")
    )
    with only_open(lab, lab.host(1)):
        load.remote(0, 1)
    with only_open(lab, lab.host(2)):
        assert total.remote() == 1
    totals = []
    for rows, victim in ((8_000, lambda: lab.host(2)), (10_000, lab.leader), (12_000, None)):
        list(load.starmap([(day, rows) for day in range(10)]))
        totals.append(total.remote())
        if victim is not None:
            (host := victim()).kill9()
            host.start()
    assert totals == [80_000, 100_000, 120_000]


def test_delta_lake_keeps_all_rows_under_a_lock(lab, volume):
    append = ("python", "-c", APPENDS, volume, "1")
    jobs = [submit(lab, host, volume, "flock", "/v/lock", *append) for host in HOSTS]
    assert [state_of(lab, job) for job in jobs] == ["succeeded"] * 4
    assert delta_rows(lab, volume) == 20_000


def test_delta_lake_without_a_lock_fails_each_task_whose_rows_are_missing(lab, volume):
    jobs = [submit(lab, host, volume, "python", "-c", APPENDS, volume, "4") for host in HOSTS]
    states = [state_of(lab, job) for job in jobs]
    assert delta_rows(lab, volume) == 5_000 * states.count("succeeded") > 0
    kept = lab.ctl("volume", "conflicts", volume)
    assert kept.count("_delta_log/") == states.count("failed")


def test_tasks_share_one_cache_of_hugging_face(lab, volume):
    for path in (model_hub.__file__, PROGRAMS / "shared_cache.py"):
        shutil.copy(path, lab.work)
    download = ("python", "shared_cache.py", f"/s/{volume}", "4")
    for job in [submit(lab, host, volume, *download) for host in HOSTS]:
        assert state_of(lab, job) == "succeeded", lab.ctl("logs", job)
    assert state_of(lab, submit(lab, 3, volume, *download)) == "succeeded"
