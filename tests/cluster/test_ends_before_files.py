"""A job gives its resources back when its processes end, while its end still waits for its files.

The third host runs the jobs. The links into the others are so slow that a checkpoint takes
minutes, until a test lifts that limit.
"""

import contextlib
import os
import sqlite3

import pytest

from tests.cluster.lab import wait_for
from tests.daemon_process import ROOT
from tests.fakes.simulated_driver import SimulatedDriver
from tests.support.small_lab import MIB, SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root]

SAVING = "its processes have ended, and its files are being saved"


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    made = SmallLab(3, disks={3: 800})
    third, plain = made.host(3), made.host(3).prefix
    with made, SimulatedDriver(tmp_path_factory.mktemp("driver"), 1, first=500) as driver:
        third.stop()
        third.prefix = [*plain, *driver.prefix]
        third.start()
        # The driver is installed once, so later daemons enter the first one's mount namespace.
        with open(f"/proc/{third.process.pid}/ns/mnt") as machine:
            enter = "nsenter", f"--mount=/proc/{os.getpid()}/fd/{machine.fileno()}"
            third.prefix = [*plain, *enter, "env", "-C", str(ROOT), driver.prefix[-1]]
            made.wait_safe()
            wait_for("the GPU", lambda: made.api("GET", "/gpus")["items"])
            made.job(3, "true", "--wait")
            yield made


@contextlib.contextmanager
def slow_links(lab):
    for number in (1, 2):
        lab.throttle(number, 3)
    try:
        yield
    finally:
        for number in (1, 2):
            lab.throttle(number, None)


def shown(lab, job):
    return lab.api("GET", f"/jobs/{job}")


def exited_job(lab, mib=70):
    """Return a job that had the lab's only GPU, and whose checkpoint is on its way."""
    job = lab.job(3, f"head -c {mib * MIB} /dev/urandom >model.pt", "--gpu", "1").strip()
    wait_for("the end of its processes", lambda: SAVING in shown(lab, job)["reason"])
    return job


def wait_for_success(lab, job):
    wait_for("the job's end", lambda: shown(lab, job)["ended_at_us"])
    assert shown(lab, job)["state"] == "succeeded", shown(lab, job)["reason"]


def gpu_holder(lab):
    (gpu,) = lab.api("GET", "/gpus")["items"]
    return gpu["container_id"]


def test_the_next_job_gets_the_gpu_and_a_dependent_one_waits_for_the_files(lab):
    with slow_links(lab):
        first = exited_job(lab)
        dependent = lab.job(3, "true", "--dependency", f"afterok:{first}").strip()
        wait_for("the GPU is shown as free", lambda: not gpu_holder(lab))
        assert SAVING in lab.ctl("explain", first)
        lab.job(3, "echo 1 >small", "--gpu", "1", "--wait")
        assert shown(lab, first)["state"] == "running"
        assert shown(lab, dependent)["attempts"] == []
    wait_for_success(lab, dependent)
    lab.ctl("job", "get", first, "--to", lab.work / "first")
    assert (lab.work / "first/model.pt").stat().st_size == 70 * MIB


@pytest.mark.long
def test_a_restarted_daemon_neither_takes_the_gpu_again_nor_charges_for_it(lab):
    def is_recorded(job):
        with contextlib.closing(sqlite3.connect(lab.host(1).data_dir / "state.db")) as db:
            marks = dict(db.execute("SELECT id, until_us FROM usage_marks"))
        return marks.get(shown(lab, job)["attempts"][0]["container_id"])

    with slow_links(lab):
        first = exited_job(lab)
        charged_until_us = wait_for("its use is recorded", lambda: is_recorded(first))
        lab.host(3).kill9()
        wait_for("its host is missed", lambda: "has its last files" in shown(lab, first)["reason"])
        lab.host(3).start()
        second = lab.job(3, "true", "--gpu", "1").strip()
        wait_for("the next job starts", lambda: shown(lab, second)["attempts"])
        wait_for("a later use is recorded", lambda: is_recorded(second))
        assert is_recorded(first) == charged_until_us
        assert SAVING in shown(lab, first)["reason"]
    wait_for_success(lab, first)
    assert len(shown(lab, first)["attempts"]) == 1


@pytest.mark.long
def test_a_new_leader_knows_that_the_gpu_is_free(lab):
    with slow_links(lab):
        first = exited_job(lab)
        lab.host(1).kill9()
        lab.host(1).start()
        lab.job(3, "true", "--gpu", "1", "--wait")
        wait_for("the remark", lambda: SAVING in shown(lab, first)["reason"])
    wait_for_success(lab, first)


@pytest.mark.long
def test_a_disk_that_unsent_files_fill_holds_the_next_job_back(lab):
    with slow_links(lab):
        first = exited_job(lab, 400)
        second = lab.job(3, "true", "--gpu", "1").strip()
        why = "is too full until the files of its ended jobs are saved"
        wait_for("the reason", lambda: why in shown(lab, second)["reason"])
    wait_for_success(lab, first)
    wait_for_success(lab, second)
