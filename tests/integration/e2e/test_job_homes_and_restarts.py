"""A job's files are kept for its owner wherever it writes them, and a restart destroys nothing."""

import re

import pytest

from hostd.errors import NotFoundError
from tests.cluster.lab import wait_for
from tests.daemon_process import free_port
from tests.support.job_users import User

SETTINGS = {"api.listen": f"127.0.0.1:{free_port()}"}
AT_HOME = """
if [ $HOSTD_ATTEMPT = 2 ]; then cat ~/.cache/chat/model.pt; ls ~/.ssh ~/.aws; exit 0; fi
mkdir -p ~/.cache/{chat,pip} ~/.ssh ~/.aws ~/runs ../results /elsewhere
echo weights >~/.cache/chat/model.pt
echo private | tee ~/.cache/pip/wheel ~/.ssh/id_ed25519 ~/.aws/credentials ../results/table >/dev/null
echo curve >~/runs/events.out.tfevents.1
echo shown | tee result /elsewhere/figure /tmp/scratch >/dev/null
exit 1
"""


@pytest.fixture(scope="module")
def users(daemon, tmp_path_factory):
    top, made = tmp_path_factory.mktemp("users"), []
    for name in ("ada", "bo"):
        daemon.hostctl("user", "add", name).check_returncode()
        made.append(User(daemon, name, top / name))
    yield made
    for each in made:
        each.client.close()


@pytest.fixture(scope="module")
def at_home(users):
    ada = users[0]
    (ada.directory / "run.sh").write_text(AT_HOME)
    return ada.finish("--retries", "1", "run.sh")


def paths_of(user, job):
    items = user.json("job", "get", job.object_id, "--list")["items"]
    return {each["path"] for each in items if each["type"] == "file"}


def log_of(user, job):
    done = user.run("logs", job.object_id)
    return done.stdout + done.stderr


def test_the_home_is_kept_without_caches_and_logins(users, at_home):
    kept = ".cache/chat/model.pt", "results/table", "runs/events.out.tfevents.1"
    found = {each for each in paths_of(users[0], at_home) if "hostd-elsewhere/" not in each}
    assert found == {"result", *(f"hostd-home/{each}" for each in kept)}


def test_the_next_attempt_finds_the_home(users, at_home):
    log = log_of(users[0], at_home)
    assert "weights" in log
    assert "id_ed25519" not in log


def test_files_elsewhere_are_kept(users, at_home, tmp_path):
    at_home.download(tmp_path)
    for path in ("elsewhere/figure", "tmp/scratch"):
        assert (tmp_path / "hostd-elsewhere" / path).read_text() == "shown\n"


def test_packages_caches_and_logins_elsewhere_are_left_out(users):
    kept = """
        opt/env/model.pt usr/src/app/out usr/local/run/a var/tmp/b data/hf/best.pt run/c
        usr/local/share/run/model.pt var/cache/run/model.pt
    """.split()
    left_out = """
        opt/env/pyvenv.cfg opt/env/bin/python opt/env/lib/x usr/local/bin/tool etc/tool.conf
        var/cache/apt/a.deb app/node_modules/a app/__pycache__/a.pyc home/bo/.ssh/id data/hf/token
        data/hf/hub/a tmp/own/models--a--b/blob tmp/.X99-lock tmp/torchinductor_root/kernel
        usr/local/share/man/a.1 usr/share/doc/a opt/env/share/a var/cache/ldconfig/aux-cache
    """.split()
    script = 'for each; do mkdir -p "/$(dirname $each)"; echo 1 >"/$each"; done'
    script += "; touch /tmp/data.done"
    options = "--no-files", "--env", "HF_HOME=/data/hf"
    job = users[0].finish(*options, "sh", "-c", script, "sh", *kept, *left_out)
    assert paths_of(users[0], job) == {f"hostd-elsewhere/{each}" for each in kept}


