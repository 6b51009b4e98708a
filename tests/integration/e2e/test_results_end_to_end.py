"""A sweep from its submission to its table, and its files in later jobs and in a workspace."""

import csv
import io
import json
import os
import signal

import pytest

from hostd.errors import PermissionDeniedError
from hostd.ids import hex_of
from hostd.jobs.results.summary import read_head
from tests.cluster.lab import wait_for
from tests.support.job_users import User
from tests.support.workspaces import created, workspace_lab

TRAIN = """
echo "step 1 loss 0.5"; echo "step 2 loss $1"
printf 'epoch,=acc\\n1,0.75\\n2,0.5\\n' >metrics.csv
printf 'step,psnr\\n1,20\\n' >~/private.csv
echo '{"bleu": 31.5}' >$HOSTD_OUTPUT/results.json
printf %s "$2" >note; ln -s $PWD/note latest; head -c 100000 /dev/zero >weights
[ $1 != nan ]
"""
NOTE = "=$(id) *"


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    with workspace_lab(tmp_path_factory) as made:
        yield made


@pytest.fixture(scope="module")
def ada(lab, tmp_path_factory):
    made = User(lab.host, "ada", tmp_path_factory.mktemp("results") / "ada")
    yield made
    made.client.close()


@pytest.fixture(scope="module")
def sweep(ada):
    (ada.directory / "train.sh").write_text(TRAIN)
    each = ("--each", "lr=0.25,nan", "--each", f"note=plain,{NOTE}")
    return ada.finish("--name", "rates", *each, "train.sh", "{lr}", "{note}", state="failed")


def runs_of(who, job):
    return who.client.request("GET", f"/api/v1/jobs/{job}/results?curves=9")["items"]


def test_the_table_has_each_tasks_values_and_metrics(ada, sweep):
    run = ada.json("job", "compare", "rates")["items"][1]
    assert run["arguments"] == {"lr": "0.25", "note": NOTE}
    assert {name: (e["last"], e["best"], e["source"]) for name, e in run["metrics"].items()} == {
        "loss": (0.25, 0.25, "the log"),
        "=acc": (0.5, 0.75, "metrics.csv"),
        "psnr": (20, 20, "~/private.csv"),
        "bleu": (31.5, 31.5, "$HOSTD_OUTPUT/results.json"),
    }
    assert run["core_hours"] > 0


def test_a_run_that_has_diverged_is_marked(ada, sweep):
    done = ada.run("job", "compare", "rates_2", "rates_0", "--metric", "loss")
    assert [line.split()[:6] for line in done.stdout.splitlines()][2] == [
        *("rates_2", "nan", "NaN", "0.5", "failed", "*")
    ]
    assert "rates_2: loss turned NaN or infinite at step 2" in done.stderr


def test_a_spreadsheet_gets_no_formula(ada, sweep):
    rows = list(csv.DictReader(io.StringIO(ada.run("job", "compare", "rates", "--csv").stdout)))
    assert (rows[1]["note"], rows[1]["best =acc"]) == (f"'{NOTE}", "0.75")


def test_a_curve_is_as_private_as_its_job(lab, ada, sweep):
    with pytest.raises(PermissionDeniedError, match="belongs to ada and is private"):
        runs_of(lab.bob, sweep.object_id)
    ada.run("job", "share", "rates", "--with", "bob")
    assert set(runs_of(lab.bob, sweep.object_id)[0]["metrics"]) == {"loss", "=acc", "bleu"}


@pytest.fixture(scope="module")
def grown(ada):
    """Two sweeps of one name. The run with the lower validation accuracy has learnt by heart."""
    line = "echo epoch 1 acc 0.$((15 - $1)) val_acc 0.$1$2"
    for seed in (1, 3):
        each = ("--each", "level=6,8", "--each", f"seed={seed}", "--env", "OUT=runs/{seed}")
        ada.finish("--name", "grown", *each, "sh", "-c", line, "sh", "{level}", "{seed}")


