"""Two people run the same code apart, and a team looks after one app together."""

import re
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import pytest

import hostd
from hostd.errors import ConflictError, NotFoundError, PermissionDeniedError
from hostd.ids import new_id
from hostd.sdk.api import API, routes
from hostd.sdk.logs import read_lines
from tests.cluster.lab import wait_for
from tests.daemon_process import free_port
from tests.support.job_users import User

SETTINGS = {"api.listen": f"127.0.0.1:{free_port()}", "api.callback_networks": "127.0.0.1"}
ROLES = {"ada": "user", "bob": "user", "ci": "user", "eve": "user", "olga": "operator"}
DENIED = PermissionDeniedError.exit_status
EXAMPLE = """
import os, hostd
app = hostd.App("{name}")
volume = hostd.Volume.from_name("{name}", create_if_missing=True)

@app.function(volumes={{"/checkpoints": volume}})
def train(who: str = ""):
    path, runs = "/checkpoints/last", hostd.Dict.from_name("{name}", create_if_missing=True)
    before = open(path).read() if os.path.exists(path) else "nothing"
    with open(path, "w") as file:
        file.write(who)
    volume.commit()
    runs["count"] = runs.get("count", 0) + 1
    print("run", runs["count"], "starts from", before)
    return [{version}, before, runs["count"]]

@app.function(schedule=hostd.Cron("0 0 1 1 *"))
def nightly():
    raise RuntimeError("the warehouse is away")
"""
NESTED = """
import contextlib, time, hostd
app = hostd.App("{name}")

@app.function()
def inner():
    print("salary", flush=True)
    raise ValueError("salary")

@app.function()
def outer():
    with contextlib.suppress(ValueError):
        inner.remote()
    print("waits", flush=True)
    while not hostd.Dict.from_name("{name}").get("open"):
        time.sleep(0.05)
    with contextlib.suppress(ValueError):
        inner.remote()
    print("ends", flush=True)
"""


@pytest.fixture(scope="module")
def lab(daemon, tmp_path_factory):
    admin, top = API(daemon.client()), tmp_path_factory.mktemp("people")
    admin.call(routes.change_policy(body={"ownership": True}))
    for name, role in ROLES.items():
        admin.call(routes.add_user(body={"name": name, "role": role}))
    for words in (["@data"], ["ada", "--group", "data"], ["bob", "--group", "data"]):
        assert daemon.hostctl("share", "set", *words).returncode == 0
    users = {name: User(daemon, name, top / name) for name in ROLES}
    yield SimpleNamespace(**users, daemon=daemon)
    for each in users.values():
        each.client.close()


@pytest.fixture
def name():
    return new_id("xx")


def write(user, name, version=1):
    (user.directory / "example.py").write_text(EXAMPLE.format(name=name, version=version))
    return "example.py"


def deploy(user, name, version=1):
    return user.json("deploy", write(user, name, version))["app"]


def train(user, app, who=""):
    return hostd.Function.from_name(app, "train", client=user.client).remote(who)


def follow_hint(owner, refusal):
    """Run, as the owner, the command that a refusal names."""
    owner.run(*re.search(r"hostctl (\w+ share [^;\n]+)", refusal)[1].split())


@pytest.mark.parametrize("second", ["bob", "olga"])
def test_the_second_person_to_run_an_example_starts_from_nothing(lab, name, second):
    for user in (lab.ada, getattr(lab, second)):
        done = user.run("run", f"{write(user, name)}::train", "--who", user.directory.name)
        assert "run 1 starts from nothing" in done.stdout
    assert lab.ada.read(name, "last") == "ada"


def test_two_people_deploy_one_name_and_each_gets_their_own_app(lab, name):
    hers, his = deploy(lab.ada, name, 1), deploy(lab.bob, name, 2)
    assert (hers["owner"], his["owner"]) == ("ada", "bob")
    assert [train(each, name)[0] for each in (lab.ada, lab.bob)] == [1, 2]
    lab.bob.run("app", "stop", name, "--yes")
    assert train(lab.ada, name)[0] == 1


def test_the_command_in_a_refusal_gives_just_the_access_that_was_missing(lab, name):
    deploy(lab.ada, name)
    with pytest.raises(NotFoundError, match="belongs to ada") as refusal:
        train(lab.eve, name)
    follow_hint(lab.ada, refusal.value.hint)
    assert train(lab.eve, name, "eve") == [1, "nothing", 1]
    follow_hint(lab.ada, lab.eve.run("app", "stop", name, "--yes", status=DENIED).stderr)
    lab.eve.run("app", "stop", name, "--yes")


