"""Results are traced to their jobs, and jobs are compared, kept and replayed, on a real daemon."""

import uuid
from types import SimpleNamespace

import pytest

import hostd
from hostd.errors import NotFoundError, PermissionDeniedError
from tests.cluster.lab import wait_for
from tests.daemon_process import free_port
from tests.support.job_users import User

SETTINGS = {"api.listen": f"127.0.0.1:{free_port()}"}
TRAIN = 'echo "$(cat /data/rows) $RATE" | tee model.txt >/results/model.txt\n'


@pytest.fixture(scope="module")
def people(daemon):
    for name in ("ada", "bo"):
        daemon.client().request("POST", "/api/v1/users", {"name": name, "role": "user"})
    daemon.client().request("PATCH", "/api/v1/cluster/policy", {"ownership": True})


@pytest.fixture
def lab(daemon, people, tmp_path):
    users = {name: User(daemon, name, tmp_path / name) for name in ("ada", "bo")}
    yield SimpleNamespace(**users)
    for each in users.values():
        each.client.close()


def text_of(job, path, directory):
    job.download(directory, path, force=True)
    return (directory / path).read_text()


def test_a_job_is_traced_compared_and_replayed_after_its_code_and_data_have_changed(lab, tmp_path):
    ada, rows = lab.ada, uuid.uuid4().hex
    data, results = ada.volume(rows=rows), ada.volume()
    mounts = "--volume", f"{data}:/data", "--volume", f"{results}:/results"
    (ada.directory / "train.sh").write_text(TRAIN)
    ada.git("init", "-qb", "main")
    ada.git("add", ".")
    ada.git("commit", "-qm", "first")
    first = ada.finish(*mounts, "--env", "RATE=1", "train.sh")
    (ada.directory / "train.sh").write_text(TRAIN + "echo done\n")
    (ada.directory / "notes.txt").write_text("new\n")
    ada.put(data, rows="other", more="x")
    second = ada.finish(*mounts, "--env", "RATE=2", "--memory", "100M", "train.sh")

    commit = {"commit": ada.git("rev-parse", "HEAD"), "branch": "main"}
    assert first.provenance()["git"] == {**commit, "changed": [], "changed_count": 0}
    assert second.provenance()["git"]["changed"] == ["train.sh", "notes.txt"]
    shown = ada.run("job", "show", first.object_id).stdout
    assert f"{commit['commit']} on main, unchanged" in shown
    assert f"{data} at /data, version 1\n" in shown
    assert f"{results} at /results, empty, written to\n" in shown

    (renamed := tmp_path / "renamed").write_text(f"{rows} 1\n")
    assert hostd.Job.origins(renamed, client=ada.client)[0].object_id == first.object_id
    places = {(first.object_id, "", "model.txt"), (first.object_id, results, "model.txt")}
    assert set(ada.origins(f"{rows} 1\n")) == places
    assert ada.origins(rows) == []  # It was only read.

    diff = first.diff(second)
    options = {each["name"]: (each["first"], each["second"]) for each in diff["options"]}
    assert options.pop("git commit")[1].endswith(" with 2 changed files")
    assert options == {"--memory": (None, "100M"), "--env RATE": ("1", "2")}
    assert [(each["path"], each["change"]) for each in diff["code"] + diff["data"]] == [
        ("notes.txt", "added"),
        ("train.sh", "changed"),
        ("/data/more", "added"),
        ("/data/rows", "changed"),
        ("/results/model.txt", "added"),
    ]
    assert "+echo done" in ada.run("job", "diff", first.object_id, second.object_id).stdout

    done = ada.run("job", "replay", first.object_id)
    replay = ada.job(done.stdout.strip())
    assert replay.wait(120)["state"] == "succeeded"
    assert text_of(replay, "model.txt", tmp_path) == f"{rows} 1\n"
    assert ada.read(done.stderr.split()[-1], "model.txt") == f"{rows} 1\n"
    assert ada.read(results, "model.txt") == "other 2\n"
    same = first.diff(replay)
    assert [same[key] for key in ("options", "packages", "code", "volumes", "data")] == [[]] * 5
    assert f"{data} at /data, version 1\n" in ada.run("job", "show", replay.object_id).stdout