def test_files_in_shared_memory_are_kept_up_to_the_limit(users, tmp_path):
    script = """cd /dev/shm; mkdir run data; echo 1 | tee run/model.pt data/a sem.mp-1 psm_1f
        ln -s /etc/passwd run/link; mkfifo run/pipe; truncate -s 6G data/shard"""
    job = users[0].finish("--no-files", "sh", "-c", script)
    assert paths_of(users[0], job) == {path := "hostd-elsewhere/run/dev-shm/run/model.pt"}
    job.download(tmp_path)
    assert (tmp_path / path).read_text() == "1\n"
    assert "has not kept the largest entries of /dev/shm" in log_of(users[0], job)


@pytest.fixture(scope="module")
def in_output(users):
    script = (
        """mkdir /output; echo '{"accuracy": 0.75}' | tee /tmp/a /output/results.json >/dev/null"""
    )
    job = users[0].finish("--no-files", "sh", "-c", f"{script} && echo 1 >~/result")
    users[0].run("job", "share", job.object_id, "--with", "bo")
    return job


def test_only_its_owner_compares_what_a_job_wrote_elsewhere(users, in_output):
    job = in_output.object_id
    assert ["0.75" in each.run("job", "compare", job).stdout for each in users] == [True, False]


def test_only_its_owners_input_has_what_a_job_wrote_elsewhere(users, in_output):
    ada, bo = users
    options = "--no-files", "--input", f"{in_output.object_id}:/in", "find /in -type f"
    own = ada.finish(*options)
    ada.run("job", "share", own.object_id, "--with", "bo")
    replay = bo.job(bo.run("-q", "job", "replay", own.object_id).stdout.strip())
    assert replay.wait(120)["state"] == "succeeded"
    found = [
        set(re.findall(r"/in/(\S+)", log_of(user, job)))
        for user, job in ((ada, own), (bo, bo.finish(*options)), (bo, replay))
    ]
    assert found == [{"result", "hostd-elsewhere/output/results.json"}, {"result"}, {"result"}]


def test_a_temporary_directory_that_is_too_large_is_left_out_whole(users):
    script = """mkdir -p /tmp/run /tmp/data; echo 1 | tee /tmp/run/last.ckpt /tmp/data/$HOSTD_ATTEMPT
        [ $HOSTD_ATTEMPT = 2 ] && [ -e /tmp/data/1 ] && truncate -s 6G /tmp/data/shard"""
    job = users[0].finish("--no-files", "--retries", "1", "sh", "-c", script)
    assert paths_of(users[0], job) == {"hostd-elsewhere/tmp/run/last.ckpt"}
    assert "has not kept the largest entry there" in log_of(users[0], job)


@pytest.mark.long
def test_a_temporary_directory_leaves_the_saves_while_it_is_too_large(users):
    ada, kept = users[0], {"hostd-elsewhere/tmp/data/a"}
    script = "mkdir /tmp/data; echo 1 >/tmp/data/a; until [ -e /tmp/go ]; do sleep 0.1; done"
    job = ada.job(ada.run("-q", "submit", "--no-files", "--cpu=0.1", script).stdout.strip())
    wait_for("a save with it", lambda: paths_of(ada, job) == kept)
    ada.run("exec", job.object_id, "--", "truncate", "-s", "6G", "/tmp/data/shard")
    wait_for("a save without it", lambda: not paths_of(ada, job))
    ada.run("exec", job.object_id, "--", "rm", "/tmp/data/shard")
    ada.daemon.hostctl("exec", job.object_id, "--", "touch", "/tmp/go", env=ada.env)
    assert job.wait(120)["state"] == "succeeded"
    assert paths_of(ada, job) == kept


def test_a_file_elsewhere_can_be_mended(users):
    ada = users[0]
    script = "grep mended /out/state || { mkdir -p /out; echo torn >/out/state; exit 1; }"
    job = ada.finish("--no-files", "sh", "-c", script, state="failed")
    workspace = ada.client.request("POST", f"/api/v1/jobs/{job.object_id}/open")["name"]
    ada.run("ssh", workspace, "--", "echo mended >/out/state")
    ada.run("job", "rerun", job.object_id)
    assert job.wait(120)["state"] == "succeeded"


