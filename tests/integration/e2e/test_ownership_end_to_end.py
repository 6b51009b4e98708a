"""What one user may do to another's jobs, apps and sandboxes, on a real daemon; notifications."""

import base64
import io
import json
import re
import struct
import threading
from contextlib import ExitStack, closing
from http.server import ThreadingHTTPServer
from types import SimpleNamespace

import pytest

import hostd
from hostd.api.server import ROUTES
from hostd.errors import AlreadyExistsError, PermissionDeniedError
from hostd.ids import new_id
from hostd.sdk.client import Client
from hostd.sdk.websocket import TEXT
from tests.cluster.lab import wait_for
from tests.daemon_process import free_port
from tests.unit.state.test_notifications import Receiver

API, OWNED = f"127.0.0.1:{free_port()}", "/usr/share/doc"
SETTINGS = {
    "api.listen": API,
    "web.listen": f"127.0.0.1:{free_port()}",
    "api.callback_networks": "127.0.0.1",
    "runtime.host_directories": f"{OWNED}:ro:owner=nobody",
}
PROGRAM = """
import os, time
import hostd
app = hostd.App("{name}")
secret, volume = hostd.Secret.from_name("{secret}"), hostd.Volume.from_name("{volume}")

@app.function(secrets=[secret], volumes={{"/v": volume}})
def work(seconds=0):
    time.sleep(seconds)
    return [os.environ["KEY"], volume.listdir("/")]

@app.function()
def touch(sandbox_id):
    hostd.Sandbox.from_id(sandbox_id).set_tags({{"by": "code"}})

@app.function(schedule=hostd.Cron("0 0 1 1 *"))
def yearly(): ...

@app.function()
@hostd.web_server(8000, label="{label}")
def site(): ...
"""
DIRECTORY = f"""
import os
import hostd
app = hostd.App("directory")

@app.function(volumes={{"/d": hostd.HostDirectory("{OWNED}", read_only=True)}})
def look():
    return os.path.isdir("/d")
"""


@pytest.fixture(scope="module")
def people(daemon):
    root, found = daemon.client(), {}
    with ExitStack() as stack:
        for name, role in {
            "ada": "user",
            "bob": "user",
            "olga": "operator",
            "nobody": "user",
        }.items():
            root.request("POST", "/api/v1/users", {"name": name, "role": role})
            token = root.request("POST", "/api/v1/tokens", {"user": name})["token"]
            client = stack.enter_context(closing(Client(url=f"http://{API}", token=token)))
            env = {"HOSTD_URL": f"http://{API}", "HOSTD_TOKEN": token}
            found[name] = SimpleNamespace(
                client=client,
                ask=lambda method, path, body=None, c=client: c.request(
                    method, f"/api/v1{path}", body
                ),
                run=lambda *arguments, env=env: daemon.hostctl(*arguments, env=env),
            )
        yield SimpleNamespace(**found)


def send(socket, **header):
    text = json.dumps(header).encode()
    socket.send([struct.pack(">I", len(text)), text])


def answers(person, *headers):
    """What a new stream gets for these messages, up to the end of a call or of the stream."""
    socket = person.client.websocket("/api/v1/stream")
    try:
        for header in headers:
            send(socket, **header)
        while True:
            data = bytes(socket.receive()[1])
            answer = json.loads(data[4 : 4 + struct.unpack(">I", data[:4])[0]])
            if "problem" in answer or answer["t"] in ("done", "pong"):
                return (answer.get("problem") or {}).get("detail", "")
    finally:
        socket.abort()


