"""Sandboxes wait for their turn, show in their owner's share, and end with a stopped maker."""

import asyncio
import os
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

import hostd
from hostd.errors import CancelledError, InvalidError, NotFoundError
from hostd.sdk.asking import repeat
from hostd.sdk.building import build_whole
from tests.cluster.lab import wait_for
from tests.daemon_process import free_port
from tests.support.job_users import User

PLACES = 5
SETTINGS = {"api.listen": f"127.0.0.1:{free_port()}", "limits.sandboxes_max": PLACES}
CORES = os.cpu_count()
SANDBOXES = "/api/v1/sandboxes"


@pytest.fixture
def lab(daemon, tmp_path):
    admin, users = daemon.client(), {}
    admin.request("PATCH", "/api/v1/cluster/policy", {"ownership": True})
    for key in ("ada", "bo"):
        name = f"{key}-{uuid.uuid4().hex[:6]}"
        admin.request("POST", "/api/v1/users", {"name": name, "role": "user"})
        users[key] = User(daemon, name, tmp_path / key)
        users[key].name = name
    with ThreadPoolExecutor(PLACES) as pool:
        yield SimpleNamespace(daemon=daemon, pool=pool, **users)
        for each in waiting(daemon):
            admin.request("POST", f"/api/v1/work/{each['id']}/stop", {})
    for each in running(daemon):
        admin.request("POST", f"{SANDBOXES}/{each}/terminate")
    for each in users.values():
        each.client.close()


def waiting(daemon):
    return daemon.client().request("GET", "/api/v1/waiting")["items"]


def running(daemon, query=""):
    return {each["id"] for each in daemon.client().request("GET", f"{SANDBOXES}?{query}")["items"]}


def create(user, *words, **options):
    return hostd.Sandbox.create(*words, isolation="runc", client=user.client, **options)


@pytest.mark.parametrize("is_async", [False, True])
def test_a_sandbox_says_why_it_waits_and_its_time_counts_from_its_start(lab, capsys, is_async):
    first, said = create(lab.bo, cpu=CORES), []
    options = {"cpu": 1, "timeout": 1, "isolation": "runc", "client": lab.ada.client}
    if is_async:
        second = lab.pool.submit(lambda: asyncio.run(hostd.Sandbox.create.aio(**options)))
    else:
        second = lab.pool.submit(hostd.Sandbox.create, **options)
    wait_for("it says why", lambda: said.append(capsys.readouterr().err) or "core" in "".join(said))
    [entry] = waiting(lab.daemon)
    assert f"sandbox {entry['id']} waits at place 1 of the queue: it needs 1 core" in "".join(said)

    freed_us = time.time_ns() // 1_000
    first.terminate()
    assert second.result().wait(raise_on_termination=False) == 124
    ended_us = lab.ada.client.request("GET", f"{SANDBOXES}/{entry['id']}")["ended_at_us"]
    assert ended_us - freed_us >= 1_000_000


def test_stopping_ones_sandboxes_names_those_that_still_wait(lab):
    create(lab.bo, cpu=CORES)
    lab.pool.submit(create, lab.ada, cpu=1)
    [entry] = wait_for("it waits", lambda: waiting(lab.daemon))
    assert f"hostctl stop {entry['id']}" in lab.ada.run("sandbox", "stop", "--mine").stderr
    lab.ada.run("stop", entry["id"])
    assert waiting(lab.daemon) == []


def test_a_wait_goes_on_through_two_crashes_of_the_daemon_and_makes_one_sandbox(lab):
    first = create(lab.bo, cpu=CORES)
    second = lab.pool.submit(create, lab.ada, cpu=1)
    for _ in range(2):
        wait_for("it waits", lambda: waiting(lab.daemon))
        lab.daemon.kill9()
        lab.daemon.start()
    wait_for("it waits", lambda: waiting(lab.daemon))
    first.terminate()
    made = second.result(timeout=60).object_id
    assert running(lab.daemon) == {made}


def test_a_repeated_request_gets_its_sandbox_again_and_no_command_runs_twice(lab):
    image = build_whole(lab.ada.client, hostd.Image.debian_slim(), verbose=False)

    def request(user, key, *args):
        body = {"image_id": image, "isolation": "runc", "args": args, "name": key}
        return repeat(user.client, lambda: user.client.request("POST", SANDBOXES, body, key=key))

    at_once = [lab.pool.submit(request, lab.ada, "one") for _ in range(3)]
    [made] = {each.result()["id"] for each in at_once}
    assert running(lab.daemon) == {made}
    lab.daemon.kill9()
    lab.daemon.start()
    assert request(lab.ada, "one")["id"] == made

    short = request(lab.ada, "two", "sh", "-c", "exit 3")["id"]
    hostd.Sandbox.from_id(short, lab.ada.client).wait()
    again = request(lab.ada, "two", "sh", "-c", "exit 3")
    assert (again["id"], again["returncode"]) == (short, 3)
    assert request(lab.bo, "two", "sh", "-c", "exit 3")["id"] != short


def test_only_its_sender_can_ask_about_a_request_and_bad_headers_are_refused(lab):
    create(lab.bo, cpu=CORES)
    image = build_whole(lab.ada.client, hostd.Image.debian_slim(), verbose=False)
    body = {"image_id": image, "cpu_limit": 1}
    lab.pool.submit(lab.ada.client.request, "POST", SANDBOXES, body, key="hers")
    path = "/api/v1/sandbox-requests/hers"
    assert wait_for("it waits", lambda: lab.ada.client.request("GET", path))["place"] == 1
    with pytest.raises(NotFoundError):
        lab.bo.client.request("GET", path)
    with pytest.raises(InvalidError, match="whole id of an app"):
        lab.ada.client.request("POST", f"{SANDBOXES}?app_id=ap-1", body)
    steps = lab.ada.client.request_steps("POST", SANDBOXES, body, headers={"Hostd-Waited": "-1"})
    with pytest.raises(InvalidError, match="Hostd-Waited"):
        list(steps)


