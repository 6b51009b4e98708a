"""What becomes of work when its host leaves, is removed, or is replaced by a restore."""

import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace

import pytest

from hostd.errors import ConflictError
from hostd.model.work import WORK_KINDS
from tests.cluster.jobs import host_id_of
from tests.cluster.lab import Lab, wait_for
from tests.support.backups import back_up, restored
from tests.support.work_kinds import Order, started
from tests.unix_accounts import Person

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

KINDS = [each for each in WORK_KINDS if each != "gpu-run"]
"""These hosts have no GPUs. A command that borrows one ends with its workspace."""
COUNTER = "echo 42 is ready; for n in $(seq 99999); do echo $n >> ~/lines; echo $n; sleep .1; done"


@pytest.fixture
def lab(tmp_path):
    """Two hosts, of which only the one that does not lead takes work."""
    made = Lab(2)
    for host in made.hosts:
        host.settings["web.listen"] = "127.0.0.1:7902"
    with made:
        made.join_all()
        made.staying = made.leader()
        [made.going] = (each for each in made.hosts if each is not made.staying)
        made.root = Person(made.staying, made.staying.client(), {})
        recipe = {"steps": [{"op": "from", "image": "debian_slim"}]}
        *_, last = made.root.client.lines("POST", "/api/v1/builds", {"recipe": recipe})
        made.order = Order(made.root, last["image_id"], tmp_path, script=COUNTER)
        made.going_path = f"/hosts/{host_id_of(made.going)}"
        wait_for("its report", lambda: made.root.ask("GET", made.going_path)["usage"])
        set_state(made, made.staying, "cordoned")
        yield made


def set_state(lab, host, state):
    lab.root.ask("PATCH", f"/hosts/{host_id_of(host)}", {"state": state})


def sh(host, ref, line):
    done = host.hostctl("exec", ref, "sh", "-c", line, stdin=subprocess.DEVNULL)
    assert done.returncode == 0, done.stderr
    return done.stdout


def hosts_of(work):
    return [each["host_id"] for each in work.info()["containers"]]


def test_a_host_leaves_only_after_all_its_work_and_no_line_of_a_home_is_lost(lab):
    with ExitStack() as stack:
        works = {kind: stack.enter_context(started(kind, lab.order)) for kind in KINDS}
        for work in works.values():
            work.wait_output()
            assert hosts_of(work) == [host_id_of(lab.going)], work.kind
        pinned = {"name": "pinned", "image_id": lab.order.image, "hosts": [host_id_of(lab.going)]}
        lab.root.ask("POST", "/workspaces", pinned)
        stack.callback(lab.root.ask, "DELETE", "/workspaces/pinned")
        sh(lab.staying, "pinned", "echo kept > ~/note")
        lab.root.ask("POST", "/work/pinned/stop")
        set_state(lab, lab.staying, "active")

        with ThreadPoolExecutor(1) as pool:
            leaving = pool.submit(lab.hostd, lab.going, "leave")
            try:
                path = lab.going_path
                wait_for("the drain", lambda: lab.root.ask("GET", path)["state"] == "leaving")
                with pytest.raises(ConflictError) as waits:
                    lab.going.client().request("POST", "/api/v1/leave")
            finally:
                lab.root.ask("PATCH", lab.going_path, {"state": "leaving", "drain_deadline_s": 0.1})
            assert "has left" in leaving.result()

        for kind in ("job", "sandbox", "shell", "workspace"):
            assert works[kind].id in str(waits.value), kind
        for kind, work in works.items():
            if kind in ("sandbox", "shell", "workspace"):
                assert work.info()["state"] == "stopped", kind
            else:
                wait_for(f"the {kind}", lambda w=work: hosts_of(w) == [host_id_of(lab.staying)])
        written = set(filter(str.isdigit, works["workspace"].output().splitlines()))
        assert written <= set(sh(lab.staying, works["workspace"].name, "cat ~/lines").split())
        assert sh(lab.staying, "pinned", "cat ~/note") == "kept\n"


def test_work_that_waits_for_a_host_goes_elsewhere_or_is_refused_when_that_host_leaves(lab):
    going = host_id_of(lab.going)
    for name in ("used", "unused"):
        pinned = {"name": name, "image_id": lab.order.image, "hosts": [going]}
        lab.root.ask("POST", "/workspaces", pinned)
    sh(lab.staying, "used", "echo kept > ~/note")
    lab.root.ask("POST", "/work/used/stop")
    set_state(lab, lab.staying, "active")
    set_state(lab, lab.going, "cordoned")

    with ThreadPoolExecutor(3) as pool:
        used = pool.submit(sh, lab.staying, "used", "cat ~/note")
        unused = pool.submit(sh, lab.staying, "unused", "echo started")
        shell = pool.submit(
            lab.staying.hostctl, "shell", "--host", going, "-c", "true", stdin=subprocess.DEVNULL
        )
        wait_for("three waits", lambda: len(lab.root.ask("GET", "/waiting")["items"]) == 3)
        assert "has left" in lab.hostd(lab.going, "leave")

        assert (used.result(), unused.result()) == ("kept\n", "started\n")
        assert shell.result().returncode != 0
        assert f"no host has name {going}" in shell.result().stderr
    for name in ("used", "unused"):
        lab.root.ask("DELETE", f"/workspaces/{name}")


def test_a_workspace_outlives_a_restore_and_the_removal_of_its_host(lab, tmp_path):
    order = replace(lab.order, script="echo 42 is ready | tee ~/note")
    with started("workspace", order) as workspace:
        workspace.wait_output()
        workspace.stop()
        sh(lab.staying, workspace.name, "true")
        with pytest.raises(ConflictError, match=f"unsaved files of .*{workspace.id}"):
            lab.root.ask("DELETE", lab.going_path)
        set_state(lab, lab.staying, "active")
        (tmp_path / "passphrase").write_text("correct horse battery staple")
        back_up(lab.staying, tmp_path, "backup")
        workspace.stop()
        wait_for("the removal", lambda: lab.root.ask("DELETE", lab.going_path))
        assert sh(lab.staying, workspace.name, "cat ~/note") == "42 is ready\n"
    with restored(tmp_path, "backup") as host:
        assert "saved copy" in host.hostctl("explain", workspace.name).stdout
        assert sh(host, workspace.name, "cat ~/note") == "42 is ready\n"
        assert host.hostctl("stop", workspace.name).returncode == 0