def test_a_reader_sends_no_pickle_to_a_web_function(lab, name):
    (lab.ada.directory / "page.py").write_text(
        f"import hostd\napp = hostd.App({name!r})\n@app.function()\n"
        "@hostd.web_server(8000)\ndef page(): pass\n"
    )
    lab.ada.run("deploy", "--wait", "0", "page.py")  # It starts no server.
    lab.ada.run("app", "share", name)
    page = hostd.Function.from_name(name, "page", client=lab.eve.client)
    for call in (page.remote, page.spawn):
        with pytest.raises(PermissionDeniedError, match="only for reading"):
            call()
    lab.ada.run("app", "stop", name, "--yes")


def test_readers_of_an_app_do_not_read_each_others_calls(lab, name):
    deploy(lab.ada, name)
    hostd.App.lookup(name, client=lab.ada.client).share()
    body = {"wait_s": 55, "key": "same"}
    calls = [
        each.client.request("POST", f"/api/v1/call/main/{name}/train", body)["id"]
        for each in (lab.bob, lab.eve)
    ]
    assert calls[0] != calls[1]
    with pytest.raises(PermissionDeniedError, match="belongs to bob"):
        lab.eve.client.request("GET", f"/api/v1/calls/{calls[0]}/result")
    assert lab.ada.client.request("GET", f"/api/v1/calls/{calls[0]}/result")["result"]


def test_a_shared_call_does_not_show_the_lines_and_errors_of_its_nested_calls(lab, name):
    (lab.ada.directory / "nested.py").write_text(NESTED.format(name=name))
    lab.ada.run("deploy", "nested.py")
    outer = hostd.Function.from_name(name, "outer", client=lab.ada.client)
    gate = hostd.Dict.from_name(name, create_if_missing=True, client=lab.ada.client)
    gate["open"] = False
    call = outer.spawn()
    lab.ada.run("calls", "share", call.object_id, "--with", "eve")
    wait_for("its first nested call", lambda: "waits" in lab.ada.run("logs", call.object_id).stdout)
    followed = read_lines(lab.eve.client, call.object_id, tail=100, follow=True)
    assert "1 nested call is not shared with you" in next(followed)["text"]
    assert next(followed)["text"] == "waits"
    gate["open"] = True
    assert [line["text"] for line in followed] == ["ends"]
    assert lab.ada.run("logs", call.object_id).stdout.count("[inner] salary") == 2
    for command in (["logs"], ["calls", "show"], ["explain"]):
        assert "salary" not in lab.eve.run(*command, call.object_id).stdout
    assert "ValueError: salary" in lab.ada.run("calls", "show", call.object_id).stdout


def test_an_earlier_version_is_shared_and_unshared_with_its_app(lab, name):
    deploy(lab.ada, name, 1)
    deploy(lab.ada, name, 2)
    lab.ada.run("app", "share", name, "--with", "eve")
    earlier = hostd.Function.from_name(name, "train", version=1, client=lab.eve.client)
    assert earlier.remote()[0] == 1
    lab.ada.run("app", "unshare", name)
    with pytest.raises(PermissionDeniedError, match="belongs to ada"):
        earlier.remote()


def share_with_team(lab, name):
    team = ("--with", "@data", "--with", "ada", "--change")
    notes = lab.ci.run("app", "share", name, *team).stderr
    assert f"hostctl volume share {name} --with @data --change" in notes
    lab.ci.run("volume", "share", name, *team)


def test_a_team_deploys_runs_and_rolls_back_the_app_of_its_ci_user(lab, name):
    first = deploy(lab.ci, name, 1)
    assert train(lab.ci, name, "ci") == [1, "nothing", 1]
    share_with_team(lab, name)
    second = deploy(lab.bob, name, 2)
    assert (second["id"], second["owner"]) == (first["id"], "ci")
    wait_for("the new version", lambda: train(lab.ada, name, "ci")[:2] == [2, "ci"])
    lab.ada.run("app", "rollback", name, "--yes")
    version, before, runs = wait_for(
        "the first version", lambda: (found := train(lab.bob, name, "ci"))[0] == 1 and found
    )
    assert (version, before, runs >= 3) == (1, "ci", True)
    lab.bob.run("schedule", "pause", f"{name}.nightly")
    lab.bob.run("app", "share", name, "--with", "eve", status=DENIED)
    lab.eve.run("app", "rollback", name, "--yes", status=DENIED)


@pytest.mark.parametrize(("who", "how"), [("ci", "deploy"), ("bob", "deploy"), ("bob", "rollback")])
def test_a_stopped_app_stays_its_owners_and_its_teams(lab, name, who, how):
    user = getattr(lab, who)
    deploy(lab.ci, name, 1)
    deploy(lab.ci, name, 2)
    share_with_team(lab, name)
    lab.ada.run("app", "stop", name, "--yes")
    if how == "rollback":
        user.run("app", "rollback", name, "--yes")
    assert deploy(user, name, 3)["owner"] == "ci"
    assert deploy(lab.ada, name, 4)["owner"] == "ci"
    assert deploy(lab.eve, name, 5)["owner"] == "eve"
    apps = [each for each in lab.olga.json("app", "list")["items"] if each["name"] == name]
    assert sorted(each["owner"] for each in apps if each["state"] != "stopped") == ["ci", "eve"]


