"""The contract of the table of kinds: each general command and each guard, on each kind.

Ada has one running piece of work of every kind. The tests share these, and run in this order:
the later ones stop them. ``tests/cluster/test_leaving_work.py`` has the guards of leaving hosts.
"""

import json
import os
import socket
import subprocess
import sys
from contextlib import ExitStack
from dataclasses import replace
from urllib.parse import unquote

import pytest

import hostd
from hostd.errors import ConflictError, InvalidError, NotFoundError, PermissionDeniedError
from hostd.linux import kernel
from hostd.model.work import WORK_KINDS
from tests.cluster.lab import wait_for
from tests.daemon_process import free_port, shared_data_dir
from tests.support.patient_hostctl import completions
from tests.support.work_kinds import Order, started
from tests.support.workspaces import workspace_lab
from tests.unix_accounts import Person, person

pytestmark = pytest.mark.root

PRIVATE = ("workspace", "gpu-run")
each_kind = pytest.mark.parametrize("kind", WORK_KINDS)
each_enterable_kind = pytest.mark.parametrize("kind", [e for e in WORK_KINDS if e != "build"])


@pytest.fixture(scope="module", params=["6.8", "5.15"])
def lab(request, tmp_path_factory):
    os.environ[kernel.SWITCH_VARIABLE] = request.param
    shared_data_dir.cache_clear()  # Each kernel begins with an empty state.
    with workspace_lab(tmp_path_factory, **{"web.listen": f"127.0.0.1:{free_port()}"}) as made:
        made.root = Person(made.host, made.host.client(), {})
        made.order = Order(made.ada, made.image, tmp_path_factory.mktemp("work"))
        made.host_id = made.root.ask("GET", "/hosts")["items"][0]["id"]
        yield made


def with_own_resources(lab, name):
    """Return an order with a new image, volume and secret, which all have this name."""
    steps = [{"op": "from", "image": lab.image}, {"op": "workdir", "path": f"/{name}"}]
    wanted = {"recipe": {"steps": steps}, "name": name}
    *_, last = lab.ada.client.lines("POST", "/api/v1/builds", wanted)
    lab.ada.ask("POST", "/objects", {"kind": "volume", "name": name, "create": "new"})
    lab.ada.ask("PUT", "/secrets", {"name": name, "env": {"KEY": "1"}})
    return replace(lab.order, image=last["image_id"], volume=name, secret=name)


@pytest.fixture(scope="module")
def works(lab):
    order = with_own_resources(lab, "used")
    with ExitStack() as stack:
        found = {kind: stack.enter_context(started(kind, order)) for kind in WORK_KINDS}
        found["sandbox"].client.wait(60)
        for work in found.values():
            work.wait_output()
            work.ref = work.name if work.has_name else work.id
            [container] = work.info()["containers"]
            work.container = container["id"]
        yield found


@pytest.fixture
def work(works, kind):
    return works[kind]


def done(who, *words):
    result = who.run(*words, stdin=subprocess.DEVNULL)
    assert result.returncode == 0, result.stderr
    return result


def refusal(who, *words):
    result = who.run(*words, stdin=subprocess.DEVNULL)
    assert result.returncode != 0, result.stdout
    return result.stderr


def refusal_at_a_terminal(who, *words):
    """Return what a person is told who has confirmed the command."""
    keyboard, terminal = os.openpty()
    with open(keyboard, "wb", buffering=0) as keys, open(terminal) as stdin:
        keys.write(b"y\n")
        result = who.run(*words, stdin=stdin)
    assert result.returncode != 0, result.stdout
    return result.stderr


def ids(who, path):
    return [each["id"] for each in who.ask("GET", path)["items"]]


def missing_in(text, works, field="id"):
    """Return the kinds whose work a text does not name."""
    return [kind for kind, work in works.items() if getattr(work, field) not in text]


@each_kind
def test_a_name_an_id_and_the_beginning_of_an_id_find_it(lab, work):
    for ref in (work.ref, work.id, work.id[:-4]):
        found = lab.ada.ask("GET", f"/work/{ref}")
        assert (found["kind"], found["id"], found["state"]) == (work.kind, work.id, "running")


@each_kind
def test_the_id_of_its_container_finds_it(lab, work):
    found = lab.ada.ask("GET", f"/work/{work.container}")
    assert found["kind"] == ("app" if work.kind == "call" else work.kind)


@each_kind
def test_a_search_finds_it(lab, work):
    assert work.id in ids(lab.ada, f"/work?text={work.ref[-6:].upper()}&host={lab.host_id}")


def test_the_lists_have_every_kind(lab, works):
    assert missing_in(done(lab.ada, "work", "--mine").stdout, works) == []
    assert missing_in(done(lab.ada, "ps").stdout, works, "container") == []
    assert missing_in(done(lab.ada, "status").stdout, works, "kind") == []


