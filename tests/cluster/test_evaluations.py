"""Harbor and Inspect, unchanged and as jobs on two hosts, give exactly the known score.

Each trial squares its number in a sandbox. Every fifth is expected to give another answer, so a
harness that loses trials, or counts one twice, reports another score. A trial also fails if its
command has run twice. ``HOSTD_TEST_TRIALS`` sets the number of trials of both together.
"""

import json
import os
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

import hostd
from tests.cluster.lab import Lab, wait_for
from tests.daemon_process import CACHE
from tests.modal_libraries import libraries_of_python_3_12

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long, pytest.mark.timeout(3_600)]

TRIALS = int(os.environ.get("HOSTD_TEST_TRIALS", "500")) // 2
PLACES, AT_ONCE = 4, 10
"""A harness asks for more sandboxes at once than both hosts have places."""
DEADLINE_S = 1_500
DOCKERFILE = "FROM debian_slim\nWORKDIR /app\n"
SOLUTION = "echo $(({number} * {number})) >>answer.txt; sleep 0.2"

INSPECT = """
import json, sys
from inspect_ai import Task, eval
from inspect_ai.dataset import Sample
from inspect_ai.scorer import match
from inspect_ai.solver import solver
from inspect_ai.util import sandbox

@solver
def square():
    async def solve(state, generate):
        done = await sandbox().exec(["bash", "-c", "source /dev/stdin"], input=state.input_text)
        assert done.success, done.stderr
        state.output.completion = "+".join((await sandbox().read_file("/app/answer.txt")).split())
        return state
    return solve

samples = [Sample(**each) for each in json.load(open("samples.json"))]
task = Task(dataset=samples, solver=square(), scorer=match("exact"), sandbox=("modal", "Dockerfile"))
[log] = eval(task, model="none", display="none", max_samples=int(sys.argv[1]), max_sandboxes=100)
assert log.status == "success", log.error.traceback
print(json.dumps({
    "score": log.results.scores[0].metrics["accuracy"].value,
    "trials": {each.id: each.scores["match"].value == "C" for each in log.samples},
}))
"""

HARBOR = """
import glob, json, subprocess, sys
options = ["--agent", "oracle", "--env", "modal", "--jobs-dir", "jobs", "--job-name", "all"]
subprocess.run([sys.executable, "-c", "from harbor.cli.main import app; app()", "run", "--path",
                "tasks", *options, "--n-concurrent", sys.argv[1], "--quiet"], check=True)
trials = [json.load(open(path)) for path in glob.glob("jobs/all/*/result.json")]
assert not any(errors := [each["exception_info"] for each in trials]), list(filter(None, errors))[:3]
[whole] = json.load(open("jobs/all/result.json"))["stats"]["evals"].values()
print(json.dumps({
    "score": whole["metrics"][0]["mean"],
    "trials": {e["task_name"]: e["verifier_result"]["rewards"]["reward"] == 1 for e in trials},
}))
"""


def expected_answer(number):
    return number * number + (number % 5 == 0)


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def write_inspect(project):
    samples = [
        {"id": f"t{n}", "input": SOLUTION.format(number=n), "target": str(expected_answer(n))}
        for n in range(TRIALS)
    ]
    write(project / "samples.json", json.dumps(samples))
    write(project / "Dockerfile", DOCKERFILE)
    write(project / "evaluate.py", INSPECT)


def write_harbor(project):
    for number in range(TRIALS):
        task = project / f"tasks/t{number}"
        check = f'[ "$(cat /app/answer.txt)" = {expected_answer(number)} ] && echo 1 || echo 0'
        write(task / "instruction.md", f"Square {number}.\n")
        write(task / "task.toml", "[environment]\n")
        write(task / "environment/Dockerfile", DOCKERFILE)
        write(task / "solution/solve.sh", f"#!/bin/bash\n{SOLUTION.format(number=number)}\n")
        write(task / "tests/test.sh", f"#!/bin/bash\n({check}) >/logs/verifier/reward.txt\n")
    write(project / "evaluate.py", HARBOR)


