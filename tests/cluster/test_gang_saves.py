"""After the loss of a host, a gang goes on from the files that all its ranks had at one moment."""

import json
import re
import secrets
import signal
from contextlib import closing

import pytest

from hostd.sdk.client import Client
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
# Each rank writes its shard when the test allows that step. Rank 0 then waits for rank 1's, and adds
# the marker. It ends after the second checkpoint if it has been given a status.
CHECKPOINTS = """
cd /v; flag=/s/$HOSTD_JOB_ID
if [ $HOSTD_ATTEMPT != 1 ]; then echo resumes $(ls */*); exit; fi
for step in 1 2; do
    until [ -e $flag-$step ]; do usleep 20000; done
    mkdir -p $step; echo weights >$step/shard$NODE_RANK; sync $step/shard$NODE_RANK $step .
    if [ $NODE_RANK = 0 ]; then
        until [ -e $flag-$step-rank1 ]; do usleep 20000; done
        echo whole >$step/marker; sync $step/marker $step
    fi
    : >$flag-$step-rank$NODE_RANK
done
[ -z "$STATUS" ] || exit $STATUS
exec sleep 600
"""
FIRST = ["1/marker", "1/shard0", "1/shard1"]


@pytest.fixture(scope="module")
def lab():
    made = SmallLab(2, disks={2: 400}, has_base_image=True)
    for host in made.hosts:
        host.time_scale = 0.05
    with made:
        yield made


def submit(lab, script, *options, image=("--image=box",)):
    options += ("--no-files", *image, "--cpu=0.1", "--nodes=2", "--spread", "--grace=5s")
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


@pytest.fixture
def volume(lab):
    lab.ctl("volume", "create", name := f"runs-{secrets.token_hex(4)}")
    return name


def committed(lab, volume):
    """Return the volume's files with their content."""
    target = lab.work / f"volume-{secrets.token_hex(4)}"
    target.mkdir()
    lab.ctl("volume", "get", volume, "/", target)
    files = sorted(each for each in target.rglob("*") if each.is_file())
    return {str(each.relative_to(target)): each.read_text() for each in files}


def ranks_of(lab, job):
    return lab.api("GET", f"/jobs/{job}")["attempts"]


def write_checkpoint(lab, job, step):
    (lab.shared / f"{job}-{step}").touch()
    wait_for("the marker", (lab.shared / f"{job}-{step}-rank0").exists)


def begin_checkpoints(lab, volume, status):
    """Return a job whose first checkpoint is committed."""
    job = submit(lab, CHECKPOINTS, f"--volume={volume}:/v", f"--env=STATUS={status}")
    write_checkpoint(lab, job, 1)
    wait_for("its commit", lambda: list(committed(lab, volume)) == FIRST)
    return job


@pytest.mark.parametrize(
    ("status", "stays_away"),
    [("", True), ("0", True), ("1", False)],
    ids=["the other runs on", "the other succeeds", "the other fails, and the host reboots"],
)
def test_a_volume_gets_no_part_of_a_checkpoint_without_a_lost_hosts_part(
    lab, volume, status, stays_away
):
    job = begin_checkpoints(lab, volume, status)
    lab.host(2).process.send_signal(signal.SIGSTOP)
    write_checkpoint(lab, job, 2)
    with lab.switched_off(2):
        if stays_away:
            lab.ctl("-y", "host", "lost", lab.id(2))
            wait_for("both ends", lambda: all(e["ended_at_us"] for e in ranks_of(lab, job)[:2]))
            assert list(committed(lab, volume)) == FIRST
    lab.ctl("attach", job)
    assert re.findall("resumes (.*)", lab.ctl("logs", job)) == [" ".join(FIRST)] * 2

    def kept():
        return set(re.findall(r"\b2/\w+", lab.ctl("volume", "conflicts", volume)))

    wait_for("the newer files", lambda: kept() == {"2/marker", "2/shard0", "2/shard1"})
    assert list(committed(lab, volume)) == FIRST


def test_the_last_checkpoint_is_committed_when_a_daemon_returns(lab, volume):
    job = begin_checkpoints(lab, volume, "0")
    lab.host(2).kill9()
    write_checkpoint(lab, job, 2)
    lab.host(2).start()
    lab.ctl("attach", job)
    assert len(ranks_of(lab, job)) == 2
    assert list(committed(lab, volume)) == [*FIRST, "2/marker", "2/shard0", "2/shard1"]