def test_filters_leave_other_work_out(lab, works):
    assert ids(lab.ada, "/work?owner=bob") == []
    assert ids(lab.ada, "/work?text=nothing-has-this&all=1") == []
    with pytest.raises(InvalidError, match="expected job, call"):
        ids(lab.ada, "/work?kind=jobs")


@pytest.mark.parametrize("command", ["logs", "explain", "exec", "stop", "open", "ssh", "forward"])
def test_completion_offers_every_kind(lab, works, command):
    offered = completions(f"{command} ", lab.host.environ | lab.ada.env)
    assert missing_in(offered, works, "ref") == []


@each_kind
def test_logs(lab, work):
    assert ("42 is ready" in done(lab.ada, "logs", work.ref).stdout) == work.logs_output


@each_kind
def test_explain(lab, work):
    assert work.id in done(lab.ada, "explain", work.ref).stdout


@each_kind
def test_open(lab, work):
    assert f"/{work.id}#" in unquote(done(lab.ada, "open", "--print", work.ref).stdout)


@each_enterable_kind
def test_exec(lab, work):
    said = done(lab.ada, "exec", work.ref, "--", "sh", "-c", "cat /proc/[0-9]*/cmdline; true")
    assert "sleep\x003600" in said.stdout


@each_enterable_kind
def test_ssh(lab, work, tmp_path):
    words = "ssh", work.ref, "--", "cat /proc/[0-9]*/cmdline; true"
    env = lab.ada.env | {"HOME": str(tmp_path)}
    said = lab.host.hostctl(*words, env=env, stdin=subprocess.DEVNULL)
    assert "sleep\x003600" in said.stdout, said.stderr


@each_enterable_kind
def test_forward(lab, work):
    server = "import socket; s = socket.create_server(('127.0.0.1', 7777)); print(flush=True); "
    server += "s.accept()[0].sendall(b'42')"
    with ExitStack() as stack:
        for words in (
            ("exec", work.ref, "--", "python3", "-c", server),
            ("forward", work.ref, "7777", "--local-port", "0"),
        ):
            process = subprocess.Popen(
                [sys.executable, "-m", "hostd.cli", *words], env=lab.host.environ | lab.ada.env,
                stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True,
            )  # fmt: skip
            stack.enter_context(process)
            stack.callback(process.terminate)
            address = process.stdout.readline()
        port = int(address.rpartition(":")[2].strip("/\n"))
        with socket.create_connection(("127.0.0.1", port), timeout=60) as connection:
            assert connection.recv(2) == b"42"


@each_enterable_kind
def test_container_show(lab, work):
    assert done(lab.ada, "-o", "id", "container", "show", work.ref).stdout.strip() == work.container


@pytest.mark.parametrize(
    "line", ["exec {} true", "ssh --stdio {}", "forward {} 80", "container ls {}"]
)
def test_entering_a_build_answers_with_the_right_command(lab, works, line):
    build = works["build"]
    assert f"hostctl logs -f {build.id}" in refusal(lab.ada, *line.format(build.ref).split())


@pytest.mark.parametrize("kind", [e for e in WORK_KINDS if e not in ("job", "call")])
def test_attaching_to_work_without_a_result_answers_with_the_right_command(lab, work):
    assert f"hostctl logs -f {work.id}" in refusal(lab.ada, "attach", work.ref)


def test_one_function_is_explained_by_its_name(lab, works):
    name = f"{works['app'].name}.run"
    assert lab.ada.ask("GET", f"/explain/{name}")["sentence"].startswith(name)


def test_stopping_one_function_answers_with_the_right_command(lab, works):
    app = works["app"]
    assert f"hostctl stop {app.id}" in refusal(lab.ada, "stop", f"{app.name}.run")


def is_allowed(who, path):
    try:
        who.client.request_bytes("GET", f"/api/v1{path}")
    except PermissionDeniedError:
        return False
    return True


@each_kind
@pytest.mark.parametrize(
    ("who", "closed"), [("bob", set(WORK_KINDS) - {"model"}), ("olga", PRIVATE), ("root", ())]
)
def test_who_may_read_its_log(lab, work, who, closed):
    for ref in (work.id, work.container, work.container[:-4]):
        assert is_allowed(getattr(lab, who), f"/logs/{ref}") == (work.kind not in closed)


@each_kind
def test_a_colleague_sees_it_unless_it_is_private(lab, work):
    is_open = work.kind not in PRIVATE
    assert is_allowed(lab.bob, f"/work/{work.id}") == is_open
    assert (work.id in ids(lab.bob, "/work")) == is_open
    assert (work.container in ids(lab.bob, "/containers?every_kind=1")) == is_open


