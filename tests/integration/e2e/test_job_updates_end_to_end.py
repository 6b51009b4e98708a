"""A job's options change after its submission, on a real daemon."""

import json
import time

import pytest

import hostd
from hostd.errors import ConflictError, InvalidError, NoCapacityError
from hostd.shared.units import spell_limit
from tests.cluster.lab import wait_for
from tests.integration.e2e.test_job_routes_end_to_end import Jobs

SETTINGS = {"limits.job_hours_max": 100}


@pytest.fixture(scope="module")
def shared(daemon):
    return Jobs(daemon)


@pytest.fixture
def jobs(shared):
    yield shared
    for job in shared.post("/jobs/cancel", {"mine": True})["ids"]:
        shared.ended(job)


def handle(jobs, job_id):
    return hostd.Job.from_id(job_id, client=jobs.daemon.client())


def log_of(jobs, job_id):
    return jobs.daemon.hostctl("-q", "logs", job_id).stdout


def test_the_limit_changes_only_within_the_ceiling_and_ahead_of_the_job(jobs):
    job = handle(jobs, jobs.submit("echo ready; sleep 600", time_s=3_600))
    wait_for("it runs", lambda: "ready" in log_of(jobs, job.object_id))

    done = jobs.daemon.hostctl("job", "update", job.object_id, "--time", "2d")
    job.update(time="+12h")

    assert done.stdout.split() == ["updated", job.object_id]
    assert "its time limit is 2d, and was 1h" in done.stderr
    assert job.info()["time_s"] == 60 * 3_600
    with pytest.raises(InvalidError, match="--time 5d is more than this cluster allows, 100h"):
        job.update(time="5d")
    with pytest.raises(InvalidError, match="would end it at once"):
        job.update(time=0.01)
    with pytest.raises(ConflictError, match="runs, so only its --time and --retries can change"):
        job.update(memory="1G")
    assert (job.info()["time_s"], job.state()) == (60 * 3_600, "running")


def test_a_job_waits_for_its_begin_and_takes_other_options_meanwhile(jobs):
    later_us = round((time.time() + 86_400) * 1e6)
    job = handle(jobs, jobs.submit("exit $STATUS", begin_at_us=later_us, env={"STATUS": "3"}))
    assert jobs.ended(jobs.submit("true"))["state"] == "succeeded"
    assert job.state() == "queued"
    with pytest.raises(NoCapacityError, match="--cpu 1000"):
        job.update(cpu=1_000)

    job.update(begin="now+1s", cpu=0.2, env={"STATUS": "4"})

    assert [job.wait(55)[key] for key in ("exit_status", "cpu")] == [4, 0.2]
    with pytest.raises(ConflictError, match="has ended"):
        job.update(time="1h")


def test_a_rerun_takes_other_options_and_keeps_the_files(jobs):
    job = handle(jobs, jobs.submit("echo 5 >step; exit 1"))
    job.wait(55)

    job.rerun(memory="200M", command=["sh", "-c", "exit $(cat step)"])

    assert [job.wait(55)[key] for key in ("exit_status", "memory_mib")] == [5, 200]


def test_a_running_job_ends_at_its_new_limit(jobs):
    job = handle(jobs, jobs.submit("echo ready; sleep 600", time_s=3_600))
    wait_for("it runs", lambda: "ready" in log_of(jobs, job.object_id))

    job.update(time=(limit_s := round(job.info()["run_s"]) + 3))

    ended = job.wait(55)
    assert (ended["outcome"], ended["run_s"] >= limit_s) == ("timed_out", True)
    assert f"--time {spell_limit(limit_s)}" in ended["reason"]


def test_a_job_that_had_its_signal_gets_it_again_before_a_later_limit(jobs):
    script = "n=0; trap 'n=$((n+1)); echo warned' USR1; until [ $n = 2 ]; do sleep 0.1; done; true"
    job = handle(jobs, jobs.submit(script, time_s=3_600, signal="USR1@3599"))
    wait_for("the signal of the first limit", lambda: "warned" in log_of(jobs, job.object_id))
    with pytest.raises(InvalidError, match="leaves no time before the job's signal"):
        job.update(time="30m")

    job.update(time="+1s")

    assert "exit status 0 after the warning SIGUSR1" in job.wait(55)["reason"]


@pytest.mark.parametrize(
    ("line", "printed"), [("echo $((6 * 7)) && echo b", "42\nb\n"), ("N=3 printenv N", "3\n")]
)
def test_a_new_command_is_read_as_submit_reads_a_line(jobs, line, printed):
    job = jobs.submit("true", is_held=True)
    assert jobs.daemon.hostctl("job", "update", job, "--command", line).returncode == 0
    assert jobs.daemon.hostctl("job", "release", job).returncode == 0
    jobs.ended(job)
    assert log_of(jobs, job) == printed