@pytest.fixture(scope="module")
def hers(daemon, people, tmp_path_factory):
    """Of ada: a secret, a volume, an app that the lab may read with a running call, a sandbox and a job."""
    ada, path = people.ada, tmp_path_factory.mktemp("app") / "program.py"
    secret = ada.ask("PUT", "/secrets", {"name": "hers", "env": {"KEY": "of ada"}})["id"]
    wanted = {"kind": "volume", "name": "hers", "create": "new", "is_private": True}
    volume = ada.ask("POST", "/objects", wanted)["id"]
    path.write_text(PROGRAM.format(name="hers", secret="hers", volume="hers", label="hers"))
    done = ada.run("deploy", str(path), "--json", "--wait", "0")
    assert done.returncode == 0, done.stderr
    app = json.loads(done.stdout)["app"]
    functions = {each["name"]: each["id"] for each in app["functions"]}
    ada.ask("POST", f"/sharing/{app['id']}", {"access": "read"})
    assert people.bob.ask("POST", "/call/main/hers/work", {"wait_s": 55})["result"] == [
        "of ada",
        [],
    ]
    container = ada.ask("GET", "/containers")["items"][0]
    image = container["image_id"]
    call = ada.ask("POST", "/call/main/hers/work", {"args": [600], "wait_s": 0})["id"]
    sandbox = ada.ask("POST", "/sandboxes", {"image_id": image, "app": "hers"})["id"]
    wanted = {"name": "hers", "image_id": image, "command": ["sleep", "600"], "cpu": 0.1}
    job = ada.ask("POST", "/jobs", wanted)["id"]
    wait_for("the job runs", lambda: ada.ask("GET", f"/jobs/{job}")["state"] == "running")
    yield SimpleNamespace(
        secret=secret, volume=volume, app=app["id"], functions=functions, image=image, call=call,
        container=container["id"], sandbox=sandbox, job=job,
    )  # fmt: skip
    for stop in (
        f"/jobs/{job}/cancel",
        f"/sandboxes/{sandbox}/terminate",
        f"/apps/{app['id']}/stop",
    ):
        people.olga.ask("POST", stop)


OPEN_TO_READERS = (
    *("/artifacts", "/graph", "/run", "/inputs", "/result", "/runs", "/days", "/stats"),
    *("/versions", "/artifacts/file"),
)


def test_every_route_that_changes_or_enters_her_work_refuses_another_user(people, hers):
    [attempt] = people.bob.ask("GET", f"/jobs/{hers.job}")["attempts"]
    ids = {
        "jobs": [hers.job, "hers"],
        "apps": [hers.app, hers.app[:-2]],
        "calls": [hers.call],
        "containers": [hers.container, hers.job, attempt["container_id"], hers.sandbox],
        "sandboxes": [hers.sandbox, hers.sandbox[:-2]],
        "functions": [hers.functions["work"]],
        "schedules": [hers.functions["yearly"]],
    }
    requests = [
        ("GET", f"/tunnels?container={hers.container}&port=80"),
        ("GET", f"/calls/{hers.job}/artifacts"),
        ("GET", f"/calls/{hers.job[:-2]}/artifacts/file?path=a"),
        ("POST", f"/calls/{hers.job}/artifacts/links", {"path": "a"}),
        ("POST", "/jobs/cancel", {"owner": "ada"}),
        ("POST", "/jobs/cancel", {"name": "hers"}),
    ]
    for route in ROUTES:
        found = re.fullmatch(r"/api/v1/(\w+)/\{id\}(.*)", route.path)
        for ref in ids.get(found[1], ()) if found else ():
            path = f"/{found[1]}/{ref}" + re.sub(r"\{\w+\}", "1", found[2])
            is_listing = found[2] in ("", *OPEN_TO_READERS)
            if route.method != "GET" or not is_listing:
                requests.append((route.method, path))
            elif not found[2] and not ref.startswith("sb-"):
                assert people.bob.ask("GET", path)
    assert len(requests) > 100
    for request in requests:
        with pytest.raises(PermissionDeniedError, match="belongs to ada"):
            people.bob.ask(*request)
    for path in (f"/jobs/{hers.job}", f"/calls/{hers.call}", f"/apps/{hers.app}"):
        assert people.bob.ask("GET", path)["state"] == "running"


def test_what_a_drain_or_a_removal_would_end_is_not_told_to_another_user(daemon, people, hers):
    [host] = people.bob.ask("GET", "/hosts")["items"]
    drain, removal = f"/hosts/{host['id']}/drain-effects", "/users/ada/removal-effects"
    for person, path in ((people.bob, drain), (people.bob, removal), (people.olga, removal)):
        with pytest.raises(PermissionDeniedError):
            person.ask("GET", path)
    assert people.olga.ask("GET", drain)
    assert daemon.client().request("GET", f"/api/v1{removal}")