def test_a_replay_names_what_is_gone_and_keep_protects_it(lab, tmp_path):
    ada, rows = lab.ada, uuid.uuid4().hex * 100
    data = ada.volume(rows=rows)
    words = "--no-files", "--volume", f"{data}:/data:ro", "cp", "/data/rows", "seen"
    kept = ada.finish(*words[:3], "sh", "-c", "cksum /data/rows >seen")
    ada.put(data, rows="second")
    lost = ada.finish(*words)
    ada.run("job", "keep", kept.object_id)
    ada.put(data, rows="third")
    ada.run("-y", "volume", "prune", data)

    with pytest.raises(NotFoundError, match=f"this is gone: version 2 of volume {data}"):
        lost.replay()
    assert "is gone already" in ada.run("job", "keep", lost.object_id).stderr
    with pytest.raises(NotFoundError, match="this is gone"):
        lost.replay()
    assert {kept.object_id, lost.object_id} <= set(
        ada.run("-o", "id", "job", "keep").stdout.split()
    )
    (replay := kept.replay()).wait(120)
    assert text_of(replay, "seen", tmp_path) == text_of(kept, "seen", tmp_path)

    kept.keep(False)
    with pytest.raises(NotFoundError, match=f"this is gone: version 1 of volume {data}"):
        kept.replay()


def test_origin_shows_nobody_what_they_may_not_see(lab):
    ada, bo = lab.ada, lab.bo
    private, shared = ada.volume(), ada.volume()
    ada.run("volume", "share", shared)
    own, hidden, common = (uuid.uuid4().hex for _ in range(3))
    mounts = "--volume", f"{private}:/private", "--volume", f"{shared}:/shared"
    script = f"printf {own} >a; printf {hidden} >/private/b; printf {common} | tee c >/shared/c"
    hers = ada.finish("--no-files", *mounts, "sh", "-c", script)
    his = bo.finish("--no-files", "sh", "-c", f"printf {hidden} >mine")

    assert ada.origins(own) == [(hers.object_id, "", "a")]
    assert ada.origins(hidden) == [(hers.object_id, private, "b")]
    assert bo.origins(own) == []
    assert bo.origins(hidden) == [(his.object_id, "", "mine")]
    assert bo.origins(common) == [(hers.object_id, shared, "c")]
    ada.run("volume", "unshare", shared)
    assert bo.origins(common) == []
    everybody = ada.daemon.client().upload("/api/v1/origins", iter([hidden.encode()]))
    assert [each["id"] for each in everybody["items"]] == [hers.object_id, his.object_id]

    seen_by_bo = bo.job(hers.object_id)
    for refused in (seen_by_bo.provenance, seen_by_bo.replay, lambda: his.diff(seen_by_bo)):
        with pytest.raises(PermissionDeniedError, match="belongs to ada"):
            refused()
    assert private not in bo.run("job", "show", hers.object_id).stdout


def test_each_task_of_an_array_is_the_origin_of_its_own_file_in_a_common_volume(lab):
    ada, mark = lab.ada, uuid.uuid4().hex
    results = ada.volume()
    script = f"printf {mark}$HOSTD_ARRAY_INDEX >/results/$HOSTD_ARRAY_INDEX"
    job = ada.finish(
        "--no-files", "--array", "0-2", "--volume", f"{results}:/results", "sh", "-c", script
    )

    for index in range(3):
        assert ada.origins(f"{mark}{index}") == [(f"{job.object_id}_{index}", results, str(index))]


