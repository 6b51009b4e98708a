"""Whose work is whose, on a real daemon; and deployments whose answers are lost."""

import json
import os
import pwd
import signal
import subprocess
import sys
import urllib.request
from contextlib import closing

import pytest

import hostd
from hostd.ids import new_id
from hostd.sdk.asking import ask
from hostd.sdk.client import Client
from tests.cluster.lab import wait_for
from tests.daemon_process import free_port
from tests.lossy import lossy_proxy

pytestmark = pytest.mark.takes_turns

SETTINGS = {"api.listen": f"127.0.0.1:{free_port()}", "web.listen": f"127.0.0.1:{free_port()}"}
PROGRAM = """
import hostd
app = hostd.App("{name}")

@app.function()
def leaf():
    return {version}

@app.function()
def root():
    leaf.remote()
    spawned = leaf.spawn()
    spawned.get()
    sandbox = hostd.Sandbox.create("true", app=app)
    return {{"spawned": spawned.object_id, "sandbox": sandbox.object_id}}

@app.function(schedule=hostd.Cron("0 0 1 1 *"))
def yearly(): ...

@app.function()
@hostd.web_server(8000, requires_proxy_auth=False)
def site():
    import subprocess
    subprocess.Popen(["python", "-m", "http.server", "8000"])
"""
ASK_AS = """
import json, os, socket, sys
os.setegid(os.stat(sys.argv[1]).st_gid), os.seteuid(int(sys.argv[2]))
with socket.socket(socket.AF_UNIX) as host:
    host.connect(sys.argv[1])
    claim = json.dumps({"name": "ada", "role": "admin", "via": "token"})
    host.sendall(f"GET /api/v1/session HTTP/1.0\\r\\nHostd-Identity: {claim}\\r\\n\\r\\n".encode())
    print(json.loads(host.makefile().read().partition("\\n\\n")[2])["name"])
"""


@pytest.fixture(scope="module")
def people(daemon):
    """Two users' environments for hostctl, by name."""
    client, found = daemon.client(), {}
    for name in (new_id("us"), new_id("us")):
        client.request("POST", "/api/v1/users", {"name": name, "role": "user"})
        token = client.request("POST", "/api/v1/tokens", {"user": name})["token"]
        found[name] = {"HOSTD_URL": f"http://{SETTINGS['api.listen']}", "HOSTD_TOKEN": token}
    yield found
    for name in found:
        client.request("DELETE", f"/api/v1/users/{name}")


@pytest.fixture
def deploy(daemon, program):
    """Deploys a version of an app of this test, which is stopped afterwards."""
    name, apps = new_id("ap")[-8:], set()

    def run(version=1, env=None):
        path = program(PROGRAM.format(name=name, version=version), f"v{version}.py")
        done = daemon.hostctl("deploy", str(path), "--json", env=env or {})
        assert done.returncode == 0, done.stderr
        deployment = json.loads(done.stdout)
        apps.add(deployment["app"]["id"])
        return deployment

    yield run
    for app_id in apps:
        daemon.client().request("POST", f"/api/v1/apps/{app_id}/stop")


def test_work_is_its_roots_and_stays_so_after_a_restart(daemon, people, deploy):
    def get(path):
        return daemon.client().request("GET", f"/api/v1/{path}")

    def owners(function):
        calls = get(f"calls?function={function}")["items"]
        return [each["owner"] for each in calls if each["app_id"] == app["id"]]

    deployer, caller = people
    app = deploy(env=people[deployer])["app"]
    assert app["owner"] == deployer
    daemon.hostctl("app", "share", app["id"], env=people[deployer]).check_returncode()

    done = daemon.hostctl("call", f"{app['name']}.root", env=people[caller])
    assert done.returncode == 0, done.stderr
    made = json.loads(done.stdout)
    assert owners("root") + owners("leaf") == [caller] * 3
    hostd.Function.from_name(app["name"], "leaf").remote()
    assert owners("leaf")[0] == pwd.getpwuid(os.getuid()).pw_name

    done = daemon.hostctl("schedule", "run", f"{app['name']}.yearly")
    assert done.returncode == 0, done.stderr
    [url] = [each["url"] for each in get("endpoints")["items"] if each["app_id"] == app["id"]]
    urllib.request.urlopen(url, timeout=120).close()
    assert owners("yearly") + owners("site") == [deployer] * 2

    job = daemon.hostctl("submit", "-o", "id", "--no-files", "sleep", "600", env=people[caller])
    assert job.returncode == 0, job.stderr
    job_id = job.stdout.strip()
    started_at_us = get("status")["started_at_us"]
    daemon.process.send_signal(signal.SIGHUP)
    try:
        wait_for("the next daemon", lambda: get("status")["started_at_us"] != started_at_us)
        wait_for("the job runs", lambda: get(f"jobs/{job_id}")["state"] == "running")
        for *command, owner in (
            ("app", app["id"], deployer),
            ("job", job_id, caller),
            ("calls", made["spawned"], caller),
            ("sandbox", made["sandbox"], caller),
        ):
            assert owner in daemon.hostctl(command[0], "show", command[1]).stdout, command
        assert caller in daemon.hostctl("ps").stdout
    finally:
        daemon.client().request("POST", f"/api/v1/jobs/{job_id}/cancel")

    assert deploy(2)["app"]["owner"] == deployer  # An admin does not take it away.


@pytest.mark.parametrize("user", ["root", "nobody"])
def test_on_the_socket_the_unix_user_counts_and_no_header(daemon, user):
    before = daemon.socket.stat().st_mode, daemon.run_dir.stat().st_mode
    daemon.socket.chmod(0o660)
    daemon.run_dir.chmod(0o755)
    try:
        command = [sys.executable, "-c", ASK_AS, daemon.socket, str(pwd.getpwnam(user).pw_uid)]
        assert subprocess.check_output(command, text=True, timeout=60).strip() == user
    finally:
        daemon.socket.chmod(before[0])
        daemon.run_dir.chmod(before[1])


def test_deployment_rollback_and_run_take_effect_once_when_answers_are_lost(daemon, deploy):
    with (
        lossy_proxy(daemon.socket) as proxy,
        closing(Client(socket_path=str(proxy.path))) as client,
    ):
        app = deploy()["app"]
        with proxy.lose("POST /api/v1/deployments"):
            second = deploy(2, env={"HOSTD_SOCKET": str(proxy.path)})
        assert (second["version"], second["is_changed"]) == (2, True)
        with proxy.lose("/rollback"):
            assert ask(client, "POST", f"/api/v1/apps/{app['id']}/rollback", {})["version"] == 3
        assert hostd.Function.from_name(app["name"], "leaf").remote() == 1

        [yearly] = [each["id"] for each in app["functions"] if each["name"] == "yearly"]
        with proxy.lose("/run"):
            call = ask(client, "POST", f"/api/v1/schedules/{yearly}/run")
        fires = client.request("GET", f"/api/v1/schedules/{yearly}/runs")["items"]
        assert [each["id"] for each in fires] == [call["id"]]