def test_sharing_that_has_ended_does_not_come_back_with_an_earlier_app(lab, name):
    first = deploy(lab.ci, name, 1)
    deploy(lab.ci, name, 2)
    share_with_team(lab, name)
    lab.ci.run("app", "stop", name, "--yes")
    deploy(lab.ci, name, 3)
    lab.ci.run("app", "unshare", name)
    lab.bob.run("app", "rollback", first["id"], "--yes", status=DENIED)
    lab.ci.run("app", "stop", name, "--yes")
    assert deploy(lab.bob, name, 4)["owner"] == "bob"


def test_a_teammates_deploy_does_not_swap_the_apps_volume_for_an_empty_namesake(lab, name):
    deploy(lab.ci, name)
    lab.ci.run("app", "share", name, "--with", "bob", "--change")
    refused = lab.bob.run("deploy", write(lab.bob, name, 2), status=ConflictError.exit_status)
    follow_hint(lab.ci, refused.stderr)
    lab.bob.run(*re.search(r"hostctl (volume delete \S+)", refused.stderr)[1].split(), "--yes")
    assert deploy(lab.bob, name, 2)["version"] == 2


class Inbox(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        self.server.got.append((self.path, body))
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_):
        pass


def test_all_who_may_change_an_app_get_its_alert_and_its_readers_do_not(lab, name):
    deploy(lab.ci, name)
    share_with_team(lab, name)
    lab.ci.run("app", "share", name, "--with", "eve")
    with ThreadingHTTPServer(("127.0.0.1", 0), Inbox) as server:
        server.got = []
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()

        def told():
            return sorted(path for path, body in server.got if "the warehouse is away" in body)

        try:
            for who in ("ada", "bob", "ci", "eve"):
                url = f"http://127.0.0.1:{server.server_port}/{who}"
                getattr(lab, who).run("notify", "set", url)
            lab.bob.run("schedule", "run", f"{name}.nightly")
            wait_for("the alerts", lambda: len(told()) >= 3)
        finally:
            server.shutdown()
    assert told() == ["/ada", "/bob", "/ci"]


def test_a_shared_image_follows_its_name_and_an_unshared_one_cannot_be_run_or_built_on(lab, name):
    def imported(content):
        (lab.ada.directory / "files").mkdir(exist_ok=True)
        (lab.ada.directory / "files/file").write_text(content + name)
        return lab.ada.run("image", "import", "files", "--name", name).stdout.split()[0]

    first = imported("first")
    (lab.bob.directory / "context").mkdir()
    (lab.bob.directory / "context/Dockerfile").write_text(f"FROM {first}\nENV A=1\n")
    for words in (
        ("submit", "--no-files", "--hold", "--image", first, "true"),
        ("sandbox", "create", "--image", first),
        ("build", "context"),
        ("image", "delete", first),
    ):
        assert "belongs to ada" in lab.bob.run(*words, status=DENIED).stderr
    lab.ada.run("image", "share", name, "--with", "bob")
    second = imported("second")
    assert lab.bob.json("image", "show", name)["id"] == second


def test_a_teammate_cancels_and_reruns_a_job_but_cannot_change_its_code(lab, name):
    job = lab.ada.job(lab.ada.run(*"-q submit --no-files --hold true".split()).stdout.strip())
    job.share("@data")
    lab.bob.run("job", "cancel", job.object_id, status=DENIED)
    job.share("@data", change=True)
    lab.bob.run("job", "cancel", job.object_id)
    with pytest.raises(PermissionDeniedError):
        API(lab.bob.client).call(routes.update_job(job.object_id, body={"command": ["env"]}))
    lab.bob.run("job", "rerun", job.object_id)
    with pytest.raises(ConflictError, match="still shared with @data"):
        job.unshare("bob")
    job.unshare()
    lab.bob.run("logs", job.object_id, status=DENIED)


def test_the_audit_log_says_who_shared_what_with_whom(lab, name):
    lab.ada.run("volume", "create", name)
    lab.ada.run("volume", "share", name, "--with", "bob")
    lab.ada.run("volume", "share", name, "--with", "bob", "--change")
    lab.ada.run("volume", "unshare", name)

    def changes():
        found = lab.olga.json("events", "--by", "ada", "--about", name)["items"]
        texts = [each["text"] for each in found if each["changes"]]
        return texts if len(texts) == 3 else None

    lead = f"changed the sharing of volume {name}: access of bob from"
    assert {each.partition(" of ada")[0] for each in wait_for("three events", changes)} == {
        f"{lead} {values}" for values in ("none to read", "read to change", "change to none")
    }


