"""A gang takes its shared directory along, and survives the loss of the host that has it.

The kernel needs NFS. Where it has none, ``test_gangs_through_nfs.py`` runs these tests in a guest.
"""

import os
import re
from functools import partial

import pytest

from hostd.runtime.volumes.live.nfs_support import why_no_nfs
from tests.cluster.lab import wait_for
from tests.daemon_process import CACHE
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long, pytest.mark.timeout(1_500)]

# Both ranks write a shard, and rank 0 then renames the checkpoint, marks it, and deletes an old one.
TRAINS = """
if [ $HOSTD_ATTEMPT != 1 ] && ls *.done; then
    for each in *.done; do echo resumes $(ls ${each%.done}); done; touch resumed$NODE_RANK; exit
fi
step=0
while step=$((step + 1)); do
    mkdir -p $step.tmp; echo $step >$step.tmp/new$NODE_RANK
    mv $step.tmp/new$NODE_RANK $step.tmp/shard$NODE_RANK
    if [ $NODE_RANK = 0 ]; then
        until [ -e $step.tmp/shard1 ]; do usleep 200000; done
        mv $step.tmp $step; touch $step.done; rm -rf $((step - 3)).done $((step - 3))
    fi
    until [ -e $step.done ]; do usleep 200000; done
done
"""
wait_long = partial(wait_for, deadline_s=400)
CORES = len(os.sched_getaffinity(0))


@pytest.fixture(scope="module")
def lab():
    if why := why_no_nfs(CACHE):
        pytest.skip(f"not here: {why}")
    made = SmallLab(2)
    for host in made.hosts:
        host.time_scale = 0.4
    with made:
        yield made


def submit(lab, script, *options):
    gang = ("--no-files", "--image=box", "--nodes=2", "--grace=2s", "--resumable")
    return lab.ctl("submit", *gang, *options, "sh", "-c", script).strip()


def saved(lab, job):
    return [each["path"] for each in lab.api("GET", f"/jobs/{job}/files")["items"]]


def ended(lab, job):
    wait_long("its end", lambda: lab.api("GET", f"/jobs/{job}")["ended_at_us"])
    done = lab.try_ctl("logs", job)
    assert lab.api("GET", f"/jobs/{job}")["state"] == "succeeded", done.stdout + done.stderr
    return done.stdout + done.stderr


def hosts_of_ranks(lab, job):
    attempts = lab.api("GET", f"/jobs/{job}")["attempts"]
    return {each["rank"]: each["host_id"] for each in attempts if not each["ended_at_us"]}


def test_a_rerun_on_another_host_has_the_files(lab):
    job = submit(lab, "touch $HOSTD_ATTEMPT-$NODE_RANK", "--cpu=0.1", "--host", lab.id(2))
    ended(lab, job)
    lab.ctl("job", "rerun", job, "--host", lab.id(1))
    ended(lab, job)
    assert saved(lab, job) == ["1-0", "1-1", "2-0", "2-1"]


@pytest.mark.parametrize("lost_rank", [0, 1])
def test_a_gang_goes_on_with_whole_checkpoints_without_a_lost_host(lab, lost_rank):
    # Rank 0 starts where the submission has put the directory. A host has room for only one rank.
    first = lab.id(1 if lost_rank else 2)
    job = submit(lab, TRAINS, "--cpu=0.1", "--hold", "--host", first)
    lab.ctl("job", "update", job, f"--cpu={0.6 * CORES}", "--host", lab.id(1), "--host", lab.id(2))
    lab.ctl("job", "release", job)
    try:
        wait_long("a saved checkpoint", lambda: any(e.endswith(".done") for e in saved(lab, job)))
    finally:
        print(lab.api("GET", f"/jobs/{job}"), lab.try_ctl("logs", job))
    assert hosts_of_ranks(lab, job)[lost_rank] == lab.id(2)
    for _ in range(3):
        paths = saved(lab, job)
        steps = [each.removesuffix(".done") for each in paths if each.endswith(".done")]
        assert {f"{step}/shard{rank}" for step in steps for rank in (0, 1)} <= set(paths)
    with lab.switched_off(2, is_power_cut=False):
        lost = ("-y", "host", "lost", lab.id(2), "--reason", "power supply")
        wait_for("the host's loss", lambda: lab.try_ctl(*lost).returncode == 0)
        smaller = ("job", "update", job, "--cpu=0.1")
        wait_for("its return to the queue", lambda: lab.try_ctl(*smaller).returncode == 0)
        log = ended(lab, job)
    assert set(re.findall(r"resumes(.*)", log)) == {" shard0 shard1"}
    assert ("went on from a copy" in log) == (lost_rank == 0)
    assert {"resumed0", "resumed1"} <= set(saved(lab, job))
    wait_for("its return", lambda: all(map(lab.is_whole, lab.hosts)))