def test_a_rerun_with_new_code_keeps_the_checkpoint(lab, tmp_path):
    ada = lab.ada
    (ada.directory / "train.sh").write_text("echo 7 >checkpoint; exit 1\n")
    (ada.directory / "obsolete").write_text("")
    job = ada.finish("train.sh", state="failed")
    (ada.directory / "obsolete").rename(ada.directory / "checkpoint")
    (ada.directory / "train.sh").rename(ada.directory / "other.sh")
    assert (
        "the job runs train.sh, which is not a file"
        in ada.run("job", "rerun", job.object_id, "--code", status=2).stderr
    )
    (ada.directory / "train.sh").write_text("echo $(cat checkpoint; ls) >result\n")

    done = ada.run("job", "rerun", job.object_id, "--code", "--memory", "100M")

    assert "keeps its own results, in the place of your checkpoint" in done.stderr
    assert job.wait(120)["state"] == "succeeded"
    assert text_of(job, "result", tmp_path) == "7 checkpoint other.sh train.sh\n"
    assert [each["what"] for each in job.provenance()["changes"]] == [
        ["--memory from none to 100M", "the code"]
    ]
    assert "earlier attempts had other code" in ada.run("job", "replay", job.object_id).stderr


def test_a_job_that_still_saves_is_not_called_cancelled_and_get_says_so(lab):
    ada = lab.ada
    script = "trap 'until [ -e /tmp/go ]; do sleep 0.1; done; echo last >model; exit' TERM; echo ready; sleep 600 & wait"
    job_id = ada.run(
        "-q", "submit", "--no-files", "--grace", "10m", "sh", "-c", script
    ).stdout.strip()
    wait_for("it runs", lambda: "ready" in ada.run("-q", "logs", job_id).stdout)

    assert ada.run("job", "cancel", job_id).stdout.split() == ["stopping", job_id]
    assert (
        "is still ending, so these are not its last" in ada.run("-q", "job", "get", job_id).stderr
    )

    ada.run("exec", job_id, "--", "touch", "/tmp/go")
    assert ada.run("job", "get", job_id, "--wait").stderr == ""
    assert (ada.directory / "model").read_text() == "last\n"


def test_each_task_and_file_keeps_the_commit_that_it_ran(lab, tmp_path):
    ada, tag, commits = lab.ada, uuid.uuid4().hex, []
    ada.git("init", "-q")

    def commit(word, status):
        (ada.directory / "task.sh").write_text(
            f"echo {tag} {word} $HOSTD_ARRAY_INDEX >{word}; exit {status}"
        )
        ada.git("add", ".")
        ada.git("commit", "-qm", word)
        commits.append(ada.git("rev-parse", "HEAD"))

    def commit_of(text):
        (tmp_path / "file").write_text(f"{tag} {text}\n")
        lines = ada.run("origin", str(tmp_path / "file")).stdout.splitlines()
        return next(each.split()[1] for each in lines if each.startswith("git "))

    commit("old", "$HOSTD_ARRAY_INDEX")
    job = ada.finish("--array", "0-1", "task.sh", state="failed")
    commit("new", 0)
    ada.run("job", "rerun", job.object_id, "--code")
    assert job.wait(120)["state"] == "succeeded"

    assert [commit_of(each) for each in ("old 0", "old 1", "new 1")] == [commits[0], *commits]
    runs = [(each["tasks"], each["git"]["commit"]) for each in job.provenance()["runs"]]
    assert runs == [("0-1", commits[0]), ("1", commits[1])]
    replay = ada.job(f"{job.object_id}_0").replay()
    replay.wait(120)
    assert [each.path for each in replay.files()] == ["0/old"]


@pytest.mark.filterwarnings("ignore:.*volume")
def test_a_replay_finds_no_checkpoint_of_the_original(lab):
    volume = lab.ada.volume(step="0")
    script = "n=$(cat /data/step); echo from $n; echo 1 >/data/step; [ $n = 1 ]"
    replay = lab.ada.finish(
        "--retries", "1", "--volume", f"{volume}:/data", "sh", "-c", script
    ).replay()
    replay.wait(120)
    assert next(iter(replay.logs.fetch())).text == "from 0"