def test_unsharing_with_one_person_succeeds_and_says_that_the_lab_still_reads(lab, name):
    lab.ada.run("volume", "create", name)
    lab.ada.run("volume", "share", name)
    lab.ada.run("volume", "share", name, "--with", "bob", "--change")
    note = " ".join(lab.ada.run("volume", "unshare", name, "--with", "bob").stderr.split())
    assert f"still shared with the lab; hostctl volume unshare {name} ends all" in note
    lab.ada.run("volume", "unshare", name, "--with", "bob", status=ConflictError.exit_status)
    refused = lab.ada.run(
        "volume", "share", name, "--with", "data", status=NotFoundError.exit_status
    )
    assert "@data" in refused.stderr


def test_a_password_in_a_command_stays_with_the_jobs_owner(lab):
    first, second = (
        lab.ada.finish("--no-files", "true", "--from", f"https://me:pw-of-ada-{at}@git.test/r{at}")
        for at in (1, 2)
    )
    ids = first.object_id, second.object_id
    for job in (first, second):
        with pytest.warns(UserWarning, match="a replay lacks it: the password in its command"):
            job.share("bob")
    for words in (("show", ids[0]), ("diff", *ids), ("compare", *ids)):
        assert "pw-of-ada" in lab.ada.run("--json", "job", *words).stdout
        shown = lab.bob.run("--json", "job", *words).stdout
        assert ("git.test/r1" in shown, "pw-of-ada" in shown) == (True, False)
    assert "password" in lab.bob.run("job", "replay", ids[0], status=DENIED).stderr


def test_a_teammates_snapshot_of_a_sandbox_is_theirs_too(lab, name):
    with hostd.Sandbox.create(client=lab.ada.client) as sandbox:
        sandbox.exec("touch", f"/{name}").wait()
        sandbox.share("bob", change=True)
        image = lab.bob.json("sandbox", "snapshot", sandbox.object_id, "--name", name)["id"]
    assert lab.bob.json("image", "show", name)["id"] == image
    lab.ada.run("image", "show", image)
    lab.eve.run("image", "show", image, status=DENIED)


def test_the_audit_log_names_an_endpoint_that_a_deploy_has_made_public(lab, name):
    (lab.ada.directory / "page.py").write_text(
        f"import hostd\napp = hostd.App({name!r})\n@app.function()\n"
        "@hostd.web_server(8000, requires_proxy_auth=False)\ndef page(): pass\n"
    )
    lab.ada.run("deploy", "--wait", "0", "page.py")  # It starts no server.
    wanted = "public endpoints from none to page"
    wait_for("its event", lambda: wanted in str(lab.olga.json("events", "--about", name)))
    lab.ada.run("app", "stop", name, "--yes")


def test_owner_and_name_mount_a_colleagues_volume_beside_my_namesake(lab, name):
    for user in (lab.ada, lab.bob):
        user.run("volume", "create", name)
        user.put(name, **{f"of-{user.directory.name}": "x"})
    lab.ada.run("volume", "share", name, "--with", "bob")
    mounts = "--volume", f"ada/{name}:ro", "--volume", f"{name}:/mine"
    line = f"echo $(ls /mnt/{name}) $(ls /mine)"
    for command in (
        ("submit", "--no-files", "--wait", *mounts, line),
        ("shell", *mounts, "-c", line),
    ):
        assert lab.bob.run("-q", *command).stdout.split()[-2:] == ["of-ada", "of-bob"]


@pytest.mark.parametrize("kind", ["volume", "image"])
def test_a_forgotten_with_shares_nothing(lab, name, tmp_path, kind):
    (tmp_path / "file").write_text(name)
    making = ("create", name) if kind == "volume" else ("import", str(tmp_path), "--name", name)
    lab.ada.run(kind, *making)
    made = lab.ada.json(kind, "show", name)["id"]
    refused = lab.ada.run(kind, "share", name, "bob", status=NotFoundError.exit_status)
    assert "--with bob" in refused.stderr
    assert API(lab.ada.client).call(routes.show_sharing(made))["shared_with"] == []


def test_a_colleagues_thing_among_the_names_is_refused_before_mine_is_shared(lab, name):
    mine = lab.ada.json("volume", "create", name)["id"]
    lab.bob.run("volume", "create", f"{name}-of-bob")
    lab.bob.run("volume", "share", f"{name}-of-bob", "--with", "ada")
    lab.ada.run("volume", "share", name, f"{name}-of-bob", status=DENIED)
    assert API(lab.ada.client).call(routes.show_sharing(mine))["shared_with"] == []