def test_a_colleague_finds_a_place_and_sees_who_has_the_others(lab):
    for _ in range(PLACES - 1):
        create(lab.ada)
    last = lab.pool.submit(create, lab.ada)
    [entry] = wait_for("it waits", lambda: waiting(lab.daemon))
    assert "whose last places are kept for other people" in entry["reason"]

    assert create(lab.bo).exec("true").wait() == 0
    assert not last.done()
    shares = {each["name"]: each for each in lab.bo.json("share", "list")["items"]}
    assert (shares[lab.ada.name]["sandboxes"], shares[lab.bo.name]["sandboxes"]) == (4, 1)
    [row] = [e for e in lab.bo.run("share", "list").stdout.splitlines() if lab.ada.name in e]
    assert "4/4" in row.split()


def test_stop_takes_the_filters_of_the_list_and_spares_colleagues(lab):
    tagged = create(lab.ada, app="trials", tags={"run": "a&b=1"}).object_id
    plain, other = create(lab.ada, app="trials").object_id, create(lab.ada).object_id
    his = create(lab.bo, app="trials").object_id

    def listed(*words):
        return set(lab.ada.run("sandbox", "list", "-o", "id", *words).stdout.split())

    assert listed("--app", "trials") == {tagged, plain}
    lab.bo.run("sandbox", "share", his, "--with", lab.ada.name)
    assert listed("--app", "trials") == {tagged, plain, his}
    assert listed("--app", "trials", "--mine") == {tagged, plain}
    assert listed("--user", lab.bo.name) == {his}
    for words in ([], [other, "--mine"], ["--mine", "--user", "x"], ["--mine", "--app", ""]):
        lab.ada.run("sandbox", "stop", *words, status=2)
    assert lab.ada.json("sandbox", "stop", "--tag", "run=a&b=1")["id"] == tagged
    assert lab.bo.name in lab.ada.run("sandbox", "stop", "--app", "trials").stderr
    assert running(lab.daemon) == {other, his}
    refused = lab.daemon.hostctl("sandbox", "stop", "--user", lab.bo.name, env=lab.ada.env)
    assert f"belongs to {lab.bo.name}" in refused.stderr
    assert lab.daemon.hostctl("sandbox", "stop", "--user", lab.bo.name).returncode == 0
    assert running(lab.daemon) == {other}


DRIVER = """
import os, sys, time, hostd
hostd.Sandbox.create(isolation="runc").set_tags({"task": os.environ.get("HOSTD_ARRAY_INDEX", "0")})
time.sleep(int(sys.argv[1]))
"""


def submit_driver(user, seconds, *options):
    (user.directory / "driver.py").write_text(DRIVER)
    words = ("-q", "submit", "--cpu", "0.1", *options, "driver.py", str(seconds))
    return user.run(*words).stdout.strip()


def test_cancel_ends_the_sandboxes_of_a_task_and_of_its_job_also_after_a_restart(lab):
    bystander = create(lab.ada).object_id
    job = submit_driver(lab.ada, 600, "--array", "0-1")
    wait_for("one task has its sandbox", lambda: running(lab.daemon, "tag=task=0"))
    second = wait_for("the other has its own", lambda: running(lab.daemon, "tag=task=1"))
    lab.daemon.kill9()
    lab.daemon.start()

    lab.ada.run("job", "cancel", f"{job}_0")
    assert running(lab.daemon) == {bystander, *second}
    lab.ada.run("job", "cancel", "--mine")
    assert running(lab.daemon) == {bystander}
    reason = lab.ada.json("sandbox", "show", *second)["reason"]
    assert reason == f"its job was cancelled by {lab.ada.name}"


def test_a_sandbox_outlives_its_job_until_somebody_cancels_that(lab):
    job = submit_driver(lab.ada, 0)
    assert lab.ada.job(job).wait(120)["state"] == "succeeded"
    [left] = running(lab.daemon)
    assert hostd.Sandbox.from_id(left, lab.ada.client).exec("true").wait() == 0
    lab.ada.run("job", "cancel", job)
    assert running(lab.daemon) == set()


@pytest.mark.parametrize("command", [("app", "stop"), ("stop",)])
def test_stopping_an_app_ends_its_running_and_waiting_sandboxes_but_not_a_colleagues(lab, command):
    name = lab.ada.name
    app = hostd.App.lookup(name, client=lab.ada.client, create_if_missing=True)
    create(lab.ada, app=app, cpu=CORES)
    spared = {create(lab.ada).object_id, create(lab.bo, app=app).object_id}
    queued = lab.pool.submit(create, lab.ada, app=name, cpu=1)
    wait_for("it waits", lambda: waiting(lab.daemon))

    said = lab.ada.run(*command, name).stderr
    assert running(lab.daemon) == spared
    with pytest.raises(CancelledError, match=f"its app was stopped by {name}"):
        queued.result()
    assert command == ("stop",) or "other people's sandboxes" in said


def test_the_sandboxes_of_a_run_outlive_it_unless_somebody_stops_its_app(lab):
    def make():
        return hostd.Sandbox.create(isolation="runc").object_id

    def run(then):
        app = hostd.App("same-name")
        function = app.function(name="make", serialized=True, cpu=0.1)(make)
        with app.run(client=lab.ada.client):
            made = {function.remote(), create(lab.ada, app=app).object_id}
            then(app)
        return made

    outliving = run(lambda app: None)
    run(lambda app: lab.ada.run("app", "stop", app.app_id))
    assert running(lab.daemon) == outliving