def test_owner_and_operator_may_and_so_may_everybody_when_all_is_shared(daemon, people, hers):
    def change(person, priority):
        person.ask("PUT", f"/apps/{hers.app}/tags", {"tags": {}})
        person.ask("POST", f"/schedules/{hers.functions['yearly']}/pause")
        person.ask("PATCH", f"/functions/{hers.functions['work']}/autoscaler", {})
        person.ask("GET", f"/containers/{hers.container}/processes")
        wanted = {"args": ["true"], "secrets": [hers.secret]}
        person.ask("POST", f"/sandboxes/{hers.sandbox}/processes", wanted)
        person.ask("POST", f"/jobs/{hers.job}/priority", {"priority": priority})
        assert person.ask("GET", f"/jobs/{hers.job}")["priority"] == priority

    def policy(**wanted):
        daemon.client().request("PATCH", "/api/v1/cluster/policy", wanted)

    change(people.ada, 1)
    change(people.olga, 2)
    policy(ownership=False)
    try:
        change(people.bob, 3)
    finally:
        policy(ownership=True)


def test_her_secret_and_volume_are_refused_wherever_they_can_be_named(people, hers):
    bob, image = people.bob, {"image_id": hers.image}
    own = bob.ask("POST", "/sandboxes", {**image, "app": "his"})["id"]
    bucket = {"kind": "bucket", "path": "/b", "bucket": "b", "secret": hers.secret}
    for named in (
        {"secrets": [hers.secret]},
        {"mounts": [{"kind": "volume", "path": "/v", "volume_id": hers.volume}]},
        {"mounts": [{**bucket, "endpoint_url": "http://127.0.0.1:1"}]},
    ):
        spec = {"name": "f", "module": "m", "qualname": "f", **image, **named}
        steps = [{"op": "from", "image": hers.image}, {"op": "run", "command": "true", **named}]
        options = base64.urlsafe_b64encode(json.dumps({"options": named}).encode()).decode()
        variant = f"{hers.functions['touch']}+{options.rstrip('=')}"
        for request in (
            ("POST", "/jobs", {"name": "his", "command": ["true"], **image, **named}),
            ("POST", "/sandboxes", {"app": "his", **image, **named}),
            ("POST", "/apps", {"name": "his", "functions": [spec]}),
            ("POST", "/deployments", {"name": "his", "functions": [spec]}),
            ("POST", "/builds", {"recipe": {"steps": steps}}),
            ("GET", f"/functions/{variant}/stats"),
        ):
            with pytest.raises(PermissionDeniedError, match="hers belongs to ada and is private"):
                bob.ask(*request)
        call = {"call": new_id("fc"), "function": variant}
        assert "is private" in answers(bob, {"t": "call", "kind": "unary", **call})
        assert "is private" in answers(bob, {"t": "spawn", **call})
        with closing(bob.client.websocket("/api/v1/shell")) as shell:
            shell.send([json.dumps({**image, **named}).encode()], kind=TEXT)
            assert b"is private" in bytes(shell.receive()[1])
    with pytest.raises(PermissionDeniedError, match="is private"):
        bob.ask("POST", f"/sandboxes/{own}/processes", {"args": ["env"], "secrets": [hers.secret]})
    bob.ask("POST", f"/sandboxes/{own}/terminate")


def test_her_files_are_not_among_the_images(people, hers):
    before = people.bob.ask("GET", "/images")["items"]
    with hostd.Volume.from_name("hers", client=people.ada.client).batch_upload() as batch:
        batch.put_file(io.BytesIO(b"private"), "/file")
    people.ada.ask("POST", f"/volumes/{hers.volume}/remove", {"path": "/file"})
    assert [each["id"] for each in people.bob.ask("GET", "/images")["items"]] == [
        each["id"] for each in before
    ]


def test_the_stream_and_code_in_containers_are_no_way_round(people, hers, monkeypatch):
    bob, work = people.bob, hers.functions["work"]
    again = {"t": "call", "call": new_id("fc"), "function": work, "kind": "unary"}
    for header in (
        {"t": "cancel", "call": hers.call},
        {"t": "attach", "app": hers.app},
        {"t": "spawn_inputs", "call": hers.call, "first": 1, "sizes": []},
        {**again, "origin": hers.call},
    ):
        assert "belongs to ada" in answers(bob, header)
    spec = {"name": "f", "module": "m", "qualname": "f", "image_id": hers.image}
    trial = people.ada.ask("POST", "/apps", {"name": "trial", "functions": [spec]})
    people.ada.ask("POST", f"/sharing/{trial['id']}", {"access": "read"})
    assert "is not deployed" in answers(bob, {**again, "function": trial["functions"][0]["id"]})
    people.ada.ask("POST", f"/apps/{trial['id']}/stop")
    follow = {"t": "attach", "app": hers.app, "owns": False}
    assert answers(bob, follow, {"t": "ping", "value": 1}) == ""

    function = hostd.Function.from_name("hers", "work", client=bob.client)
    assert list(function.with_options(timeout=77).map([0, 0])) == [["of ada", []]] * 2
    with pytest.raises(PermissionDeniedError, match="is private"):
        function.with_options(env={"PYTHONPATH": "/v"}).remote()

    touch = hostd.Function.from_name("hers", "touch", client=bob.client)
    touch.remote(hers.sandbox)
    third = people.olga.ask("POST", "/sandboxes", {"image_id": hers.image, "app": "third"})["id"]
    with pytest.raises(PermissionDeniedError, match="belongs to olga"):
        touch.remote(third)
    people.olga.ask("POST", f"/sandboxes/{third}/terminate")