def test_the_table_says_what_ranks_and_that_there_are_earlier_sweeps(ada, grown):
    done = ada.run("job", "compare", "grown")
    assert [line.split()[-1] for line in done.stdout.splitlines()] == ["(val_acc)", "0.83", "0.63"]
    assert "ranked by the highest val_acc" in done.stderr
    assert "1 other job has the same name" in done.stderr


def test_joined_sweeps_are_averaged_over_their_seeds(ada, grown):
    done = ada.run("job", "compare", "grown", "--all", "--mean-over", "seed")
    assert [line.split() for line in done.stdout.splitlines()[1:]] == [
        ["8", "0.82", "0.0141", "0.81", "0.83", "2"],
        ["6", "0.62", "0.0141", "0.61", "0.63", "2"],
    ]


def test_variables_settings_and_scores_are_shown_to_those_who_may_see_them(lab, ada):
    ids = []
    for n in (1, 2):
        (ada.directory / "run.yaml").write_text(f"model:\n  depth: {n}\n  width: 8\n")
        (ada.directory / "run.sh").write_text("""echo '{"val_f1": 0.5}' >results.json""")
        ids.append(ada.finish("--env", f"WD={n}", "--env", f"HF_TOKEN=t{n}", "run.sh").object_id)

    def seen_by(who):
        table = who.client.request("GET", f"/api/v1/jobs/{ids[0]}/results?others={ids[1]}")
        scores = who.client.request("GET", f"/api/v1/scores?jobs={ids[0]}")
        return table["items"][1]["arguments"], [each["value"] for each in scores["items"]]

    depth = {"run.yaml:model.depth": "2"}
    assert seen_by(ada) == ({"$WD": "2", "$HF_TOKEN": "(value 2)", **depth}, [0.5])
    with pytest.raises(PermissionDeniedError):
        seen_by(lab.bob)
    for job in ids:
        ada.run("job", "share", job)
    assert seen_by(lab.bob) == (depth, [0.5])


def test_settings_are_decoded_by_their_mark_or_else_named_in_a_note(ada):
    ids = []
    for animal in ("kočka", "žába"):
        (ada.directory / "marked.yaml").write_text(f"animal: {animal}\n", "utf-16")
        (ada.directory / "czech.yaml").write_text(f"# first\nanimal: {animal}\n", "cp1250")
        ids.append(ada.finish("true").object_id)
    for name in ("marked.yaml", "czech.yaml"):
        (ada.directory / name).unlink()

    table = ada.client.request("GET", f"/api/v1/jobs/{ids[0]}/results?others={ids[1]}")
    assert table["items"][1]["arguments"] == {"marked.yaml:animal": "žába"}
    assert (
        "the settings in a file are not compared: czech.yaml, line 2: not UTF-8" in table["notes"]
    )


@pytest.mark.parametrize("words", [("job", "list"), ("work",)])
def test_a_list_of_past_work_has_the_best_score(ada, grown, words):
    assert "val_acc=0.83 " in ada.run(*words, "--all").stdout.replace("\n", " ")


WIDE = """BEGIN {
    f = "metrics.csv"; printf "step,val_acc" >f; for (m = 0; m < 199; m++) printf ",acc_%d", m >f
    for (i = 1; i <= 400; i++) {
        printf "\\n%d,%f", i, top * i / 400 >f; for (m = 0; m < 199; m++) printf ",%d", m + i >f
    }
    print "" >f
}"""


@pytest.fixture(scope="module")
def wide(ada):
    """Two runs with all the curves that a run may have. Drawing them is work for the pool."""
    (ada.directory / "wide.awk").write_text(WIDE)
    words = ("awk", "-v", "top={top}", "-f", "wide.awk")
    return ada.finish("--name", "wide", "--each", "top=0.5,0.75", *words)


