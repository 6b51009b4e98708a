"""Jobs through their routes on a real daemon, and through those of containers."""

import signal

import pytest

from hostd.errors import (
    ConflictError,
    InvalidError,
    NoCapacityError,
    NotFoundError,
    QuotaExceededError,
)
from hostd.ids import new_id
from tests.cluster.lab import wait_for
from tests.releases import LAST, unpack_release

SETTINGS = {"limits.jobs_per_user_max": 6, "limits.job_hours_max": 100}


class Jobs:
    def __init__(self, daemon):
        self.daemon = daemon
        built = daemon.hostctl("-q", "submit", "--no-files", "--wait", "true")
        assert built.returncode == 0, built.stderr
        self.image = self.get("/images")["items"][0]["id"]

    def get(self, path):
        return self.daemon.client().request("GET", f"/api/v1{path}")

    def post(self, path, body=None):
        return self.daemon.client().request("POST", f"/api/v1{path}", body)

    def submit(self, script, name="test", **fields):
        job = {"name": name, "image_id": self.image, "command": ["sh", "-c", script], "cpu": 0.1}
        return self.post("/jobs", job | fields)["id"]

    def ended(self, job):
        found = self.get(f"/jobs/{job}?wait_s=55")
        assert found["ended_at_us"], found
        return found

    def running(self, job):
        wait_for("it runs", lambda: self.get(f"/containers/{job}")["state"] == "busy")


@pytest.fixture(scope="module")
def shared(daemon):
    return Jobs(daemon)


@pytest.fixture
def jobs(shared):
    yield shared
    for job in shared.post("/jobs/cancel", {"mine": True})["ids"]:
        shared.ended(job)


def test_explain_tells_how_a_job_has_ended(jobs):
    bad = jobs.submit("exit 3", retries=1)
    jobs.ended(bad)

    explained, job = jobs.get(f"/explain/{bad}"), jobs.ended(bad)
    assert [each["outcome"] for each in explained["attempts"]] == ["failed"] * 2
    assert "exit status 3" in explained["sentence"]
    assert explained["wall_us"] == job["ended_at_us"] - job["submitted_at_us"]


def test_a_job_is_listed_neither_as_a_call_nor_as_an_app(jobs):
    job = jobs.submit("true", is_held=True)
    listed = [each["id"][2:] for path in ("/calls", "/apps") for each in jobs.get(path)["items"]]
    assert job[2:] not in listed


def test_hostctl_of_a_running_workspace_explains_and_stops_a_job(jobs, tmp_path):
    release = unpack_release(LAST, tmp_path, "hostd")
    job = jobs.submit("sleep 60", grace_s=0)
    jobs.running(job)
    for command in ("explain", "stop"):
        done = jobs.daemon.hostctl(command, job, cwd=release, env={"PYTHONPATH": str(release)})
        assert done.returncode == 0, done.stderr
    assert jobs.ended(job)["state"] == "cancelled"


def test_the_sdk_in_a_job_connects_for_calls_of_deployed_functions(jobs):
    job = jobs.submit("python -c 'import hostd.sdk.nested as n; n.connection()'")
    assert jobs.ended(job)["state"] == "succeeded"


def test_a_running_job_is_a_container_too(jobs):
    job = jobs.submit("sleep 60", name="looked-at", grace_s=0)
    jobs.running(job)
    (container,) = (each for each in jobs.get("/containers")["items"] if each["call_id"] == job)
    assert (
        jobs.daemon.hostctl("exec", container["id"], "printenv", "HOSTD_JOB_ID").stdout
        == f"{job}\n"
    )
    for ref in (container["id"], "looked-at"):
        assert jobs.get(f"/explain/{ref}")["id"] == job

    jobs.post(f"/containers/{container['id']}/stop")
    wait_for("it runs again", lambda: len(jobs.get(f"/jobs/{job}")["attempts"]) == 2)
    jobs.post(f"/jobs/{job}/cancel")

    outcomes = [each["outcome"] for each in jobs.ended(job)["attempts"]]
    assert outcomes == ["interrupted", "cancelled"]


