"""A training of distilgpt2 is killed during a save, mended, finished, traced and replayed."""

import filecmp
import json
import shutil

import pytest

from tests.cluster.lab import wait_for
from tests.daemon_process import CACHE
from tests.integration.e2e.conftest import PROGRAMS
from tests.integration.e2e.test_job_open_end_to_end import Project
from tests.ml_libraries import trainer_libraries

SETTINGS = {"runtime.host_directories": f"{CACHE / 'kept'}:ro"}
WEIGHTS = "final/model.safetensors"


def steps_of(job):
    return len(list(job.logs.fetch(search_text="{'loss'")))


@pytest.mark.long
@pytest.mark.timeout(3_000)
def test_a_killed_training_is_mended_finished_traced_and_replayed(daemon, tmp_path):
    (code := tmp_path / "code").mkdir()
    project = Project(daemon, code)
    shutil.copy(PROGRAMS / "finetune.py", code)

    def put_lines(text):
        (tmp_path / "lines").write_text("".join(f"{text} number {n}.\n" for n in range(16)))
        project.run("volume", "put", "--force", "corpus", str(tmp_path / "lines"), "lines")

    def submit():
        mounts = "--volume", "corpus:/data:ro", "--host-dir", f"{trainer_libraries()}:/ml:ro"
        options = "--env", "PYTHONPATH=/ml/lib", "--memory", "4G", "--time", "20m", "--grace", "0"
        return project.submit(*mounts, *options, "python", "finetune.py")

    def weights_of(job, name):
        assert job.wait(900)["state"] == "succeeded", job.logs.tail()
        job.download(tmp_path / name, WEIGHTS)
        return tmp_path / name / WEIGHTS

    project.run("volume", "create", "corpus")
    put_lines("The lab trains model")
    job = submit()

    def stands_still():
        assert job.state() != "failed", job.logs.tail()
        return "half of the checkpoint" in str(job.logs.tail())

    wait_for("it is in the middle of a save", stands_still, deadline_s=600)
    job.cancel()
    assert job.wait(300)["state"] == "cancelled"
    job.rerun()
    assert job.wait(600)["state"] == "failed"
    assert "checkpoint-4" in str(job.logs.tail())

    workspace = project.open(job.object_id)
    project.inside(workspace, "test ! -e saves/checkpoint-4/optimizer.pt; rm -r saves/checkpoint-4")
    project.run("job", "rerun", job.object_id)
    wait_for("it runs on", lambda: job.state() == "running")
    project.run("job", "update", job.object_id, "--time", "5d")
    weights = weights_of(job, "rescued")
    assert job.info()["time_s"] == 5 * 86_400
    assert steps_of(job) == 4 + 4  # Steps 1 to 4, and then 3 to 6.

    origins = json.loads(project.run("--json", "origin", str(weights)).stdout)["items"]
    paths = {each["path"] for each in origins if each["id"] == job.object_id}
    assert paths == {WEIGHTS, "saves/checkpoint-6/model.safetensors"}

    script = code / "finetune.py"
    script.write_text(script.read_text().replace("1e-3", "1e-2").replace("== 4", "== 0"))
    put_lines("Nobody expects sentence")
    changed = submit()
    assert not filecmp.cmp(weights, weights_of(changed, "changed"), shallow=False)
    diff = project.run("job", "diff", job.object_id, changed.object_id).stdout
    assert "+LEARNING_RATE = 1e-2" in diff
    assert "changed  /data/lines" in diff

    replay = project.job(project.run("job", "replay", job.object_id).stdout.strip())
    assert filecmp.cmp(weights, weights_of(replay, "replayed"), shallow=False)
    assert steps_of(replay) == 6
