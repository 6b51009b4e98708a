"""Two members and an operator use the same names on a real daemon."""

import os
from concurrent.futures import ThreadPoolExecutor
from threading import Barrier, BrokenBarrierError
from types import SimpleNamespace

import pytest

import hostd
from hostd.errors import ConflictError, NotFoundError, PermissionDeniedError
from hostd.sdk.api import API, routes
from tests.daemon_process import free_port
from tests.support.job_users import User

SETTINGS = {"api.listen": f"127.0.0.1:{free_port()}"}
ROLES = {"ada": "user", "bob": "user", "olga": "operator", "vera": "viewer"}
RARELY = "0 0 29 2 *"


@pytest.fixture
def lab(daemon, tmp_path, monkeypatch):
    admin = API(daemon.client())
    admin.call(routes.change_policy(body={"ownership": True}))
    known = {each["name"] for each in admin.call(routes.list_users())["items"]}
    users = {}
    for name, role in ROLES.items():
        if name not in known:
            admin.call(routes.add_user(body={"name": name, "role": role}))
        user = users[name] = User(daemon, name, tmp_path / name)
        user.name = name
        user.api = API(user.client)
    monkeypatch.chdir(users["ada"].directory)
    yield SimpleNamespace(**users)
    for each in users.values():
        admin.call(routes.cancel_jobs(body={"owner": each.name}))
        each.client.close()


def submit(user, script="true", **options):
    return hostd.Job.submit("sh", "-ec", script, cpu=0.1, client=user.client, **options)


def shown(user, ref):
    return user.api.call(routes.show_job(ref))


def at_terminal(user, answer, *words):
    keyboard, terminal = os.openpty()
    with open(keyboard, "wb", buffering=0) as keys, open(terminal) as stdin:
        keys.write(f"{answer}\n".encode())
        return user.daemon.hostctl(*words, env=user.env, cwd=user.directory, stdin=stdin)


def test_my_ended_job_comes_before_a_colleagues_open_one(lab):
    submit(lab.olga, name="mine", hold=True).cancel()
    submit(lab.bob, name="mine", hold=True)
    lab.olga.api.call(routes.cancel_job("mine"))
    lab.olga.api.call(routes.stop_work("mine"))
    lab.olga.run("job", "cancel", "--name", "mine", status=NotFoundError.exit_status)
    assert shown(lab.olga, "bob/mine")["state"] == "held"


def test_owner_and_name_choose_among_colleagues_jobs(lab):
    submit(lab.ada, name="twin", hold=True)
    his = submit(lab.bob, name="twin", hold=True).object_id
    with pytest.raises(ConflictError, match="2 jobs have the name twin"):
        shown(lab.olga, "twin")
    assert lab.ada.api.call(routes.show_work("bob/twin"))["id"] == his
    waiting = submit(lab.olga, inputs=["bob/twin"], dependency="afterany:bob/twin")
    assert shown(lab.olga, waiting.object_id)["dependency"] == f"afterany:{his}"


@pytest.mark.parametrize("command", ["job show his", "submit --no-files --input his true"])
def test_one_line_names_the_owner_of_a_colleagues_job(lab, command):
    submit(lab.bob, name="his", hold=True)
    assert lab.olga.run(*command.split()).stderr.count("this is bob's (bob/his)") == 1


@pytest.mark.parametrize(
    "command",
    [
        "job cancel",
        *(
            pytest.param(each, marks=pytest.mark.long)
            for each in ("job cancel --name", "stop", "schedule pause")
        ),
    ],
)
def test_a_terminal_asks_before_a_bare_name_changes_a_colleagues_job(lab, command):
    submit(lab.bob, name="asked", schedule=RARELY)
    assert "belongs to bob. Go on" in at_terminal(lab.olga, "n", *command.split(), "asked").stderr
    (schedule,) = lab.bob.api.call(routes.list_schedules())["items"]
    assert not schedule["is_paused"]
    assert at_terminal(lab.olga, "n", *command.split(), "bob/asked").returncode == 0


def output(job):
    state = job.wait(120)
    assert state["state"] == "succeeded", (state["reason"], job.logs.tail())
    return [each.text for each in job.logs.fetch() if each.stream == "stdout"]


def follow_the_guides(user, others_have_named):
    """Return all that a person gets. Each name is used only after everybody has taken it."""
    name = user.name
    said = []

    def run(line, *more):
        done = user.run(*line.split(), *more)
        said.append(done.stderr)
        return done.stdout

    run(f"secret create wandb KEY=key-{name}")
    run("workspace create dev --cpu 0.1")
    run("exec dev -- sh -c", f"echo package-{name} > /opt/package")
    run("workspace to-image dev vision-env")
    user.api.call(routes.delete_workspace("dev"))
    output(submit(user, f"echo data-{name} > data", name="prepare"))
    run("job share prepare")
    submit(user, f"echo night-{name}", name="nightly", schedule=RARELY)
    others_have_named()
    options = "--input prepare:/data --dependency afterok:prepare --image vision-env --secret wandb"
    script = "echo $KEY | cat - /data/data /opt/package | tee result"
    run(f"submit --cpu 0.1 --wait --name train {options}", script)
    others_have_named()
    run("job get train --to got")
    night = output(user.job(run("schedule run nightly -o id").strip()))
    others_have_named()
    cancelled = user.api.call(routes.cancel_job("nightly"))
    assert "you have no" not in "".join(said)
    return [*(user.directory / "got/result").read_text().split(), *night, cancelled["owner"]]