def test_an_array_and_its_dependents_go_on_after_a_restart(jobs):
    array = jobs.submit(
        '[ "$HOSTD_ARRAY_INDEX$HOSTD_ATTEMPT" != 31 ]', array="1-5:2%2", is_held=True
    )
    each = jobs.submit("true", array="1,3", dependency=f"aftercorr:{array}")
    never = jobs.submit("true", dependency=f"afterok:{array[:-1]}")
    repair = jobs.submit("true", dependency=f"afternotok:{array}_3")
    assert f'{array} "test" to succeed' in jobs.get(f"/jobs/{never}")["reason"]
    started = jobs.get("/status")["started_at_us"]
    jobs.daemon.process.send_signal(signal.SIGHUP)
    wait_for("the next daemon", lambda: jobs.get("/status")["started_at_us"] > started)

    jobs.post(f"/jobs/{array}/release")

    assert jobs.ended(array)["task_states"] == [["succeeded", "1,5"], ["failed", "3"]]
    assert jobs.ended(each)["task_states"] == [["succeeded", "1"], ["cancelled", "3"]]
    assert "--dependency cannot be met" in jobs.ended(never)["reason"]
    assert jobs.ended(repair)["state"] == "succeeded"
    for job in (array, each, never):
        jobs.post(f"/jobs/{job}/rerun")
    assert [jobs.ended(job)["state"] for job in (array, each, never)] == ["succeeded"] * 3
    assert [attempt["index"] for attempt in jobs.ended(array)["attempts"]] == [1, 3, 3, 5]


def test_the_list_has_places_says_when_it_cuts_and_the_cap_refuses(jobs):
    cores = jobs.get("/status")["cpu_count"]
    ids = [jobs.submit("sleep 60", name="same", cpu=cores, grace_s=0) for _ in range(6)]
    jobs.post(f"/jobs/{ids[5]}/priority", {"priority": 1})
    jobs.post(f"/jobs/{ids[1]}/hold")

    listed = jobs.get("/jobs?limit=4")

    rows = [(each["id"], each["state"], each["place"]) for each in listed["items"]]
    waiting = [(ids[n], "queued", place) for place, n in enumerate((5, 2, 3), 1)]
    assert (rows, listed["total"]) == ([(ids[0], "running", None), *waiting], 6)
    assert all(each["start"] and "core" in each["reason"] for each in listed["items"][1:])
    assert jobs.get("/jobs?state=held")["items"][0]["reason"].startswith("it was put on hold by")
    with pytest.raises(QuotaExceededError, match="may have 6"):
        jobs.submit("true")
    with pytest.raises(ConflictError, match=f"6 jobs have the name same:\n  {ids[5]}"):
        jobs.post("/jobs/same/cancel")
    assert sorted(jobs.post("/jobs/cancel", {"name": "same"})["ids"]) == ids
    assert [len(jobs.ended(each)["attempts"]) for each in ids] == [1, 0, 0, 0, 0, 0]


def test_a_repeated_submission_makes_one_job(jobs):
    job = new_id("fc")
    assert [jobs.submit("true", id=job, name="once") for _ in range(2)] == [job, job]
    assert len(jobs.ended(job)["attempts"]) == jobs.get("/jobs?all=1&name=once")["total"] == 1


@pytest.mark.parametrize(
    ("fields", "error", "text"),
    [
        ({"cpu": 999}, NoCapacityError, "no host has --cpu 999"),
        ({"memory_mib": 1 << 24}, NoCapacityError, "no host has --memory 16384G"),
        ({"gpu": ["ANY:2"]}, NoCapacityError, "no host has --gpus 2"),
        ({"time_s": 4e6, "time_text": "46d"}, InvalidError, "--time 46d is more than .* 100h"),
        ({"time_s": 60, "signal": "USR1@120"}, InvalidError, "--signal USR1@120 would come"),
        ({"dependency": "afterok:fc-0000000"}, NotFoundError, "--dependency: job fc-0000000"),
        ({"command": ["a\0b"]}, InvalidError, "NUL"),
        ({"environment": "nowhere"}, NotFoundError, "nowhere"),
    ],
)
def test_what_cannot_run_is_refused_in_the_words_of_the_options(jobs, fields, error, text):
    with pytest.raises(error, match=text):
        jobs.submit("true", name="refused", **fields)
    assert jobs.get("/jobs?all=1&name=refused")["total"] == 0


def test_the_code_of_a_job_calls_functions(jobs, program):
    code = (
        'import hostd\napp = hostd.App("for-jobs")\n@app.function()\ndef twice(n): return 2 * n\n'
    )
    assert jobs.daemon.hostctl("deploy", str(program(code))).returncode == 0
    script = (
        "import hostd, sys; twice = hostd.Function.from_name('for-jobs', 'twice');"
        "sys.exit(twice.remote(10) + twice.spawn(11).get())"
    )

    job = jobs.submit("", command=["python", "-c", script])

    assert jobs.ended(job)["exit_status"] == 42, jobs.daemon.hostctl("logs", job).stdout


def test_every_task_has_the_filter_of_system_calls(jobs):
    """crun compiles it for the first container alone."""
    script = "grep -q '^Seccomp:.2' /proc/self/status && ! unshare -U true && which unshare"
    assert jobs.ended(jobs.submit(script, array="0-2%1"))["tasks"] == {"succeeded": 3}