def test_her_apps_name_and_address_are_not_taken_over(people, hers):
    spec = {"name": "f", "module": "m", "qualname": "f", "image_id": hers.image}
    with pytest.raises(PermissionDeniedError, match=r"app hers \S+ belongs to ada"):
        people.bob.ask("POST", "/deployments", {"name": "hers", "functions": [spec]})
    site = {**spec, "web": {"kind": "server", "port": 80, "label": "hers"}}
    with pytest.raises(AlreadyExistsError, match="web endpoint hers belongs to ada"):
        people.bob.ask("POST", "/deployments", {"name": "his", "functions": [site]})


@pytest.mark.long
def test_a_host_directory_is_its_owners_alone(people, hers, program):
    mount = {"kind": "host", "path": "/d", "host_path": OWNED, "read_only": True}
    wanted = {"image_id": hers.image, "mounts": [mount]}
    job = {"name": "directory", "command": ["ls", "/d"], "cpu": 0.1, **wanted}
    path = str(program(DIRECTORY))
    for other in (people.bob, people.olga):
        for request in (("/jobs", job), ("/sandboxes", {"app": "his", **wanted})):
            with pytest.raises(PermissionDeniedError, match=f"{OWNED} belongs to nobody"):
                other.ask("POST", *request)
    assert f"{OWNED} belongs to nobody" in people.bob.run("run", f"{path}::look").stderr
    with pytest.raises(PermissionDeniedError, match="/etc may not be mounted"):
        people.nobody.ask("POST", "/jobs", {**job, "mounts": [{**mount, "host_path": "/etc"}]})

    job_id = people.nobody.ask("POST", "/jobs", job)["id"]
    assert people.nobody.ask("GET", f"/jobs/{job_id}?wait_s=55")["state"] == "succeeded"
    assert people.nobody.run("deploy", path).returncode == 0
    assert people.nobody.run("app", "share", "directory").returncode == 0
    assert people.bob.ask("POST", "/call/main/directory/look", {"wait_s": 55})["result"] is True
    assert people.nobody.run("app", "stop", "directory", "--yes").returncode == 0


@pytest.mark.long
def test_doctor_says_when_all_is_shared(daemon):
    assert daemon.hostctl("cluster", "set", "ownership", "off").returncode == 0
    try:
        told = daemon.hostctl("doctor").stdout
    finally:
        daemon.hostctl("cluster", "set", "ownership", "on")
    assert re.search(r"warn +ownership +all is shared\n.*\n.*cluster set ownership on", told)
    assert re.search(r"ok +preemption", told)


def test_the_end_of_a_job_reaches_its_owner_and_a_failure_to_do_so_is_shown(people, hers):
    with ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as server:
        server.got, server.refused = [], {"/k3f9"}
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            url = f"http://127.0.0.1:{server.server_port}"
            done = people.ada.run(
                "submit", "-o", "id", "--no-files", "--cpu", "0.1", "--name", "told",
                "--notify", f"failure={url}/a", "--notify", f"{url}/k3f9", "sh", "-c", "exit 3",
            )  # fmt: skip
            assert done.returncode == 0, done.stderr
            path = f"/jobs/{done.stdout.strip()}"
            wait_for("the failure", lambda: people.ada.ask("GET", path)["notes"])
            wait_for("the message", lambda: any(each[0] == "/a" for each in server.got))
        finally:
            server.shutdown()
    [told] = [body for where, body, _ in server.got if where == "/a"]
    assert (told["event"], told["name"], told["exit_status"]) == ("failed", "told", 3)
    assert "was not notified" in people.ada.run("job", "show", "told").stdout
    assert "k3f9" not in json.dumps(people.bob.ask("GET", path))
