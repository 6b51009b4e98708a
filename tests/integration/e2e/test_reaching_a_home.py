"""Whatever is deleted or changed around a workspace, its owner or an admin gets at its files."""

import os

import pytest

from hostd.errors import NoCapacityError, NotFoundError, PermissionDeniedError
from tests.cluster.lab import wait_for
from tests.support.workspaces import created, workspace_lab
from tests.unix_accounts import person

pytestmark = pytest.mark.takes_turns


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    with workspace_lab(tmp_path_factory) as made:
        yield made


@pytest.fixture(scope="module")
def dev(lab):
    with created(lab, lab.ada, "dev") as made:
        made.sh("echo chapter > thesis")
        yield made


def workspace(who, *words):
    done = who.run("workspace", *words)
    assert done.returncode == 0, done.stderr
    return done.stdout + done.stderr


def volume(who, name):
    wanted = {"kind": "volume", "name": name, "create": "new"}
    return who.ask("POST", "/objects", wanted)["id"]


def test_options_change_at_the_next_start_and_what_is_gone_is_left_out(lab, dev):
    data, his = volume(lab.ada, "data"), volume(lab.bob, "his")
    lab.bob.ask("POST", f"/sharing/{his}", {"access": "change"})
    key = lab.ada.ask("PUT", "/secrets", {"name": "key", "env": {"KEY": "k"}})["id"]
    (folder := lab.homes / "ada/extra").mkdir()
    options = "--volume=data", "--volume=his", "--secret=key", f"--host-dir={folder}:/mnt/extra"
    assert "earlier options" in workspace(lab.ada, "update", "dev", "--cpu=1.5", *options)
    assert "warning" not in workspace(lab.ada, "update", "dev", "--restart")
    look = "echo $(cat thesis) $OMP_NUM_THREADS $KEY $(grep -c ' /mnt/' /proc/mounts)"
    assert dev.sh(look) == "chapter 2 k 3"

    dev.ask("stop")
    for each in (data, key):
        lab.ada.ask("DELETE", f"/objects/{each}?force=1")
    lab.bob.ask("POST", f"/sharing/{his}", {"access": "none"})
    folder.rmdir()
    said = workspace(lab.ada, "start", "dev")
    assert "without the volume at /mnt/data, because it was deleted" in said
    assert "bob does not share volume his" in said
    assert f"without the secret {key}" in said
    assert "without /mnt/extra" in said
    assert dev.sh(look) == "chapter 2 0"

    removed = "--remove-volume=/mnt/data", "--remove-volume=his", f"--remove-host-dir={folder}"
    workspace(
        lab.ada, "update", "dev", f"--remove-secret={key}", *removed, "--cpu=0.1", "--restart"
    )
    assert dev.info()["warnings"] == []


@pytest.mark.parametrize(
    ("wanted", "error"),
    [
        ({"gpu": ["ANY:3"]}, NoCapacityError),
        ({"remove_mounts": ["typo"]}, NotFoundError),
        ({"remove_secrets": ["typo"]}, NotFoundError),
        ({"mounts": [{"kind": "host", "path": "/x", "host_path": "/srv"}]}, PermissionDeniedError),
    ],
)
def test_a_refused_update_changes_nothing(lab, dev, wanted, error):
    before = dev.info()["request"]
    with pytest.raises(error):
        lab.ada.ask("POST", "/workspaces/dev/update", {"idle_s": 999, **wanted})
    assert dev.info()["request"] == before


def test_files_are_fetched_as_they_are_whether_it_runs_or_not(lab, dev, tmp_path):
    dev.sh("mkdir out; seq 99999 > out/n; ln -s n out/link; mkfifo out/pipe; echo 1 > /opt/mine")
    workspace(lab.ada, "get", "dev", "~/out", "--to", tmp_path)
    assert sorted(os.listdir(tmp_path / "out")) == ["link", "n"]
    dev.sh("echo last >> out/n")
    dev.ask("stop")
    workspace(lab.ada, "get", "dev", "--to", tmp_path)
    assert (tmp_path / "out/link").read_text().endswith("99999\nlast\n")
    assert "opt/mine" in workspace(lab.ada, "get", "dev", "/opt", "--list")
    assert dev.info()["state"] == "stopped"


def test_only_the_owner_reads_the_files_and_only_those_of_the_workspace(lab, dev):
    for ref in (dev.info()["id"], "ada%2Fdev"):
        with pytest.raises(PermissionDeniedError):
            lab.olga.ask("GET", f"/workspaces/{ref}/files")
    with pytest.raises(NotFoundError):
        lab.ada.ask("POST", f"/workspaces/dev/files/batch?save={lab.image}", {"paths": []})
    with pytest.raises(NotFoundError, match="no saved file /home/ada/typo"):
        lab.ada.ask("GET", "/workspaces/dev/files?path=typo")


def test_an_admin_rescues_the_home_of_somebody_who_has_left(lab, tmp_path):
    with person(lab.host, "eve") as eve, created(lab, eve, "dev") as hers:
        hers.sh("echo results > kept")
        hers.ask("stop")
        lab.host.client().request("PATCH", "/api/v1/users/eve", {"is_disabled": True})
    assert "hostctl workspace get" in lab.host.hostctl("workspace", "start", "eve/dev").stderr
    lab.host.client().request("DELETE", "/api/v1/users/eve?force=1")
    lab.host.hostctl("workspace", "get", "eve/dev", "/home/eve", "--to", str(tmp_path))
    assert (tmp_path / "kept").read_text() == "results\n"


@pytest.mark.long
def test_a_new_idle_timeout_applies_to_the_running_workspace(lab):
    with created(lab, lab.ada, "lasting", "--idle-timeout", "never") as lasting:
        assert "warning" not in workspace(lab.ada, "update", "lasting", "--idle-timeout", "2s")
        wait_for("it stops", lambda: "idle" in lasting.info()["reason"])
