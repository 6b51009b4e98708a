"""Owners' rules for secrets, volumes and host directories; the policy; every route has a rule."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import nullcontext

import pytest

from hostd.api.route import V1
from hostd.api.server import ROUTES
from hostd.cli.group import run_command_line
from hostd.control.hosts.policy import begin_policy, findings
from hostd.errors import AlreadyExistsError, Error, InvalidError, PermissionDeniedError
from hostd.ids import new_id
from hostd.model import HostMount
from hostd.model.policy import Policy
from hostd.model.users import Mounter
from hostd.runtime.volumes.host_directories import allowed_directories, entry_for
from hostd.sdk.client import Client
from hostd.store.access.policy import SetPolicy
from hostd.store.artifacts import AddArtifacts, record_owners
from tests.state_host import TOKEN, StateHost

ROLES = {"ada": "user", "bob": "user", "olga": "operator"}


@pytest.fixture(scope="module")
def host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StateHost]:
    with StateHost(tmp_path_factory.mktemp("h")) as running:
        running.do(begin_policy(running.parts.store, running.clock))
        assert running.parts.store.policy == Policy(
            ownership=True, preemption=True, function_preemption=True
        )
        yield running


@pytest.fixture(scope="module")
def tokens(host: StateHost) -> dict[str, str]:
    root, found = Client(url=host.url, token=TOKEN), {"api-token": TOKEN}
    for name, role in ROLES.items():
        root.request("POST", V1 + "/users", {"name": name, "role": role})
        found[name] = root.request("POST", V1 + "/tokens", {"user": name})["token"]
    root.close()
    return found


@pytest.fixture
def ask(host, tokens):
    clients = {name: Client(url=host.url, token=token) for name, token in tokens.items()}
    yield lambda who, method, path, body=None: clients[who].request(method, V1 + path, body)
    host.do(host.parts.store.propose(SetPolicy(at_us=1, ownership=True, preemption=True)))
    for client in clients.values():
        client.close()


@pytest.fixture
def hostctl(host, tokens, capsys, monkeypatch):
    def run(who: str, *arguments: str, status: int = 0) -> str:
        monkeypatch.delenv("HOSTD_SOCKET", raising=False)
        monkeypatch.setenv("HOSTD_ENVIRONMENT", "main")
        monkeypatch.setenv("HOSTD_URL", host.url)
        monkeypatch.setenv("HOSTD_TOKEN", tokens[who])
        assert run_command_line([*arguments, "--yes"]) == status
        return "".join(capsys.readouterr())

    return run


def made(ask, kind: str, *, is_private: bool):
    name = new_id("xx")
    if kind == "secret":
        wanted = {"name": name, "env": {"KEY": "1"}, "is_shared": not is_private}
        return ask("ada", "PUT", "/secrets", wanted)
    wanted = {"kind": kind, "name": name, "create": "new", "is_private": is_private}
    return ask("ada", "POST", "/objects", wanted)


def requests_for(kind: str, thing) -> tuple[list, list]:
    """Those that use it, and those that only its owner may make; the last one deletes it."""
    name, one, volume = thing["name"], f"/objects/{thing['id']}", f"/volumes/{thing['id']}"
    using = [("POST", "/objects", {"kind": kind, "name": name})]
    owning = [("PUT", one + "/sharing", {"is_private": thing["is_private"]})]
    if kind == "secret":
        using += [("GET", f"/secrets/{thing['id']}")]
        modes = ("replace", "update")
        hers = {"name": f"ada/{name}", "env": {"B": ""}}
        owning += [("PUT", "/secrets", {**hers, "mode": mode}) for mode in modes]
    else:
        using += [
            ("POST", "/objects", {"kind": kind, "name": name, "create": "if_missing"}),
            ("POST", volume + "/upload", {"files": [{"path": "/d", "kind": "dir", "mode": 0o755}]}),
            ("GET", volume + "/files"),
            ("GET", volume + "/content?path=/d"),
            ("GET", volume + "/versions"),
            ("POST", volume + "/copy", {"sources": ["/d"], "target": "/e", "recursive": True}),
            ("POST", volume + "/remove", {"path": "/e", "recursive": True}),
        ]
        owning += [("POST", volume + "/restore", {"version": 1}), ("POST", volume + "/prune")]
    return using, [*owning, ("POST", one + "/rename", {"name": name + "2"}), ("DELETE", one)]


@pytest.mark.parametrize("kind", ["secret", "volume"])
@pytest.mark.parametrize("is_private", [True, False])
@pytest.mark.parametrize(
    ("who", "ownership"), [("ada", True), ("bob", True), ("olga", True), ("bob", False)]
)
def test_who_may_use_and_change_an_object(ask, kind, is_private, who, ownership):
    ask("api-token", "PATCH", "/cluster/policy", {"ownership": ownership})
    thing = made(ask, kind, is_private=is_private)
    assert (thing["owner"], thing["is_private"]) == ("ada", is_private)
    using, owning = requests_for(kind, thing)
    refused, texts = [], []
    for request in (*using, *owning):
        try:
            ask(who, *request)
        except PermissionDeniedError as error:
            texts.append(error.text)
            refused.append(request)
        except InvalidError:  # From the handler: the rule has let it pass.
            pass
    assert all(f"{kind} {thing['name']}" in text and "belongs to ada" in text for text in texts)
    is_bound = who == "bob" and ownership
    assert refused == ([*(using if is_private else ()), *owning] if is_bound else [])
    left = [each["id"] for each in ask(who, "GET", f"/objects?kind={kind}")["items"]]
    assert (thing["id"] in left) == is_bound


def put_secret(ask, who, name, **more):
    return ask(who, "PUT", "/secrets", {"name": name, "env": {who.upper(): "1"}, **more})


def secret_meant(ask, who, name):
    return ask(who, "POST", "/objects", {"kind": "secret", "name": name})


@pytest.mark.parametrize("mode", ["new", "replace"])
def test_everybody_has_a_private_secret_of_one_name(ask, mode):
    name = new_id("xx")
    hers = put_secret(ask, "ada", name, mode=mode)
    his = put_secret(ask, "bob", name, mode=mode)
    assert (his["name"], his["owner"]) == (name, "bob")
    assert put_secret(ask, "bob", name, mode="update")["id"] == his["id"]
    assert ask("ada", "GET", f"/secrets/{hers['id']}")["keys"] == ["ADA"]
    assert secret_meant(ask, "olga", f"bob/{name}")["id"] == his["id"]
    ask("ada", "DELETE", f"/objects/{hers['id']}")
    with pytest.raises(PermissionDeniedError, match="belongs to bob"):
        secret_meant(ask, "ada", name)


def test_my_secret_comes_before_a_shared_one_and_that_before_a_colleagues(ask):
    name = new_id("xx")
    put_secret(ask, "ada", name)
    put_secret(ask, "bob", name, is_shared=True)
    assert [secret_meant(ask, who, name)["owner"] for who in ("ada", "olga")] == ["ada", "bob"]


def test_no_change_makes_two_secrets_that_cannot_be_told_apart(ask):
    name = new_id("xx")
    put_secret(ask, "ada", name, is_shared=True)
    first, second = (f"/objects/{put_secret(ask, 'bob', name + n)['id']}" for n in "12")
    assert ask("bob", "POST", f"{first}/rename", {"name": name})["name"] == name
    for request in (
        ("bob", "POST", f"{second}/rename", {"name": name}),
        ("bob", "PUT", f"{first}/sharing", {"is_private": False}),
        ("olga", "PUT", f"{first}/sharing", {"is_private": True, "owner": "ada"}),
        ("olga", "PUT", "/secrets", {"name": name, "env": {}, "is_shared": True}),
    ):
        with pytest.raises(AlreadyExistsError):
            ask(*request)


def test_commands_make_share_and_list_secrets_and_volumes(hostctl, ask):
    def row(who: str, kind: str, name: str) -> list[str]:
        lines = hostctl(who, kind, "list").splitlines()
        return next(line.split() for line in lines if line.startswith(f"{name} "))

    denied = PermissionDeniedError.exit_status
    hostctl("ada", "secret", "create", "wandb", "KEY=1")
    assert [row(who, "secret", "wandb")[1] for who in ROLES] == ["KEY", "-", "KEY"]
    assert row("bob", "secret", "wandb")[-2:] == ["ada", "private"]
    hostctl("bob", "secret", "share", "wandb", status=denied)
    hostctl("ada", "secret", "create", "wandb", "KEY=3", "--force", "--shared")
    hostctl("olga", "secret", "create", "wandb", "KEY=4", "--force")
    assert row("bob", "secret", "wandb")[-2:] == ["ada", "shared"]

    hostctl("ada", "volume", "create", "scans", "--private")
    assert "ada can share it" in hostctl("bob", "volume", "ls", "scans", status=denied)
    clash = hostctl("bob", "volume", "create", "scans", status=AlreadyExistsError.exit_status)
    assert "belongs to ada" in clash
    hostctl("ada", "volume", "share", "scans")
    hostctl("bob", "volume", "ls", "scans")
    hostctl("ada", "volume", "unshare", "scans", "--owner", "bob", status=denied)
    hostctl("olga", "volume", "unshare", "scans", "--owner", "bob")
    assert row("ada", "volume", "scans")[-2:] == ["bob", "private"]

    hostctl("olga", "cluster", "set", "ownership", "off", status=denied)
    shown = hostctl("api-token", "cluster", "set", "ownership", "off").split()
    assert shown[:6] == ["ownership", "off", "preemption", "on", "slurm", "off"]
    assert "all is shared" in hostctl("ada", "volume", "create", "open", "--private")


def test_dicts_are_everybodys(ask):
    thing = made(ask, "dict", is_private=False)
    with pytest.raises(InvalidError, match="cannot be private"):
        made(ask, "dict", is_private=True)
    with pytest.raises(InvalidError, match="is everybody's"):
        ask("ada", "PUT", f"/objects/{thing['id']}/sharing", {"is_private": True})
    assert ask("bob", "DELETE", f"/objects/{thing['id']}")["owner"] == ""


def test_policy_outlives_a_restart_and_doctor_names_what_is_off(tmp_path):
    with StateHost(tmp_path) as host:
        host.do(host.parts.store.propose(SetPolicy(at_us=1, preemption=True)))
        host.restart()
        shared, preemption = findings(host.parts.store.policy)
    assert (shared.status, shared.found, preemption.status) == ("warn", "all is shared", "warn")
    assert preemption.fix == "hostctl cluster set function_preemption on"
    assert shared.fix == "hostctl cluster set ownership on"
    assert findings(Policy())[1].fix == "hostctl cluster set preemption on"


@pytest.mark.parametrize(
    ("path", "owner", "is_allowed"),
    [
        ("/home/ada", "ada", True),
        ("/home/ada", "bob", False),
        ("/home/ada/notes", "bob", False),
        ("/home/bob/../ada", "bob", False),
        ("/home", "bob", False),
        ("/home/adam", "bob", True),
        ("/home/ada", "root", True),
        ("/home/ada", "", False),
        ("/numbered", "nobody", True),
        ("/numbered", "ada", False),
    ],
)
def test_a_directory_with_an_owner_is_theirs_alone(path, owner, is_allowed):
    allowed = allowed_directories("/home,/home/ada:owner=ada,/numbered:owner=65534")
    mounter = Mounter(name=owner, unix_name=owner, is_bound_by_owners=owner != "root")
    with nullcontext() if is_allowed else pytest.raises(Error, match="belongs to"):
        assert entry_for(HostMount(path="/m", host_path=path), allowed, mounter) in allowed


FREE = (
    *("/blobs", "/builds/{id}/agent", "/images", "/dicts/", "/queues/", "/environments"),
    *("/call/", "/results", "/objects/heartbeat", "/secrets/seal", "/web-relay", "/models/chat"),
)
"""About what has no owner, or what every user may do."""
CHECKED_BY_HANDLER = (
    *("/jobs", "/objects", "/stream", "/shell", "/proxy-tokens", "/tokens", "/notifications"),
    *("/artifacts", "/volumes/{id}/commit", "/volumes/{id}/reload", "/calls/{id}/result"),
    *("/slurm/jobs", "/workspaces", "/origins", "/tensorboard", "/cluster/disk", "/unused-uploads"),
    "/work/{id}/stop",
)


def test_every_route_with_which_a_user_changes_something_has_a_rule_or_needs_none():
    assert [
        f"{route.method} {route.path}"
        for route in ROUTES
        if route.needs == "user" and not route.without_token and route.rule is None
        if not route.path.removeprefix(V1).startswith((*FREE, *CHECKED_BY_HANDLER))
    ] == []


OWNED = ("schedules", "containers", "sandboxes", "objects", "volumes", "deleted-volumes")


def test_every_route_below_an_owned_thing_has_a_rule():
    below = tuple(f"{V1}/{kind}/{{id}}/" for kind in OWNED)
    assert {
        f"{route.method} {route.path.removeprefix(V1)}"
        for route in ROUTES
        if route.path.startswith(below) and route.rule is None
    } == {
        "GET /schedules/{id}/fires",
        "GET /volumes/{id}/usage",
        # These two are about a volume that the asking container has mounted.
        "POST /volumes/{id}/commit",
        "POST /volumes/{id}/reload",
    }


@pytest.mark.parametrize(("owners", "readers"), [(["ada"], {"ada", "olga"}), ([], {"olga"})])
def test_the_files_of_a_call_without_history_stay_its_owners(host, ask, owners, readers):
    call, now_us = new_id("fc"), host.clock.wall_us()
    files = AddArtifacts(at_us=now_us, call_id=call, files=(("f", "blake3:" + "0" * 64, 1),))
    for command in (files, record_owners(call, owners, now_us)):
        host.do(host.parts.store.propose(command))
    route = f"/calls/{call}/artifacts"
    for who in readers:
        assert [each["path"] for each in ask(who, "GET", route)["items"]] == ["f"]
    for who in ROLES.keys() - readers:
        for request in [
            ("GET", route),
            ("GET", f"{route}/file?path=f"),
            ("POST", f"{route}/links", {"path": "f"}),
        ]:
            with pytest.raises(PermissionDeniedError):
                ask(who, *request)


def test_an_operators_script_replaces_a_private_secret_only_by_its_owners_name(hostctl):
    def variables() -> dict[str, str]:
        rows = (line.split() for line in hostctl("olga", "secret", "list").splitlines())
        return {row[-2]: row[1] for row in rows if row[0] == "comet"}

    hostctl("ada", "secret", "create", "comet", "HERS=1")
    update = "secret", "create", "comet", "LABS=1", "--update"
    assert "write ada/comet" in hostctl("olga", *update, status=InvalidError.exit_status)
    hostctl("olga", "secret", "create", "ada/comet", "HERS=2", "--update")
    hostctl("olga", "secret", "create", "comet", "LABS=1", "--force")
    assert variables() == {"ada": "HERS", "olga": "LABS"}
    hostctl("olga", "secret", "create", "ada/comet", "NEW=1", "--force")
    assert variables() == {"ada": "NEW", "olga": "LABS"}
