"""The rule of access for objects, and host directories; the policy; every route has a rule."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import nullcontext
from itertools import chain

import pytest

from hostd.api.route import V1
from hostd.api.server import ROUTES
from hostd.cli.group import run_command_line
from hostd.control.hosts.policy import begin_policy, findings
from hostd.errors import (
    AlreadyExistsError,
    ConflictError,
    Error,
    NotFoundError,
    PermissionDeniedError,
)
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


def made(ask, kind: str, access: str = "none"):
    name = new_id("xx")
    if kind == "secret":
        thing = ask("ada", "PUT", "/secrets", {"name": name, "env": {"KEY": "1"}})
    else:
        thing = ask("ada", "POST", "/objects", {"kind": kind, "name": name, "create": "new"})
    assert (thing["owner"], thing["is_private"]) == ("ada", True)
    ask("ada", "POST", f"/sharing/{thing['id']}", {"grantees": ["bob"], "access": access})
    return thing


def requests_for(kind: str, thing) -> dict[str, list]:
    """The requests that each level of access adds. The last one deletes the thing."""
    name, one, own = thing["name"], f"/objects/{thing['id']}", f"/{kind}s/{thing['id']}"
    entry, item = {"key": "aw=="}, {"data": "aw=="}
    directory = {"path": "/d", "kind": "dir", "mode": 0o755}
    hers = {"name": f"ada/{name}", "env": {"B": ""}}

    def once(**body):
        return {**body, "request_id": new_id("rq")}

    reading, changing, owning = {
        "secret": (
            [("GET", own)],
            [("PUT", "/secrets", {**hers, "mode": mode}) for mode in ("replace", "update")],
            [],
        ),
        "volume": (
            [("GET", f"{own}/{each}") for each in ("files", "versions", "usage", "conflicts")],
            [
                ("POST", own + "/upload", {"files": [directory]}),
                ("POST", own + "/copy", {"sources": ["/d"], "target": "/e", "recursive": True}),
                ("POST", own + "/remove", {"path": "/e", "recursive": True}),
            ],
            [("POST", own + "/restore", {"version": 1}), ("POST", own + "/prune")],
        ),
        "dict": (
            [
                ("POST", own + "/get", entry),
                ("POST", own + "/entries", {}),
                ("GET", own + "/count"),
            ],
            [
                ("POST", own + "/put", once(entries=[{**entry, "value": item}])),
                ("POST", own + "/pop", once(**entry)),
                ("POST", own + "/clear"),
            ],
            [],
        ),
        "queue": (
            [("POST", own + "/items", {}), ("GET", own + "/count")],
            [
                ("POST", own + "/put", once(items=[item])),
                ("POST", own + "/take", once()),
                ("POST", own + "/clear", {}),
            ],
            [],
        ),
    }[kind]
    reading += [("GET", one), ("POST", "/objects", {"kind": kind, "name": f"ada/{name}"})]
    owning += [("POST", f"/sharing/{thing['id']}", {"grantees": ["olga"], "access": "read"})]
    owning += [("POST", one + "/rename", {"name": name + "2"}), ("DELETE", one)]
    return {"read": reading, "change": changing, "own": owning}


@pytest.mark.parametrize("kind", ["secret", "volume", "dict", "queue"])
@pytest.mark.parametrize(
    ("who", "access", "ownership", "refused_levels"),
    [
        ("bob", "none", True, ["read", "change", "own"]),
        ("bob", "read", True, ["change", "own"]),
        ("bob", "change", True, ["own"]),
        ("bob", "none", False, []),
        ("ada", "none", True, []),
        ("olga", "none", True, []),
    ],
)
def test_who_may_read_change_and_delete_an_object(
    ask, kind, who, access, ownership, refused_levels
):
    thing = made(ask, kind, access)
    ask("api-token", "PATCH", "/cluster/policy", {"ownership": ownership})
    requests, refused, texts = requests_for(kind, thing), [], []
    for request in chain(*requests.values()):
        try:
            ask(who, *request)
        except PermissionDeniedError as error:
            texts.append(error.text)
            refused.append(request)
    assert all(f"{kind} {thing['name']} belongs to ada" in text for text in texts)
    assert refused == [each for level in refused_levels for each in requests[level]]
    listed = [each["id"] for each in ask(who, "GET", f"/objects?kind={kind}")["items"]]
    assert (thing["id"] in listed) == (access != "none")


def meant(ask, who, name, kind="volume", create="never"):
    return ask(who, "POST", "/objects", {"kind": kind, "name": name, "create": create})


def share(ask, who, thing, *grantees, access="read"):
    return ask(who, "POST", f"/sharing/{thing['id']}", {"grantees": grantees, "access": access})


@pytest.mark.parametrize("kind", ["volume", "dict", "queue"])
def test_everybody_who_creates_a_missing_object_gets_their_own(ask, kind):
    name = new_id("xx")
    assert [meant(ask, who, name, kind, "if_missing")["owner"] for who in ROLES] == list(ROLES)


def test_a_name_that_two_colleagues_share_with_me_is_ambiguous(ask):
    name = new_id("xx")
    for who in ("ada", "olga"):
        share(ask, who, meant(ask, who, name, create="new"), "bob")
    with pytest.raises(ConflictError, match="2 volumes") as refusal:
        meant(ask, "bob", name, create="if_missing")
    assert f"ada/{name} or olga/{name}" in refusal.value.hint
    assert meant(ask, "bob", f"olga/{name}")["owner"] == "olga"


def test_nobody_gets_an_empty_namesake_of_a_volume_that_the_lab_writes(ask):
    name = new_id("xx")
    share(ask, "ada", meant(ask, "ada", name, create="new"), access="change")
    with pytest.raises(AlreadyExistsError, match="shared with the lab"):
        meant(ask, "bob", name, create="new")
    assert meant(ask, "bob", name, create="if_missing")["owner"] == "ada"


def test_what_is_shared_with_a_group_follows_its_members(ask):
    def set_group(group):
        ask("olga", "PATCH", "/shares/users/bob", {"group": group})

    thing, group = made(ask, "volume"), new_id("xx")
    ask("olga", "PATCH", f"/shares/groups/{group}", {})
    share(ask, "ada", thing, f"@{group}")
    accesses = []
    for change in (
        lambda: set_group(group),
        lambda: ask("olga", "DELETE", "/shares/users/bob"),
        lambda: set_group(group),
        lambda: ask("olga", "DELETE", f"/shares/groups/{group}"),
        lambda: (ask("olga", "PATCH", f"/shares/groups/{group}", {}), set_group(group)),
    ):
        change()
        accesses.append(ask("bob", "GET", f"/sharing/{thing['id']}")["access"])
    assert accesses == ["read", "none", "read", "none", "none"]


def test_a_new_user_gets_nothing_that_was_shared_with_an_earlier_namesake(ask):
    thing = made(ask, "volume")
    ask("api-token", "POST", "/users", {"name": "alex"})
    assert len(share(ask, "ada", thing, "alex")["shared_with"]) == 1
    ask("api-token", "DELETE", "/users/alex")
    ask("api-token", "POST", "/users", {"name": "alex"})
    assert ask("ada", "GET", f"/sharing/{thing['id']}")["shared_with"] == []


def test_a_deleted_volume_comes_back_with_its_sharing(ask):
    thing = made(ask, "volume", "read")
    ask("ada", "DELETE", f"/objects/{thing['id']}")
    ask("ada", "POST", f"/deleted-volumes/{thing['id']}/undelete", {})
    assert ask("bob", "GET", f"/sharing/{thing['id']}")["access"] == "read"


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
    with pytest.raises(NotFoundError, match="belongs to bob"):
        secret_meant(ask, "ada", name)


def test_my_secret_comes_before_a_shared_one(ask):
    name = new_id("xx")
    put_secret(ask, "ada", name)
    put_secret(ask, "bob", name, is_shared=True)
    assert [secret_meant(ask, who, name)["owner"] for who in ("ada", "olga")] == ["ada", "bob"]


def test_no_change_makes_two_secrets_that_cannot_be_told_apart(ask):
    name = new_id("xx")
    put_secret(ask, "ada", name, is_shared=True)
    first, second = (put_secret(ask, "bob", name + n)["id"] for n in "12")
    assert ask("bob", "POST", f"/objects/{first}/rename", {"name": name})["name"] == name
    for request in (
        ("bob", "POST", f"/objects/{second}/rename", {"name": name}),
        ("bob", "POST", f"/sharing/{first}", {"access": "read"}),
        ("olga", "POST", f"/sharing/{first}", {"access": "none", "owner": "ada"}),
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
    assert row("olga", "secret", "wandb")[-2:] == ["ada", "nobody"]
    assert "wandb" not in hostctl("bob", "secret", "list")
    hostctl("bob", "secret", "share", "ada/wandb", status=denied)
    hostctl("ada", "secret", "create", "wandb", "KEY=3", "--force", "--shared")
    hostctl("olga", "secret", "create", "wandb", "KEY=4", "--force")
    assert row("bob", "secret", "wandb")[-4:] == ["ada", "the", "lab", "(read)"]

    hostctl("ada", "volume", "create", "scans", "--private")
    refusal = hostctl("bob", "volume", "ls", "scans", status=NotFoundError.exit_status)
    assert "ada can share it: hostctl volume share scans --with bob" in refusal
    hostctl("ada", "volume", "share", "scans")
    hostctl("bob", "volume", "ls", "scans")
    hostctl("ada", "volume", "unshare", "scans", "--owner", "bob", status=denied)
    hostctl("olga", "volume", "unshare", "scans", "--owner", "bob")
    assert row("bob", "volume", "scans")[-2:] == ["bob", "nobody"]

    hostctl("olga", "cluster", "set", "ownership", "off", status=denied)
    shown = hostctl("api-token", "cluster", "set", "ownership", "off").split()
    assert shown[:6] == ["ownership", "off", "preemption", "on", "slurm", "off"]
    assert "all is shared" in hostctl("ada", "volume", "create", "open", "--private")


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
    *("/blobs", "/builds/{id}/agent", "/environments"),
    *("/objects/heartbeat", "/secrets/seal", "/web-relay", "/models/chat", "/parse/"),
)
"""About what has no owner, or what every user may do."""
CHECKED_BY_HANDLER = (
    *("/jobs", "/objects", "/stream", "/shell", "/proxy-tokens", "/tokens", "/notifications"),
    *("/artifacts", "/volumes/{id}/commit", "/volumes/{id}/reload", "/calls/{id}/result"),
    *("/volume-sync", "/purgeable-jobs", "/call-purges"),
    *("/slurm/jobs", "/workspaces", "/origins", "/tensorboard", "/cluster/disk", "/unused-uploads"),
    *("/work/{id}/stop", "/containers/{id}/stop", "/images", "/call/", "/results", "/sharing/"),
)


def test_every_route_with_which_a_user_changes_something_has_a_rule_or_needs_none():
    assert [
        f"{route.method} {route.path}"
        for route in ROUTES
        if route.needs == "user" and not route.without_token and route.rule is None
        if not route.path.removeprefix(V1).startswith((*FREE, *CHECKED_BY_HANDLER))
    ] == []


OWNED = ("schedules", "containers", "sandboxes", "objects", "volumes", "deleted-volumes")
OWNED += ("dicts", "queues", "apps", "functions")


def test_every_route_below_an_owned_thing_has_a_rule():
    below = tuple(f"{V1}/{kind}/{{id}}/" for kind in OWNED)
    assert {
        f"{route.method} {route.path.removeprefix(V1)}"
        for route in ROUTES
        if route.path.startswith(below) and route.rule is None
    } == {
        "POST /containers/{id}/stop",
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
    assert "ada/comet" in hostctl("olga", *update, status=NotFoundError.exit_status)
    hostctl("olga", "secret", "create", "ada/comet", "HERS=2", "--update")
    hostctl("olga", "secret", "create", "comet", "LABS=1", "--force")
    assert variables() == {"ada": "HERS", "olga": "LABS"}
    hostctl("olga", "secret", "create", "ada/comet", "NEW=1", "--force")
    assert variables() == {"ada": "NEW", "olga": "LABS"}
