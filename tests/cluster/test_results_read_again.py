"""Numbers that a host has not read are read from the saved log, files and volumes."""

import sqlite3
from contextlib import closing

import pytest

from tests.cluster.lab import wait_for
from tests.support.compared_runs import run_of, when_read
from tests.support.small_lab import SmallLab

TRAINING = """
n=$HOSTD_ATTEMPT
[ -e m.csv ] || echo step,val_loss >m.csv
seq ${n}000 ${n}999 | sed 's/.*/&,0.&/' >>m.csv
seq 1000 | sed 's/.*/step & loss 0.&/'
echo "step $n reward 0.$n" >>/runs/train.log
echo '{"accuracy": 0.875}' >$HOSTD_OUTPUT/results.json
[ $n = 2 ]
"""


@pytest.fixture(scope="module")
def lab():
    """Its jobs have ended, and the lab has then lost all that their host had read."""
    with SmallLab(1) as lab:
        lab.ctl("volume", "create", "runs")
        lab.ctl("volume", "create", "live", "--live")
        options = ("--wait", "--volume", "runs:/runs")
        lab.job(1, "echo step 1 bleu 0.5 >/runs/other.log", *options)
        lab.job(1, TRAINING, "--name", "training", "--retries", "1", "--resumable", *options)
        lab.job(1, "echo step 1 loss 0.5", "--wait", "--name", "live", "--volume", "live:/live")
        lab.job(1, "yes step 1 loss 0.5 | head -n 99 >a.log", "--wait", "--name", "away")
        lab.read_by_host = run_of(lab, "training")
        lab.host(1).stop()
        with closing(sqlite3.connect(lab.host(1).data_dir / "state.db")) as db, db:
            db.execute("DELETE FROM attempt_results")
        lab.host(1).start()
        yield lab


def test_saved_data_gives_the_same_curves_as_the_running_job(lab):
    assert set(lab.read_by_host["metrics"]) == {"loss", "val_loss", "reward", "accuracy"}
    assert when_read(lab, "training") == lab.read_by_host


def test_a_place_that_cannot_be_read_again_is_named(lab):
    run = when_read(lab, "live")
    assert run["metrics"]["loss"]["last"] == 0.5
    assert "cannot read /live again" in run["warnings"][0]


def test_a_run_is_marked_until_its_files_are_read_also_after_a_restart(lab):
    blob = lab.blob_path(1, b"step 1 loss 0.5\n" * 99)
    content = blob.read_bytes()
    blob.unlink()
    shown = lab.try_ctl("job", "compare", "away")
    assert "succeeded (reading)" in shown.stdout
    assert "not complete yet" in shown.stderr
    lab.host(1).kill9()
    blob.write_bytes(content)
    lab.host(1).start()
    run = when_read(lab, "away")
    assert (run["metrics"]["loss"]["last"], run["warnings"]) == (0.5, [])


@pytest.mark.long
@pytest.mark.parametrize("is_start_reported", [True, False])
def test_a_lost_attempt_gets_its_saved_numbers_and_a_warning(lab, is_start_reported):
    script = "[ $HOSTD_ATTEMPT = 2 ] || { echo step 7 loss 0.5 | tee a.log; sleep 600; }"
    job = lab.job(1, script).strip()
    wait_for("its line", lambda: "loss" in lab.ctl("logs", job))
    with (
        lab.switched_off(1, is_power_cut=False),
        closing(sqlite3.connect(lab.host(1).data_dir / "state.db")) as db,
        db,
    ):
        if not is_start_reported:  # A command can print before the state has its start.
            db.execute("UPDATE job_attempts SET began_at_us = 0 WHERE job_id = ?", (job,))
    wait_for("its end", lambda: lab.api("GET", f"/jobs/{job}")["ended_at_us"])
    run = when_read(lab, job)
    assert run["metrics"]["loss"]["last_step"] == 7
    assert "attempt 1 was lost with its host" in run["warnings"][0]