def test_a_large_table_comes_whole_from_the_pool(ada, wide):
    runs = ada.json("job", "compare", "wide", "--curves")["items"]
    assert [(run["rank"], run["score"]["value"]) for run in runs] == [(2, 0.5), (1, 0.75)]
    assert runs[1]["metrics"]["acc_198"]["curves"][0]["values"] == list(range(199, 599))


def test_damaged_points_give_a_warning_and_leave_the_other_runs(lab, ada, wide):
    runs_of(ada, wide.object_id)
    summaries = (lab.host.data_dir / "images").glob("*.summary")
    head = next(e for e in map(read_head, map(str, summaries)) if e.curve_count == 200)
    digest = hex_of(head.blob)
    (lab.host.data_dir / "cas/objects" / digest[:2] / digest[2:]).write_bytes(bytes(100))
    runs = sorted(runs_of(ada, wide.object_id), key=lambda run: len(run["metrics"]))
    assert [len(run["metrics"]) for run in runs] == [0, 200]
    assert "the results of attempt 1 cannot be read" in runs[0]["warnings"][0]
    ada.run("-y", "job", "purge", "wide")


def test_curves_appear_while_a_job_runs_and_attempts_are_told_apart(lab, ada):
    line = """echo "{\\"step\\": $HOSTD_ATTEMPT, \\"loss\\": 0.5}" | tee -a m.jsonl | sed s/loss/nll/ \
        >>/v/m.jsonl; [ $HOSTD_ATTEMPT = 2 ] && sleep 600"""
    options = ("--cpu", "0.1", "--retries", "1", "--volume", f"{ada.volume('--private')}:/v")
    job = ada.run("-q", "submit", *options, "sh", "-c", line).stdout.strip()

    def curves():
        metrics = runs_of(ada, job)[0]["metrics"].values()
        return [[(each["attempt"], each["steps"]) for each in e["curves"]] for e in metrics]

    try:
        wait_for("both attempts", lambda: curves() == [[(1, [1]), (2, [2])]] * 2)
        ada.run("job", "share", job)
        assert set(runs_of(lab.bob, job)[0]["metrics"]) == {"loss"}
    finally:
        ada.run("job", "cancel", job)


def test_files_over_an_input_are_each_tasks_own_and_are_counted(ada, sweep):
    line = 'test "$(cat /in/latest)" = plain -a ! -e /in/cache && echo 1 | tee /in/cache /in/note'
    job = ada.finish("--input", "rates_0:/in", "--array", "0-1%1", "sh", "-c", line)
    reason = ada.json("job", "show", f"{job.object_id}_1")["reason"]
    assert "hostd-inputs/ has 2 files" in reason


def test_a_live_volumes_file_names_its_task_only_where_that_is_certain(ada):
    line = """n=$HOSTD_ARRAY_INDEX; mkdir /v/$n; until [ -d /v/0 -a -d /v/1 ]; do sleep 0.1; done
        echo named $n >/v/$n/tfevents.$HOSTNAME; echo unnamed $n >/v/$n/tfevents
        printf 'step,loss\\n1,%s\\n' $n | tee /v/$n/$HOSTNAME.csv | sed s/loss/acc/ >/v/$n/m.csv
        until [ -e /v/0/m.csv -a -e /v/1/m.csv ]; do sleep 0.1; done"""
    volume = ada.volume("--live")
    job = ada.finish("--array", "0-1", "--volume", f"{volume}:/v", "bash", "-c", line).object_id
    assert [each[0] for each in ada.origins("named 1\n")] == [f"{job}_1"]
    assert [each[0] for each in ada.origins("unnamed 1\n")] == [job]
    assert len(ada.client.request("PUT", "/api/v1/tensorboard", {"jobs": [job]})["items"]) == 4
    lasts = [{name: e["last"] for name, e in run["metrics"].items()} for run in runs_of(ada, job)]
    assert lasts == [{"loss": 0}, {"loss": 1}]
    assert f"--volume {volume}:/v:ro" in ada.run("submit", "--dry-run", "--input", job, "ls").stderr