def test_each_version_of_a_volume_has_the_files_of_one_moment(lab, volume):
    job, moments = submit(lab, f"cd /v; {TAKES_TURNS}", f"--volume={volume}:/v"), set()

    def has_three_moments():
        files = committed(lab, volume)
        if files.keys() >= {"step0", "step1"}:
            first, second = int(files["step0"]), int(files["step1"])
            assert first - second in (0, 1)
            assert {f"ckpt/{second}/shard0", f"ckpt/{second}/shard1"} <= files.keys()
            assert len(files) <= 12  # The deletions are committed too.
            moments.add(first)
        return len(moments) == 3

    wait_for("three commits", has_three_moments)
    lab.ctl("-y", "job", "cancel", job)


# One rank keeps writing, so no common commit comes by itself unless the ranks are paused. The other
# adds the marker when both shards are there.
ON_REQUEST = """
cd /v; flag=/s/$HOSTD_JOB_ID
if [ $HOSTD_ATTEMPT != 1 ]; then echo resumes; exit; fi
: >$flag-ready$NODE_RANK; until [ -s $flag-marks ]; do sleep 0.05; done
echo weights >shard$NODE_RANK
if [ $NODE_RANK != $(cat $flag-marks) ]; then
    : >$flag-shard; while :; do echo step >>busy.log; sleep 0.002; done
fi
until [ -e $flag-shard ]; do sleep 0.05; done
$WRAPPER sh -c 'echo whole >marker'
echo $HOSTD_TOKEN >$flag-new; mv $flag-new $flag-token; exec sleep 600
"""


def begin_on_request(lab, volume, *options, **image):
    """Return a job whose ranks wait for ``write_marker``, and the rank on the first host."""
    job = submit(lab, ON_REQUEST, f"--volume={volume}:/v", *options, **image)
    wait_for("both ranks", lambda: len(list(lab.shared.glob(f"{job}-ready?"))) == 2)
    (rank,) = (each["rank"] for each in ranks_of(lab, job) if each["host_id"] == lab.id(1))
    return job, rank


def write_marker(lab, job, rank):
    """Return the token of the rank's container."""
    (lab.shared / f"{job}-marks").write_text(str(rank))
    return wait_for("the marker", (lab.shared / f"{job}-token").read_text).strip()


@pytest.mark.parametrize("call", ["commit", "reload"])
def test_a_ranks_own_request_commits_the_shards_of_the_others_too(lab, volume, call):
    volume_id = json.loads(lab.ctl("--json", "volume", "show", volume))["id"]
    job, rank = begin_on_request(lab, volume)
    socket, token = lab.host(1).run_dir / "api/hostd.sock", write_marker(lab, job, rank)
    with closing(Client(socket_path=str(socket), token=token)) as client:
        client.request("POST", f"/api/v1/volumes/{volume_id}/{call}")
    files = committed(lab, volume)
    lab.ctl("-y", "job", "cancel", job)
    assert files.keys() >= {"marker", "shard0", "shard1"}


@pytest.mark.long
def test_a_gang_fails_if_a_lock_has_passed_on_a_marker_without_a_lost_shard(lab, volume):
    job, rank = begin_on_request(lab, volume, "--env=WRAPPER=flock /v/lock", image=())
    script = (
        f": >/s/{job}-reads; until [ -e /s/{job}-token ]; do sleep 0.05; done; flock /v/lock true"
    )
    mounts = f"--volume={volume}:/v", f"--host-dir={lab.shared}:/s"
    reader = lab.ctl("submit", "--no-files", "--cpu=0.1", "--host", lab.id(1), *mounts, script)
    wait_for("the reader", (lab.shared / f"{job}-reads").exists)
    lab.host(2).process.send_signal(signal.SIGSTOP)
    try:
        write_marker(lab, job, rank)
        lab.ctl("attach", reader.strip())
    finally:
        with lab.switched_off(2):
            pass
    wait_for("its end", lambda: lab.api("GET", f"/jobs/{job}")["ended_at_us"])
    assert committed(lab, volume).keys() - {"lock"} == {"marker", f"shard{rank}"}
    shown = lab.api("GET", f"/jobs/{job}")
    assert shown["state"] == "failed"
    assert "a volume may have half a checkpoint" in shown["reason"]
    lab.ctl("job", "rerun", job)
    lab.ctl("attach", job)
