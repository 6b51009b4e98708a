"""A new user gets nothing that a deleted user of the same name has left."""

import pytest

import hostd
from hostd.errors import ConflictError
from hostd.ids import new_id
from hostd.sdk.building import build_whole
from tests.daemon_process import free_port
from tests.unix_accounts import person

SETTINGS = {"api.listen": f"127.0.0.1:{free_port()}"}
APP = 'import hostd\napp = hostd.App("left")\n@app.function()\ndef f(): pass\n'


@pytest.fixture
def admin(daemon):
    return lambda method, path, body=None: daemon.client().request(method, f"/api/v1{path}", body)


@pytest.fixture
def name():
    return new_id("alex")


def leave_behind(who, kind, name, app):
    if kind == "sandbox":
        image = build_whole(who.client, hostd.Image.debian_slim(), verbose=False)
        made = who.ask("POST", "/sandboxes", {"image_id": image})
        who.ask("POST", f"/sandboxes/{made['id']}/terminate")
        return
    for line in {
        "volume": [f"volume create {name} --private"],
        "deleted volume": [f"volume create {name} --private", f"-y volume delete {name}"],
        "secret": [f"secret create {name} KEY=hers"],
        "job": ["submit --no-files --wait true"],
        "app": [f"deploy {app}"],
    }[kind]:
        who.run(*line.split()).check_returncode()


@pytest.mark.parametrize("kind", ["volume", "deleted volume", "secret", "job", "app", "sandbox"])
def test_a_name_that_owns_something_is_refused(daemon, admin, name, program, kind):
    with person(daemon, name) as leaver:
        leave_behind(leaver, kind, name, program(APP))
    admin("DELETE", f"/users/{name}")
    with pytest.raises(ConflictError, match=f"{kind}: 1"):
        admin("POST", "/users", {"name": name})
    with pytest.raises(ConflictError, match=f"{kind}: 1"):
        admin("POST", "/invitations", {"people": [{"name": "zoe"}, {"name": name}]})
    assert {name, "zoe"}.isdisjoint(each["name"] for each in admin("GET", "/users")["items"])


def test_an_admin_can_give_a_returning_person_their_things(daemon, admin, name):
    with person(daemon, name) as leaver:
        leave_behind(leaver, "volume", name, None)
    admin("DELETE", f"/users/{name}")
    daemon.hostctl("user", "add", name, "--inherit").check_returncode()
    env = leaver.env | {"HOSTD_TOKEN": admin("POST", "/tokens", {"user": name})["token"]}
    assert daemon.hostctl("volume", "ls", name, env=env).returncode == 0


def test_a_free_name_comes_without_compiled_kernels_and_unix_account(daemon, admin, name, program):
    script = program("""
import hostd, os
app = hostd.App("kernels")
@app.function()
def f():
    print("cached" if os.path.exists("/run/hostd/compiled/mine") else "cold")
    open("/run/hostd/compiled/mine", "w").close()
""")
    with person(daemon, name) as leaver:
        leaver.run("run", script).check_returncode()
        assert "cached" in leaver.run("run", script).stdout
        call = leaver.ask("GET", "/calls")["items"][0]["id"]
    admin("DELETE", f"/users/{name}")
    with person(daemon, name) as namesake:
        assert "cold" in namesake.run("run", script).stdout
        with pytest.raises(hostd.exception.PermissionDeniedError, match="an earlier user"):
            namesake.ask("GET", f"/calls/{call}/artifacts/file?path=x")
    assert {e["name"]: e["unix"] for e in admin("GET", "/users")["items"]}[name] == ""