def test_three_people_follow_the_guides_at_once_and_each_gets_their_own(lab):
    people = (lab.ada, lab.bob, lab.olga)
    barrier = Barrier(len(people), timeout=300)

    def follow(user):
        try:
            return follow_the_guides(user, barrier.wait)
        except BrokenBarrierError:
            return None  # The failure of somebody else is reported.
        except BaseException:
            barrier.abort()
            raise

    with ThreadPoolExecutor(len(people)) as threads:
        results = list(threads.map(follow, people))
    parts = ("key-", "data-", "package-", "night-", "")
    assert results == [[part + user.name for part in parts] for user in people]


def test_a_job_gets_no_namesake_of_its_deleted_secret(lab):
    hers = lab.ada.api.call(routes.put_secret(body={"name": "hub", "env": {"KEY": "ada"}}))
    shared = {"name": "hub", "env": {"KEY": "bob"}, "is_shared": True}
    lab.bob.api.call(routes.put_secret(body=shared))
    job = lab.ada.run(*"-q submit --hold --secret hub true".split()).stdout.strip()
    lab.ada.api.call(routes.delete_object(hers["id"], force=True))
    lab.ada.api.call(routes.release_job(job))
    assert f"secret {hers['id']} does not exist" in lab.ada.job(job).wait(120)["reason"]


def imported(user, name, content):
    """Return the id of a new image of one file, and the warnings."""
    (user.directory / "file").write_text(content)
    for path in (user.directory / "file", user.directory):
        os.utime(path, (0, 0))  # Times are a part of an image.
    done = user.run("image", "import", ".", "--name", name)
    return done.stdout.split()[0], done.stderr


def image_of(user, ref):
    return user.api.call(routes.show_image(ref))


def test_a_name_means_my_image_and_then_a_shared_one(lab):
    hers, _ = imported(lab.ada, "tools", "hers")
    with pytest.raises(NotFoundError, match="belongs to ada"):
        image_of(lab.olga, "tools")
    lab.ada.run("image", "share", "tools")
    assert "belongs to ada" in at_terminal(lab.olga, "n", "image", "delete", "tools").stderr
    assert image_of(lab.bob, "tools")["id"] == hers
    his, warnings = imported(lab.bob, "tools", "his")
    assert f"for others it still means {hers}" in warnings
    assert [image_of(e, "tools")["id"] for e in (lab.ada, lab.bob, lab.olga)] == [hers, his, hers]
    assert image_of(lab.bob, "ada/tools")["names"] == ["ada/tools"]
    lab.ada.run("image", "delete", his, status=PermissionDeniedError.exit_status)
    with_slash, _ = imported(lab.bob, "ada/tools", "of a registry")
    assert [image_of(e, "ada/tools")["id"] for e in (lab.bob, lab.olga)] == [with_slash, hers]


def test_an_image_that_two_have_named_stays_for_the_other(lab):
    image, _ = imported(lab.ada, "equal", "equal")
    lab.ada.run("image", "share", "equal")
    hostd.Image.from_id(image).publish("equal", client=lab.bob.client)
    lab.bob.api.call(routes.delete_image("equal"))
    assert image_of(lab.olga, "equal")["owners"] == ["ada"]


def test_two_people_who_make_the_same_image_own_it_together_and_nobody_else_does(lab):
    images = {imported(each, "twin", "the same")[0] for each in (lab.ada, lab.bob)}
    assert image_of(lab.bob, "twin")["owners"] == ["ada", "bob"]
    lab.ada.api.call(routes.delete_image("twin"))
    for user in (lab.ada, lab.vera):
        with pytest.raises(PermissionDeniedError, match="belongs to bob"):
            image_of(user, *images)


def test_an_image_of_setup_is_listed_once_it_is_shared_and_stays_for_a_kept_job(lab):
    job = lab.ada.finish("--setup", "echo kept > /opt/package", "true").object_id
    image = shown(lab.ada, job)["image_id"]

    def is_listed(user):
        return image in [each["id"] for each in user.api.call(routes.list_images())["items"]]

    assert [is_listed(each) for each in (lab.ada, lab.bob, lab.olga)] == [True, False, True]
    lab.ada.run("image", "share", image)
    assert is_listed(lab.bob)
    assert output(submit(lab.bob, "cat /opt/package", image=image)) == ["kept"]
    assert image_of(lab.bob, image)["owners"] == ["ada"]
    assert image_of(lab.bob, image)["used_by"] == ["ada", "bob"]
    lab.ada.api.call(routes.keep_job(job, body={"is_kept": True}))
    with pytest.raises(ConflictError, match=job):
        lab.olga.api.call(routes.delete_image(image))
    lab.ada.api.call(routes.keep_job(job, body={"is_kept": False}))
    lab.olga.api.call(routes.delete_image(image))


def test_a_viewer_opens_only_a_run_that_is_shared_with_them_by_name(lab):
    output(submit(lab.ada, "echo 42 > result", name="shown"))
    content = "/api/v1/jobs/ada%2Fshown/files/content?path=result"
    lab.ada.run("job", "share", "shown")
    with pytest.raises(PermissionDeniedError):
        lab.vera.client.read(content)
    lab.ada.run("job", "share", "shown", "--with", "vera")
    assert lab.vera.client.read(content) == b"42\n"
    lab.vera.run("job", "get", "ada/shown")
    assert (lab.vera.directory / "result").read_text() == "42\n"
