"""An ended job is mended in a workspace, and runs on with those changes."""

import json
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

import hostd
from hostd.errors import ConflictError, InvalidError
from tests.cluster.lab import wait_for


class Project:
    """A directory from which jobs are submitted."""

    def __init__(self, daemon, directory):
        self.daemon, self.directory = daemon, directory

    def run(self, *words):
        done = self.daemon.hostctl(*words, cwd=self.directory, timeout_s=900)
        assert done.returncode == 0, done.stderr
        return done

    def job(self, job_id):
        return hostd.Job.from_id(job_id, self.daemon.client())

    def submit(self, *words):
        return self.job(self.run("-q", "submit", *words).stdout.strip())

    def failed(self, script, *options):
        (self.directory / "job.sh").write_text(script)
        job = self.submit("--cpu", "0.1", *options, "job.sh")
        assert job.wait(120)["state"] == "failed"
        return job

    def open(self, job_id):
        return json.loads(self.run("--json", "job", "open", job_id).stdout)

    def inside(self, workspace, script):
        return self.run("exec", workspace["container_id"], "--", "sh", "-ec", script).stdout

    def workspaces(self):
        return [
            each["name"]
            for each in json.loads(self.run("--json", "workspace", "list").stdout)["items"]
        ]


@pytest.fixture
def project(daemon, tmp_path):
    return Project(daemon, tmp_path)


def printed(job):
    assert job.wait(120)["state"] == "succeeded", job.logs.tail()
    return job.logs.tail(1)[-1].message.strip()


def test_code_checkpoints_and_packages_are_mended_and_only_the_code_reaches_a_replay(project):
    script = (
        "mkdir -p saves; echo 1 >saves/1; echo half >saves/2; echo a >$HOSTD_OUTPUT/a; exit 3\n"
    )
    job = project.failed(script, "--env", "RATE=0.1")
    workspace = project.open(job.object_id)
    assert project.open(job.object_id)["id"] == workspace["id"]
    assert (
        project.inside(workspace, "echo $PWD $RATE $(cat saves/2 $HOSTD_OUTPUT/a)")
        == "/root/job 0.1 half a\n"
    )

    project.inside(
        workspace,
        "rm saves/2; echo 3 >saves/3; echo b >$HOSTD_OUTPUT/a;"
        " echo 'echo installed' >/usr/local/bin/tool; chmod +x /usr/local/bin/tool;"
        " echo 'echo $(tool) $(ls saves; cat $HOSTD_OUTPUT/a) 2>&1' >helper.sh;"
        " echo '. ./helper.sh 2>/dev/null' >job.sh",
    )
    done = project.run("job", "rerun", job.object_id, "--time", "2h")

    assert "its changes to the job's code and saved files are taken over" in done.stderr
    assert printed(job) == "installed 1 3 b"
    assert [each.path for each in job.files()] == ["a", "saves", "saves/1", "saves/3"]
    assert workspace["name"] not in project.workspaces()
    with pytest.warns(UserWarning, match="earlier attempts had other code"):
        replay = job.replay()
    assert printed(replay) == "installed"


def test_a_rerun_from_inside_the_workspace_outlives_it_and_mends_one_task(project):
    script = '[ -e ok ] && echo "$(cat ok)" && exit; echo no >ok; exit 1\n'
    job = project.failed(script, "--array", "0-1")
    with pytest.raises(InvalidError, match="each of its tasks has files of its own"):
        project.daemon.client().request("POST", f"/api/v1/jobs/{job.object_id}/open")
    workspace = project.open(f"{job.object_id}_1")

    rerun = 'echo "task $HOSTD_ARRAY_INDEX" >ok; hostctl job rerun $HOSTD_JOB_ID'
    project.daemon.hostctl("exec", workspace["container_id"], "--", "sh", "-c", rerun)

    wait_for("the workspace is deleted", lambda: workspace["name"] not in project.workspaces())
    assert [printed(project.job(f"{job.object_id}_{n}")) for n in (0, 1)] == ["no", "task 1"]


def test_a_look_changes_nothing_and_a_job_that_has_not_ended_is_refused(project):
    job = project.failed("echo 1 >step; exit 1\n")
    project.inside(project.open(job.object_id), "cat step")

    assert "had no changes" in project.run("job", "rerun", job.object_id).stderr

    held = project.submit("--hold", "true")
    with pytest.raises(ConflictError, match="has not ended"):
        project.daemon.client().request("POST", f"/api/v1/jobs/{held.object_id}/open")
    held.cancel()