@pytest.fixture(scope="module")
def desk(lab, sweep):
    with created(lab, lab.ada, "results", "--use-for-jobs") as made:
        yield made


def wait_in(workspace, test):
    workspace.sh(
        f"for i in $(seq 600); do test {test} && exit; sleep 0.1; done; find /jobs; exit 1"
    )


def test_a_workspace_shows_its_owners_jobs_read_only(lab, desk):
    words = ("submit", "--name", "bobs", "--cpu", "0.1", "--no-files", "--wait", "touch", "f")
    lab.bob.run(*words).check_returncode()
    wait_in(desk, "-e /jobs/rates/1/latest -a -e /jobs/rates/3/weights")
    assert desk.sh("cat /jobs/rates/1/latest; cat /jobs/rates/3/weights | wc -c") == f"{NOTE}100000"
    assert "bobs" not in desk.sh("ls /jobs")
    assert "Read-only" in desk.run("touch /jobs/rates/1/new").stderr


def test_a_name_in_jobs_means_the_latest_job_that_is_left(ada, desk):
    first = ada.finish("--name", "again", "touch", "old").object_id
    wait_in(desk, "-e /jobs/again/old")
    second = ada.finish("--name", "again", "--array", "0-0", "touch", "new").object_id
    wait_in(
        desk, f"-e /jobs/again/0/new -a ! -e /jobs/again/old -a -e /jobs/again-{first[-6:]}/old"
    )
    ada.run("-y", "job", "purge", second)
    wait_in(desk, "-e /jobs/again/old -a ! -e /jobs/again/0")


def test_a_name_in_jobs_means_the_same_run_as_in_job_get(ada, desk):
    first = ada.finish("--name", "twice", "touch", "old").object_id
    wait_in(desk, "-e /jobs/twice/old")
    ada.finish("--name", "twice", "true")
    wait_in(desk, f"! -e /jobs/twice/old -a -e /jobs/twice-{first[-6:]}/old")
    third = ada.finish("--name", "twice", "touch", "new").object_id
    ada.run("job", "rerun", first)
    wait_in(desk, f"-e /jobs/twice/old -a -e /jobs/twice-{third[-6:]}/new")


def test_a_job_gets_settings_from_the_cache_and_no_login(desk):
    done = desk.run(
        "h=~/.cache/huggingface; mkdir -p p $h/accelerate $h/hub; cd p;"
        " touch $h/accelerate/default_config.yaml $h/token $h/hub/model;"
        " hostctl submit --cpu 0.1 --wait find $h -type f -printf '%P\\n'"
    )
    assert done.stdout.split() == ["accelerate/default_config.yaml"]


@pytest.mark.long
def test_a_mount_or_an_image_with_jobs_wins(lab, ada, sweep, tmp_path):
    with created(lab, lab.ada, "own", "--volume", f"{ada.volume(mine='1')}:/jobs") as made:
        assert made.sh("ls /jobs") == "mine"
    (tmp_path / "Dockerfile").write_text(f"FROM {lab.image}\nRUN mkdir -p /jobs/built\n")
    image = ada.json("build", str(tmp_path))["id"]
    with created(lab, lab.ada, "built", "--image", image) as made:
        assert made.sh("ls /jobs") == "built"


@pytest.mark.long
def test_a_unix_account_and_a_borrowed_gpu_read_jobs(lab, ada):
    ada.finish("--name", "closed", "sh", "-c", "umask 077; seq 1000 >own")
    with created(lab, lab.ada, "account", "--host-dir", f"{lab.homes}/ada:/h") as made:
        wait_in(made, "-e /jobs/closed/own")
        assert made.sh("cd /jobs/closed; hostctl -q gpu run tail -n 1 own") == "1000"


