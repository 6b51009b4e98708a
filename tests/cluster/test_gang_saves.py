"""After the loss of a host, a gang goes on from the files that all its ranks had at one moment."""

import re

import pytest

from tests.cluster.lab import wait_for
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root]

# The ranks take turns without a pause, so no two readings find the same files. At any moment, rank
# 0 is at rank 1's step or one ahead, and the step before rank 0's has both shards. A rank that has
# lost its peer, or is stopped, writes a last shard of its own.
TAKES_TURNS = """
if [ $HOSTD_ATTEMPT != 1 ]; then echo resumes $(cat step0 step1) $(ls ckpt/*/*); exit; fi
trap 'echo 999999 >step$NODE_RANK; exit' TERM
turns=/s/$HOSTD_JOB_ID; step=0
while step=$((step + 1)); do
    until [ -e $turns-$step-$NODE_RANK ] || [ $step$NODE_RANK = 10 ]; do usleep 2000; done
    mkdir -p ckpt/$step; echo $step >ckpt/$step/shard$NODE_RANK
    echo $step >new$NODE_RANK; mv new$NODE_RANK step$NODE_RANK; rm -rf ckpt/$((step - 3))
    : >$turns-$((step + NODE_RANK))-$((1 - NODE_RANK))
done
"""


@pytest.fixture(scope="module")
def lab():
    made = SmallLab(2, disks={2: 400})
    for host in made.hosts:
        host.time_scale = 0.05
    with made:
        yield made


def submit(lab, script):
    options = ("--no-files", "--image=box", "--cpu=0.1", "--nodes=2", "--spread", "--grace=5s")
    return lab.ctl("submit", *options, f"--host-dir={lab.shared}:/s", "sh", "-c", script).strip()


def saved(lab, job, *options):
    """Return the numbers in the ranks' files."""
    target = lab.work / f"saved-{len(list(lab.work.iterdir()))}"
    lab.ctl("job", "get", job, "--to", target, *options)
    return [int(each.read_text()) for each in sorted(target.glob("step?"))]


def test_the_next_attempt_starts_from_one_moment_and_newer_files_are_kept(lab):
    job, moments = submit(lab, TAKES_TURNS), set()

    def has_three_moments():
        if steps := saved(lab, job):
            assert steps[0] - steps[1] in (0, 1)
            moments.add(steps[0])
        return len(moments) == 3

    wait_for("three saves", has_three_moments)
    with lab.switched_off(2):
        pass
    lab.ctl("attach", job)
    done = lab.try_ctl("logs", job)
    lines = re.findall(r"resumes (\d+) (\d+) (.*)", done.stdout)
    assert len(lines) == 2
    for first, second, files in lines:
        assert int(first) >= max(moments)
        assert int(first) - int(second) in (0, 1)
        assert {f"ckpt/{second}/shard0", f"ckpt/{second}/shard1"} <= set(files.split())
    assert "--attempt 1 fetches newer files" in done.stdout + done.stderr
    assert 999_999 in saved(lab, job, "--attempt=1")


def test_a_rank_that_has_ended_does_not_hold_up_the_saves_of_the_others(lab):
    script = "echo 7 >step$NODE_RANK; [ $NODE_RANK = 0 ] || exec sleep 600"
    job = submit(lab, script)
    wait_for("the files of both ranks", lambda: saved(lab, job) == [7, 7])
    lab.ctl("-y", "job", "cancel", job)