def test_a_rerun_of_an_array_reads_the_files_of_none_of_its_tasks(project):
    job = project.failed("echo 1 >step; exit 1\n", "--array", "0-1")
    with closing(sqlite3.connect(project.daemon.data_dir / "state.db", timeout=60)) as db, db:
        absent = "im-" + "a" * 26
        db.execute("UPDATE job_tasks SET files = ? WHERE job_id = ?", (absent, job.object_id))
    try:
        assert project.daemon.hostctl("job", "get", "--list", job.object_id).returncode != 0

        project.run("job", "rerun", "--begin", "now+24h", job.object_id)
    finally:
        job.cancel()
        project.run("-y", "job", "purge", job.object_id)


@pytest.mark.parametrize("words", [("open",), ("rerun",), ("rerun", "--command", "cat last")])
def test_open_and_rerun_wait_for_a_cancelled_job_that_still_saves(project, words):
    on_term = "until [ -e /tmp/go ]; do sleep 0.1; done; echo saved >last; exit"
    script = f"cat last 2>&- && exit; trap '{on_term}' TERM; echo ready; sleep 600 & wait"
    job = project.submit("--cpu", "0.1", "--grace", "10m", "sh", "-c", script)
    wait_for("it runs", lambda: any(each.text == "ready" for each in job.logs.tail()))
    job.cancel()

    command = [sys.executable, "-m", "hostd.cli", "--json", "job", *words, job.object_id]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, env=project.daemon.environ, **pipes) as process:
        said = process.stderr.readline()
        project.run("exec", job.object_id, "--", "touch", "/tmp/go")
        answer, errors = process.communicate(timeout=120)

    assert ("is still ending" in said, process.returncode) == (True, 0), said + errors
    if words == ("open",):
        assert project.inside(json.loads(answer), "cat last") == "saved\n"
        project.run("-y", "workspace", "delete", json.loads(answer)["name"])
    else:
        assert printed(job) == "saved"


def test_a_job_whose_volume_is_deleted_is_neither_opened_nor_queued(project):
    project.run("volume", "create", "short-lived")
    job = project.failed("exit 1\n", "--volume", "short-lived:/data:ro")
    project.run("-y", "volume", "delete", "short-lived")
    before = project.workspaces()

    for verb in ("open", "rerun"):
        done = project.daemon.hostctl("job", verb, job.object_id)
        assert "had at /data has been deleted" in done.stderr

    assert (project.workspaces(), job.state()) == (before, "failed")


def test_what_a_trial_run_leaves_stays_with_its_task(project):
    job = project.failed("exit 1\n", "--array", "0-1")
    project.inside(
        project.open(f"{job.object_id}_0"),
        "echo 'echo $(find * -type f | sort)' >job.sh; mkdir out;"
        " touch last.ckpt out/hparams.yaml helper.py fixed.yaml vocab.txt",
    )
    refused = project.daemon.hostctl("job", "rerun", job.object_id, "--as-code", "typo")
    assert "/root/job/typo is not new in the workspace" in refused.stderr

    said = project.run("job", "rerun", job.object_id, "--as-code", "vocab.txt").stderr

    assert "_0 goes on from these saved files: last.ckpt, out/hparams.yaml\n" in said
    assert "as code: fixed.yaml, helper.py, job.sh, vocab.txt\n" in said
    assert printed(project.job(f"{job.object_id}_1")) == "fixed.yaml helper.py job.sh vocab.txt"


@pytest.mark.long
def test_the_workspace_has_an_editor_that_the_job_does_not_get(project):
    job = project.failed("exit 1\n")
    assert "GNU nano" in project.inside(project.open(job.object_id), "nano --version")
    assert "had no changes" in project.run("job", "rerun", job.object_id).stderr


@pytest.mark.long
@pytest.mark.parametrize(
    "options",
    [("--shared-dir",), ("--slurm",), ("--nodes", "2"), ("--input", "earlier"), ("--no-files",)],
    ids=lambda options: options[0],
)
def test_half_a_checkpoint_is_removed_from_any_sort_of_job(project, options):
    if "--input" in options:
        project.submit("--name", "earlier", "--cpu", "0.1", "touch", "data")
    script = (
        "#!/bin/bash\n[ $HOSTD_ATTEMPT = 1 ] && { mkdir -p out; touch out/10 out/20; exit 1; }\n"
        "[ -e out/10 ] && [ ! -e out/20 ]\n"
    )
    job = project.failed(script, *options)
    project.inside(project.open(job.object_id), "rm out/20")
    job.rerun()
    assert job.wait(120)["state"] == "succeeded"