def test_resume_arguments_are_shown_changed_and_removed(jobs):
    job = handle(jobs, jobs.submit("true", is_held=True, resume_args=["--from", "a b"]))
    assert job.info()["is_resumable"]
    assert "--from 'a b'" in jobs.daemon.hostctl("job", "show", job.object_id).stdout
    with pytest.raises(InvalidError, match="no clear place"):
        job.update(command=["sh", "-c", "true | cat"])
    job.update(resume_args="--resume")
    assert job.info()["resume_args"] == ["--resume"]
    job.update(resumable=False)
    assert (job.info()["is_resumable"], job.info()["resume_args"]) == (False, [])


@pytest.mark.parametrize(("line", "is_resumable"), [("--requeue", True), ("--time=5", False)])
def test_only_an_explicit_requeue_makes_a_slurm_job_resumable(jobs, tmp_path, line, is_resumable):
    (tmp_path / "job.sh").write_text(f"#!/bin/sh\n#SBATCH {line}\ntrue\n")
    done = jobs.daemon.hostctl("-q", "submit", "--slurm", "--hold", "job.sh", cwd=tmp_path)
    assert handle(jobs, done.stdout.strip()).info()["is_resumable"] is is_resumable


def sweep(jobs, script, *values):
    """Submit a sweep over {x}, and return it with its tasks."""
    job_id = jobs.submit(script, cpu=0.1, each={"names": ["x"], "rows": [[e] for e in values]})
    return handle(jobs, job_id), *(handle(jobs, f"{job_id}_{n}") for n in range(len(values)))


def table_of(jobs, job):
    done = jobs.daemon.hostctl("-o", "json", "job", "compare", job.object_id)
    return {each["id"]: each for each in json.loads(done.stdout)["items"]}


def test_a_task_changes_while_its_sibling_runs(jobs):
    whole, slow, failed = sweep(jobs, "sleep {x} ; exit ${STATUS:-1}", "600", "0")
    failed.wait(55)
    with pytest.raises(ConflictError, match="runs, so only") as refusal:
        whole.rerun(memory="200M")
    assert failed.object_id in refusal.value.hint

    command = ["sh", "-c", "sleep 0.01 ; exit $STATUS"]
    failed.rerun(memory="200M", env={"STATUS": "0"}, command=command)
    slow.update(time="2h")

    keys = ("state", "memory_mib", "time_s", "env")
    assert [failed.wait(55)[key] for key in keys] == ["succeeded", 200, 86_400, ["STATUS"]]
    assert [slow.info()[key] for key in keys] == ["running", None, 7_200, []]
    assert table_of(jobs, whole)[failed.object_id]["arguments"]["x"] == "0.01"
    assert whole.provenance()["changes"][1]["what"] == ["task 0: --time from 1d to 2h"]
    with pytest.warns(UserWarning, match="the replay has those of the last one"):
        replay = failed.replay()
    assert replay.wait(55)["state"] == "succeeded"


def test_a_purged_task_keeps_its_numbers_and_its_log(jobs):
    script = "printf 'step,loss\\n1,0.5\\n2,0.25\\n' >metrics.csv; echo trained; sleep {x}"
    whole, slow, worse, best = sweep(jobs, script, "600", "0", "0")
    worse.wait(55), best.wait(55)

    jobs.daemon.hostctl("job", "purge", worse.object_id)

    assert (len(worse.files()), len(best.files())) == (0, 1)
    assert table_of(jobs, whole)[worse.object_id]["metrics"]["loss"]["last"] == 0.25
    assert "trained" in log_of(jobs, worse.object_id)
    assert "were purged by" in jobs.daemon.hostctl("job", "get", "--list", worse.object_id).stderr
    for each in (slow, whole):
        with pytest.raises(ConflictError, match="has not ended"):
            each.purge_files()
    whole.keep()
    with pytest.raises(ConflictError, match="is kept"):
        best.purge_files()
    jobs.submit("true", inputs=[{"job": whole.object_id}])
    with pytest.raises(ConflictError, match="waits for the files"):
        best.purge_files()


def test_a_crash_behind_a_pipe_is_shown_with_the_state(jobs):
    script = "sleep {x}; python3 -c '1 / 0' 2>&1 | tee log"
    whole, _, crashed = sweep(jobs, script, "600", "0")
    assert crashed.wait(55)["state"] == "succeeded"
    for command in (
        ["job", "list"],
        ["job", "show", whole.object_id],
        ["job", "compare", whole.object_id],
        ["explain", whole.object_id],
        ["explain", crashed.object_id],
    ):
        done = jobs.daemon.hostctl(*command)
        assert "ZeroDivisionError" in done.stdout + done.stderr, command


def test_the_artifacts_that_wandb_has_staged_are_saved(jobs):
    staging = ".local/share/wandb/artifacts/staging"
    script = f"mkdir -p ~/{staging}; echo weights >~/{staging}/tmp1"
    job = handle(jobs, jobs.submit(script, directory="/root/job"))
    job.wait(55)
    assert f"hostd-home/{staging}/tmp1" in [each.path for each in job.files()]
