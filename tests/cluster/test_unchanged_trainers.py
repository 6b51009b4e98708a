"""Real trainers go through a preemption, a time limit and a reboot."""

import os
import shutil

import pytest

from tests.cluster.lab import wait_for
from tests.daemon_process import CACHE, ROOT
from tests.ml_libraries import further_trainers, ml_libraries
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long, pytest.mark.timeout(3_000)]


@pytest.fixture(scope="module")
def lab():
    with SmallLab(1, has_base_image=True, settings={"runtime.host_directories": CACHE}) as made:
        made.ctl("-y", "cluster", "set", "preemption", "on")
        yield made


def train(lab, kind, *options):
    """Return a job and its log. Each of its first three attempts has made three steps."""
    cores, paused = ("--cpu", os.cpu_count()), lab.shared / "paused"
    places = {lab.shared: "/s", ml_libraries(): "/ml:ro", further_trainers(): "/more:ro"}
    mounts = [f"--host-dir={source}:{target}" for source, target in places.items()]
    shutil.copy(ROOT / "tests/cluster/programs/trainers.py", lab.work)
    (lab.shared / "slow").touch()
    (lab.shared / "steps").write_text("")
    terms = "--class=scavenger", "--retries=1", "--grace=1", "--env=PYTHONPATH=/ml/lib:/more"
    job = lab.ctl(
        "submit", "--no-files", *cores, *terms, *mounts, *options, "trainers.py", kind
    ).strip()

    def shown():
        return lab.api("GET", f"/jobs/{job}")

    def log():
        done = lab.try_ctl("logs", job, "--tail", "10000")
        return done.stdout + done.stderr

    def wait_until_paused():
        wait_for("three steps", lambda: paused.exists() or shown()["ended_at_us"], deadline_s=600)
        assert paused.exists(), log()
        paused.unlink()

    wait_until_paused()
    lab.ctl("submit", "--no-files", "--image", "box", *cores, "--wait", "true")

    wait_until_paused()
    lab.ctl("host", "cordon", lab.id(1))
    lab.api("POST", f"/jobs/{job}/update", {"time_s": shown()["run_s"] + 3})
    wait_for("the time limit", lambda: shown()["state"] == "queued")
    lab.ctl("job", "update", job, "--time", "1h")
    lab.ctl("host", "uncordon", lab.id(1))

    wait_until_paused()
    with lab.switched_off(1, is_power_cut=False):
        (lab.shared / "slow").unlink()

    lab.ctl("attach", job)
    outcomes = [each["outcome"] for each in shown()["attempts"]]
    assert outcomes == ["preempted", "timed_out", "lost", "succeeded"]
    return job, log()


@pytest.mark.parametrize("kind", ["with_transformers", "with_lightning"])
def test_a_trainer_that_resumes_reaches_its_last_step_and_repeats_none(lab, kind):
    _, log = train(lab, kind, "--resume-args=--resume")
    assert "reached step 12" in log
    assert len((lab.shared / "steps").read_text()) == 12


def test_the_best_model_of_each_attempt_of_a_plain_loop_can_be_fetched(lab):
    job, log = train(lab, "plain")
    assert "best.pt; hostctl job get" in log
    for attempt, step in ((1, 3), (2, 3), (3, 3), (4, 12)):
        lab.ctl("job", "get", job, "best.pt", "--attempt", attempt, "--to", attempt)
        assert f"after step {step}.".encode() in (lab.work / f"{attempt}/best.pt").read_bytes()