@pytest.mark.long
def test_a_job_in_a_host_directory_has_printed_curves_or_is_told_why_not(lab, ada):
    line = "printf 'step,acc\\n1,0.5\\n' >/h/m.csv; echo {said}"
    options = ("--host-dir", f"{lab.homes}/ada:/h", "--each", "said=step 1 loss 0.5,done")
    table = ada.json("job", "compare", ada.finish(*options, "sh", "-c", line).object_id)
    assert [list(run["metrics"]) for run in table["items"]] == [["loss"], []]
    assert "files in host directories and buckets give no curves" in table["notes"][0]


@pytest.mark.long
def test_a_warm_sweep_gets_its_values_and_its_own_scratch_files(ada, sweep):
    program = "import json, os, sys\nopen('/in/new', 'x')\n"
    program += "print('step 1 loss', sys.argv[1], 'acc', os.environ['HOSTD_EACH_X'])\n"
    (ada.directory / "warm.py").write_text(program)
    job = ada.finish("--warm", "--input", "rates_0:/in", "--each", "x=1,2", "warm.py", "{x}")
    runs = runs_of(ada, job.object_id)
    assert [[e["last"] for e in run["metrics"].values()] for run in runs] == [[1, 1], [2, 2]]


@pytest.mark.long
def test_curves_and_jobs_outlast_a_killed_daemon_and_a_collection(lab, ada, desk):
    line = (
        "seq -f 'step %g loss 0.5' 500; until [ -e go ]; do sleep 0.1; done; echo step 501 loss 1"
    )
    ada.run("submit", "--cpu", "0.1", "--name", "lasting", "sh", "-c", line)
    wait_for("a curve", lambda: runs_of(ada, "lasting")[0]["metrics"])
    before = json.dumps(runs_of(ada, "rates"))
    lab.host.kill9()
    lab.host.start()
    ada.run("exec", "lasting", "--", "sh", "-c", "(sleep 1; touch go) >/dev/null 2>&1 &")
    wait_in(desk, "-e /jobs/lasting/go")
    ada.run("attach", "lasting")
    lab.host.client().request("POST", "/api/v1/cas/gc", {}, timeout=280)
    assert runs_of(ada, "lasting")[0]["metrics"]["loss"]["curves"][0]["count"] == 501
    assert json.dumps(runs_of(ada, "rates")) == before
    assert desk.sh("cat /jobs/rates/0/weights | wc -c") == "100000"


@pytest.mark.long
def test_jobs_comes_back_after_the_file_server_has_died_with_the_daemon(lab, desk):
    wait_in(desk, "-e /jobs/rates/0/weights")
    server = int((lab.host.run_dir / "fs.pid").read_text())
    lab.host.kill9()
    os.kill(server, signal.SIGKILL)
    lab.host.start()
    wait_in(desk, "-e /jobs/rates/0/weights")
    assert "Read-only" in desk.run("touch /jobs/new").stderr


def test_a_project_states_the_score_of_its_sweep(lab, tmp_path):
    owner = User(lab.host, "ada", tmp_path / "project")
    table = '[tool.hostd-job]\nproject = false\nscore = "energy:min"\n'
    (owner.directory / "pyproject.toml").write_text(table)
    (owner.directory / "run.sh").write_text('echo "epoch 1 val_acc 0.$1"; echo "final energy: $1"')
    owner.finish("--name", "fold", "--each", "e=30,12", "run.sh", "{e}")
    compared = owner.json("job", "compare", "fold")
    owner.client.close()
    assert [(run["rank"], run["score"]["value"]) for run in compared["items"]] == [(2, 30), (1, 12)]
    assert (compared["ranking"]["metric"], compared["ranking"]["warnings"]) == ("energy", [])


@pytest.mark.parametrize(
    ("score", "error"), [("energy", "energy:min or energy:max"), ("a,b:max", "name of a metric")]
)
def test_a_score_that_cannot_rank_is_refused(lab, score, error):
    done = lab.host.hostctl("submit", "--no-files", "--score", score, "true")
    assert done.returncode != 0
    assert error in done.stderr
