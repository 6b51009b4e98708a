"""What a job writes to its home is kept for its owner, and a restart destroys nothing."""

import pytest

from hostd.errors import NotFoundError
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
    assert paths_of(users[0], at_home) == {"result", *(f"hostd-home/{each}" for each in kept)}


def test_the_next_attempt_finds_the_home(users, at_home):
    log = log_of(users[0], at_home)
    assert "weights" in log
    assert "id_ed25519" not in log


def test_a_small_file_elsewhere_is_named_but_not_a_temporary_one(users, at_home):
    log = log_of(users[0], at_home)
    assert "which are not saved: /elsewhere/figure;" in log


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
    options = "--no-files", "--retries", "1", "--input", f"{first_run}:{request.param}"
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


def test_resume_args_are_added_once_a_checkpoint_is_saved(users):
    ada = users[0]
    (ada.directory / "train.sh").write_text(
        'echo "$HOSTD_ATTEMPT:$*" >>train.log; [ $HOSTD_ATTEMPT = 2 ] && echo 1 >last.ckpt\n'
        "[ $HOSTD_ATTEMPT = 3 ] && echo $(cat train.log)"
    )
    job = ada.finish("--retries", "2", "--resume-args=--resume", "train.sh")
    assert "1: 2: 3:--resume" in log_of(ada, job)