def test_sharing_does_not_expose_the_home(users, at_home):
    ada, bo = users
    job = at_home.object_id
    ada.run("job", "share", job, "--with", "bo")
    assert paths_of(bo, at_home) == {"result"}
    with pytest.raises(NotFoundError):
        bo.client.request("GET", f"/api/v1/jobs/{job}/files/content?path=hostd-home/results/table")
    assert bo.origins("weights\n") == []
    reader = bo.finish("--no-files", "--input", f"{job}:/in", "find", "/in", "-type", "f")
    assert log_of(bo, reader).count("/in/") == 1


def test_a_working_directory_that_is_the_home_keeps_its_rules(users):
    job = users[0].finish("--no-files", "mkdir .aws; echo 1 | tee .aws/config .netrc result")
    assert paths_of(users[0], job) == {".aws/config", "result"}


@pytest.mark.parametrize("options", [(), ("--shared-dir",), ("--env", "HOME=/root/inner")])
def test_sharing_does_not_expose_the_logins_in_a_working_directory(users, options):
    ada, bo = users
    script = "mkdir -p ~/.ssh ~/.aws; echo key | tee ~/.ssh/id ~/.aws/credentials; echo 1 >result"
    job = ada.finish("--no-files", *options, script)
    ada.run("job", "share", job.object_id, "--with", "bo")
    assert len(paths_of(ada, job)) == 3
    assert paths_of(bo, job) == {"result"}
    with pytest.raises(NotFoundError):
        bo.client.request("GET", f"/api/v1/jobs/{job.object_id}/files/content?path=.ssh/id")


@pytest.fixture(scope="module")
def first_run(users):
    return users[0].finish("--no-files", "seq 1000 | tee model.pt data >old").object_id


@pytest.fixture(scope="module", params=["/run1", "/root/run1"])
def continued(users, first_run, request):
    """The first attempt trains on, and the second succeeds only if it sees nothing of that."""
    script = f"""cd {request.param}
        if [ $HOSTD_ATTEMPT = 2 ]; then cmp model.pt old && [ ! -e /run/hostd/api/inputs ]; exit; fi
        seq 2000 >model.pt; touch data; rm old; mkdir __pycache__
        echo 1 | tee __pycache__/a.pyc cache-0123abcd.arrow ~/result; exit 1"""
    options = "--no-files", "--resumable", "--retries=1", "--input", f"{first_run}:{request.param}"
    return users[0].finish(*options, "sh", "-c", script), f"hostd-inputs{request.param}/model.pt"


def test_what_is_written_over_an_input_is_kept_without_caches(users, continued, tmp_path):
    job, model = continued
    assert paths_of(users[0], job) == {"result", model}
    job.download(tmp_path)
    assert (tmp_path / model).read_text().endswith("\n2000\n")


def test_neither_colleagues_nor_later_jobs_see_the_changes_to_an_input(users, continued):
    ada, bo = users
    job, _ = continued
    ada.run("job", "share", job.object_id, "--with", "bo")
    assert paths_of(bo, job) == {"result"}
    reader = ada.finish("--no-files", "--input", f"{job.object_id}:/in", "find /in -type f")
    assert log_of(ada, reader).count("/in/") == 1


@pytest.mark.parametrize("options", [(), ("--shared-dir",)])
def test_a_replaced_file_is_named_and_can_be_fetched(users, tmp_path, options):
    ada = users[0]
    script = "echo of $HOSTD_ATTEMPT >best.pt; echo line >>train.log; [ $HOSTD_ATTEMPT = 2 ]"
    job = ada.finish("--no-files", "--retries", "1", *options, script)
    assert f"/best.pt; hostctl job get {job.object_id} --attempt 1 " in log_of(ada, job)
    for number in (1, 2):
        job.download(tmp_path / str(number), attempt=number)
        assert (tmp_path / f"{number}/best.pt").read_text() == f"of {number}\n"
    with pytest.raises(NotFoundError, match="no files of attempt 3"):
        job.download(tmp_path, attempt=3)


