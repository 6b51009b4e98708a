"""Two members and an operator use the same names on a real daemon."""

import os
from types import SimpleNamespace

import pytest

import hostd
from hostd.errors import ConflictError, NotFoundError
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


@pytest.mark.parametrize("command", ["job cancel", "job cancel --name", "stop", "schedule pause"])
def test_a_terminal_asks_before_a_bare_name_changes_a_colleagues_job(lab, command):
    submit(lab.bob, name="asked", schedule=RARELY)
    assert "belongs to bob. Go on" in at_terminal(lab.olga, "n", *command.split(), "asked").stderr
    (schedule,) = lab.bob.api.call(routes.list_schedules())["items"]
    assert not schedule["is_paused"]
    assert at_terminal(lab.olga, "n", *command.split(), "bob/asked").returncode == 0
