"""A job has the submitted files that git ignores, and no reader of it gets them."""

import pytest

from hostd.errors import NotFoundError, PermissionDeniedError
from tests.daemon_process import free_port
from tests.support.job_users import User
from tests.support.projects import write_files

SETTINGS = {"api.listen": f"127.0.0.1:{free_port()}"}
RUN = """
cat .env local.yaml private/notes 2>/dev/null | wc -l >lines
mkdir -p checkpoints; echo new weights >checkpoints/last.pt; echo same >checkpoints/config.json
[ -e .env ] || exit 0
cp .env copy; echo MORE=1 >>.env; sed -i s/lr/rate/ local.yaml; chmod 600 private/notes
"""
RESULTS = {"lines", "checkpoints/last.pt", "checkpoints/config.json"}


def files(number):
    return {
        ".gitignore": ".env\nlocal.yaml\nprivate/\ncheckpoints/\n",
        ".env": f"KEY=MARK-{number}\n",
        "local.yaml": f"lr: 0.{number}\napi_key: MARK-{number}\nowner: MARK{number}\n".strip(),
        "private/notes": f"MARK {number}\n",
        "checkpoints/last.pt": f"MARK of old weights {number}\n",
        "checkpoints/config.json": "same\n",
        "run.sh": f"# version {number}\n{RUN}",
    }


@pytest.fixture(scope="module")
def users(daemon, tmp_path_factory):
    top, made = tmp_path_factory.mktemp("users"), []
    for name in ("ada", "bo"):
        daemon.hostctl("user", "add", name).check_returncode()
        made.append(User(daemon, name, top / name))
    made[0].git("init", "-q")
    yield made
    for each in made:
        each.client.close()


def shared_job(ada, number, *options):
    write_files(ada.directory, files(number))
    job = ada.finish(*options, "run.sh").object_id
    ada.run("job", "share", job, "--with", "bo")
    return job


@pytest.fixture(scope="module")
def jobs(users):
    return [shared_job(users[0], number) for number in (1, 2)]


def paths_of(user, job):
    items = user.json("job", "get", job, "--list")["items"]
    return {each["path"] for each in items if each["type"] == "file"}


def content(user, job, path, to):
    user.job(job).download(to)
    return (to / path).read_text()


def test_the_job_has_the_files(users, jobs, tmp_path):
    assert content(users[0], jobs[0], "lines", tmp_path) == "4\n"


@pytest.mark.parametrize("command", ["diff", "compare"])
def test_only_the_owner_compares_them(users, jobs, command):
    own, readers = (each.run("--json", "job", command, *jobs).stdout for each in users)
    assert "MARK" in own
    assert "MARK" not in readers


def test_a_reader_still_compares_the_code(users, jobs):
    assert [each["path"] for each in users[1].json("job", "diff", *jobs)["code"]] == ["run.sh"]


def test_the_owner_gets_what_the_job_has_made_of_them(users, jobs):
    assert paths_of(users[0], jobs[0]) == {*RESULTS, ".env", "copy", "local.yaml", "private/notes"}


def test_a_reader_gets_only_the_results(users, jobs):
    assert paths_of(users[1], jobs[0]) == RESULTS
    with pytest.raises(NotFoundError):
        users[1].client.request("GET", f"/api/v1/jobs/{jobs[0]}/files/content?path=.env")


@pytest.mark.parametrize(("user", "count"), [(0, "4\n"), (1, "0\n")])
def test_only_the_owners_input_has_them(users, jobs, tmp_path, user, count):
    script = "(grep -rl MARK /in || true) | wc -l >found"
    job = users[user].finish("--no-files", "--input", f"{jobs[0]}:/in", script)
    assert content(users[user], job.object_id, "found", tmp_path) == count


def replayed(user, job):
    replay = user.job(user.run("-q", "job", "replay", job).stdout.strip())
    assert replay.wait(120)["state"] == "succeeded"
    return replay.object_id


@pytest.mark.parametrize("options", [(), ("--shared-dir",)])
def test_only_the_owners_replay_has_them(users, tmp_path, options):
    job = shared_job(users[0], 3, *options)
    lines = [content(e, replayed(e, job), "lines", tmp_path / str(n)) for n, e in enumerate(users)]
    assert lines == ["4\n", "0\n"]
    assert paths_of(users[1], job) == RESULTS


def test_a_readers_replay_does_not_get_them_through_an_input(users, jobs, tmp_path):
    ada, bo = users
    job = ada.finish(
        "--no-files", "--input", f"{jobs[0]}:/in", "(grep -rl MARK /in || true) | wc -l >found"
    )
    ada.run("job", "share", job.object_id, "--with", "bo")
    assert content(bo, replayed(bo, job.object_id), "found", tmp_path) == "0\n"


def test_new_code_brings_its_own_list(users, jobs):
    ada, bo = users
    job = shared_job(ada, 4)
    write_files(ada.directory, {".gitignore": files(4)[".gitignore"] + "later\n", "later": "MARK"})
    ada.run("job", "rerun", job, "--code")
    ada.job(job).wait(120)
    (ada.directory / "later").unlink()
    assert "MARK" not in bo.run("--json", "job", "diff", jobs[0], job).stdout


def test_a_reader_cannot_replay_a_job_whose_image_has_them(users):
    ada, bo = users
    write_files(ada.directory, {"Dockerfile": "FROM debian_slim\nCOPY . /app\n"})
    job = shared_job(ada, 5, "--image", "Dockerfile")
    (ada.directory / "Dockerfile").unlink()
    assert "its image has a file that git ignores" in bo.run("job", "replay", job, status=4).stderr


@pytest.mark.long
def test_a_reader_gets_no_secret_through_a_setup(users):
    ada, bo = users
    job = shared_job(ada, 6, "--setup", "echo MORE=MARK >> .env")
    assert "MARK" in str(ada.job(job).provenance()["image_options"])
    assert bo.job(job).provenance()["image_options"] == []
    with pytest.raises(PermissionDeniedError, match="its image has a file that git ignores"):
        bo.job(job).replay()