APPENDS = "echo row | tee -a rows.txt results ~/rows.csv /tmp/scratch; [ $HOSTD_ATTEMPT = 2 ]"


def rows_of(job, directory, **options):
    job.download(directory, **options)
    return (directory / "rows.txt").read_text().count("row")


def test_a_restart_begins_from_the_submitted_files_and_keeps_the_earlier_ones(users, tmp_path):
    job = users[0].finish("--no-files", "--retries", "1", f"touch of$HOSTD_ATTEMPT; {APPENDS}")
    assert rows_of(job, tmp_path / "last") == 1
    assert (tmp_path / "last/hostd-elsewhere/tmp/scratch").read_text() == "row\n"
    assert not (tmp_path / "last/of1").exists()
    assert f"job get {job.object_id} --attempt 1 fetches" in log_of(users[0], job)
    job.download(tmp_path / "first", attempt=1)
    assert (tmp_path / "first/of1").exists()


def test_a_restart_that_writes_nothing_has_no_files(users):
    script = "[ $HOSTD_ATTEMPT = 2 ] || { echo half >rows.txt; exit 1; }"
    assert paths_of(users[0], users[0].finish("--no-files", "--retries", "1", script)) == set()


@pytest.mark.parametrize(
    ("options", "before"),
    [(["--resumable"], ""), ([], "echo 1 >last.ckpt;"), ([], "echo 1 >/tmp/model.pt;")],
)
def test_a_job_that_can_resume_goes_on_from_its_files(users, tmp_path, options, before):
    job = users[0].finish("--no-files", "--retries", "1", *options, before + APPENDS)
    assert rows_of(job, tmp_path) == 2


@pytest.mark.parametrize("name", ["scaler.joblib", "model.pt"])
def test_a_file_from_before_the_work_does_not_keep_the_rows(users, tmp_path, name):
    script = f"echo 1 >{name}; echo row >>rows.txt; touch -d '1 hour' rows.txt"
    job = users[0].finish("--no-files", "--retries", "2", f"{script}; [ $HOSTD_ATTEMPT = 3 ]")
    assert rows_of(job, tmp_path) == 1


def test_an_attempt_that_ends_before_its_next_checkpoint_loses_no_earlier_one(users, tmp_path):
    script = """echo row >>rows.txt; [ $HOSTD_ATTEMPT = 1 ] && echo 1 >last.ckpt
        [ $HOSTD_ATTEMPT = 2 ] && touch -d '1 hour' rows.txt; [ $HOSTD_ATTEMPT = 3 ]"""
    job = users[0].finish("--no-files", "--retries", "2", "sh", "-c", script)
    assert rows_of(job, tmp_path) == 3


def test_a_rerun_goes_on_from_the_files(users, tmp_path):
    job = users[0].finish("--no-files", APPENDS, state="failed")
    users[0].run("job", "rerun", job.object_id)
    assert job.wait(120)["state"] == "succeeded"
    assert rows_of(job, tmp_path) == 2


def test_resume_args_are_added_once_a_checkpoint_is_saved(users):
    ada = users[0]
    (ada.directory / "train.sh").write_text(
        'echo "$HOSTD_ATTEMPT:$*" >>train.log; [ $HOSTD_ATTEMPT = 2 ] && echo 1 >last.ckpt\n'
        "[ $HOSTD_ATTEMPT = 3 ] && echo $(cat train.log)"
    )
    job = ada.finish("--retries", "2", "--resume-args=--resume", "train.sh")
    assert "1: 2: 3:--resume" in log_of(ada, job)