@each_kind
def test_a_colleague_may_not_stop_it(lab, work):
    for ref in (work.id, work.container):
        with pytest.raises(PermissionDeniedError, match="belongs to ada"):
            lab.bob.ask("POST", f"/work/{ref}/stop")


def test_a_workspace_stays_private_where_all_is_shared(lab, works):
    container = works["workspace"].container
    lab.root.ask("PATCH", "/cluster/policy", {"ownership": False})
    try:
        assert not is_allowed(lab.bob, f"/logs/{container}")
        with pytest.raises(PermissionDeniedError):
            lab.bob.ask("POST", f"/containers/{container}/stop")
    finally:
        lab.root.ask("PATCH", "/cluster/policy", {"ownership": True})


def test_the_workspace_of_a_deleted_user_is_found_by_admins_alone(lab):
    with person(lab.host, "leaver") as leaver:
        made = leaver.ask("POST", "/workspaces", {"name": "dev", "image_id": lab.image})
    assert made["id"] in done(lab.root, "user", "delete", "leaver").stderr
    assert lab.root.ask("GET", "/work/leaver%2Fdev")["id"] == made["id"]
    with pytest.raises(NotFoundError):
        lab.olga.ask("GET", "/work/leaver%2Fdev")


def test_an_admin_is_shown_the_way_to_another_persons_workspace(lab, works):
    workspace = works["workspace"]
    assert workspace.id in refusal(lab.root, "explain", workspace.name)
    assert lab.root.ask("GET", f"/work/ada%2F{workspace.name}")["id"] == workspace.id


@pytest.mark.parametrize(
    "ref", ["nothing", "ws-", "ct-w-0000000", "sb-none", "bs-00000", "%2F", "é"]
)
@pytest.mark.parametrize("route", ["work", "logs", "explain"])
def test_what_nothing_has_is_not_found(lab, route, ref):
    with pytest.raises(NotFoundError, match="has the name or id"):
        lab.ada.ask("GET", f"/{route}/{ref.replace('é', '%C3%A9')}")


def test_an_image_is_not_deleted_and_all_its_users_are_named(lab, works):
    users = {kind: work for kind, work in works.items() if "image" in work.takes}
    assert missing_in(refusal(lab.ada, "image", "delete", "used"), users) == []


def test_a_mounted_volume_is_not_deleted_even_with_force(lab, works):
    users = {kind: work for kind, work in works.items() if "volume" in work.takes}
    volume = lab.ada.ask("POST", "/objects", {"kind": "volume", "name": "used"})
    with pytest.raises(ConflictError) as refused:
        lab.ada.ask("DELETE", f"/objects/{volume['id']}?force=1")
    assert missing_in(refused.value.fields["containers"], users, "container") == []


def test_a_secret_is_deleted_only_with_force_and_all_its_users_are_named(lab, works):
    users = {kind: work for kind, work in works.items() if "secret" in work.takes}
    said = refusal_at_a_terminal(lab.ada, "secret", "delete", "used")
    assert missing_in(said, users) == ["call", "sandbox", "shell"]  # These never start again.
    assert missing_in(done(lab.ada, "secret", "delete", "--force", "used").stderr, users) == []


@pytest.mark.parametrize("kind", ["job", "app", "workspace", "sandbox", "shell"])
def test_what_work_needs_for_its_next_start_is_deleted_only_after_that_work(lab, works, kind):
    name = f"later-{kind}"
    order = replace(with_own_resources(lab, name), gpus=2)  # It waits, because one GPU is taken.
    with started(kind, order) as waiting:
        for resource in ("volume", "secret", "image"):
            assert waiting.id in refusal_at_a_terminal(lab.ada, resource, "delete", name)
    for resource in ("volume", "secret", "image"):
        done(lab.ada, resource, "delete", name)


def test_a_program_deletes_what_a_deployed_app_needs_and_is_warned(lab, works):
    with started("app", replace(with_own_resources(lab, "replaced"), gpus=2)) as app:
        assert app.id in done(lab.ada, "-q", "volume", "delete", "replaced").stderr
        with pytest.warns(UserWarning, match=app.id):
            hostd.Secret.delete("replaced", client=lab.ada.client)


def test_a_program_needs_force_for_what_a_queued_job_needs(lab, works):
    with started("job", replace(with_own_resources(lab, "awaited"), gpus=2)) as job:
        with pytest.raises(ConflictError, match=job.id):
            hostd.Secret.delete("awaited", client=lab.ada.client)
        with pytest.warns(UserWarning, match=job.id):
            hostd.Secret.objects.delete("awaited", client=lab.ada.client, force=True)