@pytest.fixture(scope="module")
def python():
    return libraries_of_python_3_12() / "bin/python"


@pytest.fixture(scope="module")
def lab(python):
    made = Lab(2)
    for host in made.hosts:
        host.settings["runtime.host_directories"] = f"{CACHE / 'kept'}:ro"
        host.settings["limits.sandboxes_max"] = PLACES
    with made:
        made.join_all()
        yield made


@pytest.fixture(scope="module")
def colleague(lab):
    """Run hostctl as another user, on a machine outside the lab."""
    admin = lab.leader().client()
    admin.request("POST", "/api/v1/users", {"name": "bo", "role": "user"})
    token = admin.request("POST", "/api/v1/tokens", {"user": "bo"})["token"]
    environ = lab.hosts[0].environ | lab.access() | {"HOSTD_TOKEN": token}

    def run(*words):
        command = [*lab.outside, sys.executable, "-m", "hostd.cli", *words]
        done = subprocess.run(
            command, env=environ, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=600
        )  # fmt: skip
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    return run


def sandboxes_of(host, app):
    """Return the host and the end of each sandbox of an app, from a host's own state."""
    with closing(sqlite3.connect(f"file:{host.data_dir}/state.db?mode=ro", uri=True)) as db:
        sql = "SELECT host_id, ended_at_us FROM sandboxes WHERE app = ?"
        return db.execute(sql, (app,)).fetchall()


@pytest.mark.parametrize(
    ("write_project", "app"),
    [(write_harbor, "__harbor__"), (write_inspect, "inspect_modal_sandbox")],
    ids=["harbor", "inspect"],
)
def test_an_evaluation_gives_the_known_score(lab, colleague, python, tmp_path, write_project, app):
    leader = lab.leader()
    [other] = [each for each in lab.hosts if each is not leader]
    write_project(tmp_path)
    options = ["--allow-submit", "--cpu=0.5", f"--host-dir={python.parents[1]}:ro"]
    options += ["--env=HOSTD_AS_MODAL=1", "--env=HARBOR_TELEMETRY=off", "--no-project"]
    done = other.hostctl("-q", "submit", *options, str(python), "evaluate.py", str(AT_ONCE), cwd=tmp_path)  # fmt: skip
    assert done.returncode == 0, done.stderr
    job = hostd.Job.from_id(done.stdout.strip(), other.client())

    def wait_for_trials(count):
        def has_come():
            return len(sandboxes_of(other, app)) >= count or job.info()["ended_at_us"]

        wait_for(f"{count} trials have begun", has_come, deadline_s=DEADLINE_S)
        assert job.info()["state"] == "running", job.logs.tail()

    wait_for_trials(TRIALS // 5)
    his = colleague("sandbox", "create", "--time=1h", "-o", "id")
    colleague("sandbox", "exec", his, "sh", "-c", "echo kept >/tmp/note")
    assert len(sandboxes_of(other, app)) < TRIALS, "the colleague has waited for all trials"
    wait_for_trials(TRIALS * 2 // 5)
    leader.kill9()
    leader.start()

    ended = job.wait(DEADLINE_S)
    assert ended["state"] == "succeeded", job.logs.tail()
    assert colleague("sandbox", "exec", his, "cat", "/tmp/note") == "kept"
    colleague("sandbox", "stop", his)
    summary = json.loads([each.text for each in job.logs.fetch() if each.stream == "stdout"][-1])
    known = {f"t{number}": number % 5 != 0 for number in range(TRIALS)}
    assert summary["trials"] == known
    assert summary["score"] == pytest.approx(sum(known.values()) / TRIALS, abs=1e-12)
    assert len(ended["attempts"]) == 1
    made = sandboxes_of(leader, app)
    assert len({host_id for host_id, _ in made}) == 2
    assert all(ended_at_us for _, ended_at_us in made)