def test_a_deleted_workspace_is_restored_although_its_image_was_deleted(lab):
    order = replace(with_own_resources(lab, "undone"), script="echo 42 is ready | tee ~/note")
    with started("workspace", order) as workspace:
        workspace.wait_output()
        lab.ada.ask("DELETE", f"/workspaces/{workspace.id}")
        lab.ada.ask("DELETE", "/images/undone")
        lab.ada.ask("POST", f"/workspaces/{workspace.id}/restore")
        assert "42" in done(lab.ada, "exec", workspace.name, "sh", "-c", "cat ~/note").stdout


def test_the_environment_of_a_stopped_workspace_is_not_deleted(lab):
    lab.ada.ask("POST", "/environments", {"name": "side"})
    wanted = {"name": "ct-scans", "image_id": lab.image, "environment": "side"}
    made = lab.ada.ask("POST", "/workspaces", wanted)
    assert made["id"] in refusal(lab.ada, "environment", "delete", "side")
    lab.ada.ask("DELETE", f"/workspaces/{made['id']}")
    done(lab.ada, "environment", "delete", "side")


def test_a_name_means_the_job_except_to_ssh_and_the_namesake_is_mentioned(lab):
    wanted = {"name": "sb-twin", "image_id": lab.image}
    workspace = lab.bob.ask("POST", "/workspaces", wanted)["id"]
    assert done(lab.bob, "logs", "sb-twin").stdout == ""
    job = lab.bob.ask("POST", "/jobs", wanted | {"command": ["true"], "is_held": True})["id"]
    assert lab.bob.ask("GET", "/work/sb-twin?prefer=workspace,job")["id"] == workspace
    stopped = done(lab.bob, "--json", "stop", "sb-twin")
    assert json.loads(stopped.stdout)["id"] == job
    assert workspace in stopped.stderr


@pytest.mark.long
@pytest.mark.parametrize("kind", [e for e in WORK_KINDS if e != "model"])
def test_waiting_work_is_in_the_queue_until_it_is_stopped(lab, works, kind):
    with started(kind, replace(lab.order, gpus=2)) as waiting:
        [request] = wait_for("its request", lambda: ids(lab.ada, "/waiting"))
        assert (waiting.name if kind == "job" else request) in done(lab.bob, "queue").stdout
        for who, ref in ((lab.ada, waiting.id), (lab.bob, request)):
            assert lab.ada.ask("GET", f"/work/{ref}")["containers"] == []
            assert who.ask("GET", f"/explain/{ref}")["sentence"]
        lab.ada.ask("POST", f"/work/{waiting.id}/stop")
        wait_for("an empty queue", lambda: not ids(lab.ada, "/waiting"))


def test_a_drain_says_what_it_does_to_every_kind(lab, works):
    try:
        said = done(lab.olga, "host", "drain", lab.host_id).stderr
    finally:
        lab.root.ask("PATCH", f"/hosts/{lab.host_id}", {"state": "active"})
    assert missing_in(said, works) == []
    assert f"hostctl workspace move {works['workspace'].id}" in said


@each_kind
def test_stop(lab, work):
    assert done(lab.ada, "-o", "id", "stop", work.ref).stdout.strip() == work.id
    wait_for("its end", lambda: not work.info()["containers"])
    assert work.info()["state"] in ("stopped", "cancelled")
    if work.client is not None:
        work.client.wait(60)


@each_kind
def test_stopped_work_is_still_explained_and_has_no_container_to_enter(lab, work):
    assert work.id in lab.ada.ask("GET", f"/explain/{work.id}")["sentence"]
    assert work.id in ids(lab.ada, "/work?all=1")
    assert "42 is ready" in work.output()
    if work.id != work.container:
        with pytest.raises(ConflictError) as refused:
            lab.ada.ask("GET", f"/work/{work.id}/container")
        assert "hostctl " in refused.value.hint


def test_stopping_an_earlier_run_leaves_a_workspace_running(lab):
    with started("workspace", lab.order) as workspace:
        workspace.wait_output()
        earlier = lab.ada.ask("POST", f"/workspaces/{workspace.id}/stop")["container_id"]
        lab.ada.ask("POST", f"/workspaces/{workspace.id}/start")
        lab.ada.ask("POST", f"/work/{earlier}/stop")
        assert workspace.info()["state"] == "running"


@pytest.mark.long
def test_deleting_a_user_says_what_becomes_of_every_kind(lab):
    with ExitStack() as stack:
        order = replace(lab.order, who=lab.bob)
        his = {kind: stack.enter_context(started(kind, order)) for kind in WORK_KINDS}
        for each in his.values():
            each.wait_output()
            each.who = lab.root
        assert missing_in(done(lab.root, "user", "delete", "bob").stderr, his) == []
        for kind in ("shell", "workspace", "gpu-run", "build"):
            wait_for(f"the end of the {kind}", lambda k=kind: not his[k].info()["containers"])
        for kind in ("job", "call", "app", "model", "sandbox"):
            assert his[kind].info()["state"] == "running", kind
