"""Workspaces on one real host with two simulated GPUs, as two people use them."""

import json
import os
import re
import shlex
import shutil
import subprocess
from contextlib import ExitStack, closing

import psutil
import pytest

from hostd.errors import AlreadyExistsError, AuthError, NotFoundError, PermissionDeniedError
from hostd.sdk.client import Client
from tests.cluster.lab import wait_for
from tests.support.workspaces import created, workspace_lab
from tests.unix_accounts import ADA, BOB, STAFF, person

pytestmark = pytest.mark.main_path


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    with workspace_lab(tmp_path_factory) as made:
        yield made


@pytest.fixture(scope="module")
def dev(lab):
    with created(lab, lab.ada, "dev") as made:
        yield made


def pids(*command):
    return {e.pid for e in psutil.process_iter(["cmdline"]) if e.info["cmdline"] == list(command)}


def holders(lab):
    return [each["owner"] for each in lab.ada.ask("GET", "/gpus")["items"] if each["container_id"]]


def test_the_home_and_what_was_installed_outlast_a_stop(lab, dev):
    assert dev.sh("echo $HOME $(pwd) $(id -u) $(hostname)") == "/home/ada /home/ada 0 dev"
    dev.sh("mkdir -p a/b /opt/tool; seq 9999 > a/b/n; seq 9999 > /opt/tool/n; rm /usr/bin/yes")
    dev.sh("useradd --system service; touch /tmp/gone")
    first = dev.info()["container_id"]
    assert (dev.ask("stop")["state"], dev.info()["reason"]) == ("stopped", "ada stopped it")
    assert dev.sh("mv a renamed; cat renamed/b/n /opt/tool/n | wc -l") == "19998"
    assert dev.info()["container_id"] != first
    dev.sh("test ! -e /usr/bin/yes && test ! -e /tmp/gone && id service && rm /opt/tool/n")
    dev.ask("stop")
    dev.sh("test -d /opt/tool && test ! -e /opt/tool/n && test ! -e /usr/bin/yes")


def test_a_workspace_is_private_even_to_operators(lab, dev):
    info = dev.ask("start")
    for other in (lab.bob, lab.olga):
        assert other.ask("GET", "/workspaces")["items"] == []
        with pytest.raises(NotFoundError):
            other.ask("POST", "/workspaces/dev/stop")
        for path in (f"/workspaces/{info['id']}", f"/containers/{info['container_id']}/processes"):
            with pytest.raises(PermissionDeniedError):
                other.ask("GET", path)
    env = lab.bob.env | {"HOSTD_WORKSPACE": "dev"}
    assert "bob has no running workspace" in lab.host.hostctl("gpu", "run", "id", env=env).stderr


def test_hostctl_acts_as_the_owner_until_the_workspace_stops(lab, dev):
    who = json.loads(dev.sh("bash -lc 'hostctl whoami --json'"))
    assert (who["name"], who["role"]) == ("ada", "user")
    token = dev.sh("echo $HOSTD_TOKEN")
    dev.ask("stop")
    client = Client(url=lab.ada.env["HOSTD_URL"], token=token)
    with closing(client), pytest.raises(AuthError):
        client.request("GET", "/api/v1/workspaces")


def test_gpu_run_has_the_same_files_and_network_and_gives_the_gpu_back(lab, dev):
    devices = "ls /dev/nvidia[0-9] 2>/dev/null | wc -l"
    assert (dev.sh(devices), holders(lab)) == ("0", [])
    probe = f"{devices}; pwd; echo $MINE; readlink /proc/self/ns/net; cat; echo x > ~/lent; exit 7"
    done = dev.run(f"cd /opt; echo piped | MINE=kept hostctl gpu run --gpus 2 sh -c '{probe}'")
    network = dev.sh("readlink /proc/self/ns/net")
    assert (done.returncode, done.stdout.split()) == (7, ["2", "/opt", "kept", network, "piped"])
    assert (dev.sh(f"cat lent; {devices}"), holders(lab)) == ("x\n0", [])
    assert dev.sh("hostname -I") == dev.sh("hostctl gpu run hostname -I") != ""


def test_gpu_run_names_who_has_the_gpus_and_works_with_a_debugger_and_ctrl_c(lab, dev):
    with dev.terminal("bash", "--norc") as terminal:
        with created(lab, lab.bob, "big", "--gpus", "2"):
            assert holders(lab) == ["bob", "bob"]
            dev.sh("printf 'breakpoint()\\nprint(1)\\n' > bug.py")
            terminal.type(b"hostctl gpu run python bug.py; echo ended $?\n")
            terminal.expect('are used by bob\'s workspace "big"')
        terminal.expect("(Pdb)")
        assert holders(lab) == ["ada"]
        terminal.type(b"q\n")
        terminal.expect("ended 1")
        # Without exec, dash loses a Ctrl-C that arrives while it starts the next program.
        terminal.type(b"hostctl gpu run sh -c 'echo $((6 * 7)); exec sleep 600'\n")
        terminal.expect("42\r")
        terminal.type(b"\3")
        terminal.expect("^C")
        terminal.type(b"echo ended $?\n")
        terminal.expect("ended 130")
    assert holders(lab) == []


@pytest.mark.parametrize("has_host_directory", [False, pytest.param(True, marks=pytest.mark.long)])
def test_programs_go_on_when_the_daemon_is_killed_and_end_with_a_stop(lab, has_host_directory):
    plain, lent = f"7{os.getpid()}", f"8{os.getpid()}"
    options = ("--host-dir", f"{lab.homes}:/h") if has_host_directory else ()
    with created(lab, lab.ada, "lasting", *options) as made:
        made.sh(f"setsid sleep {plain} </dev/null >/dev/null 2>&1 &")
        script = f"echo before; sleep {lent}; echo after"
        made.sh(f"setsid hostctl gpu run sh -c '{script}' </dev/null >out 2>err &")
        before = wait_for("both", lambda: pids("sleep", lent)) | pids("sleep", plain)
        wait_for("its first line", lambda: made.sh("cat out") == "before")
        lab.host.kill9()
        lab.host.start()
        assert pids("sleep", lent) | pids("sleep", plain) == before
        assert made.sh("touch /opt/later; hostctl gpu run cat out") == "before"
        psutil.Process(*pids("sleep", lent)).terminate()
        wait_for("its last line", lambda: made.sh("cat out") == "before\nafter")
        made.sh(f"setsid hostctl gpu run sleep {lent} </dev/null >/dev/null 2>&1 &")
        wait_for("the next command", lambda: pids("sleep", lent))
        made.ask("stop")
        assert (pids("sleep", lent) | pids("sleep", plain), holders(lab)) == (set(), [])
        made.sh("test -e /opt/later")


def test_root_in_a_workspace_has_only_its_owners_rights_in_a_host_directory(lab):
    with created(lab, lab.ada, "nfs", "--host-dir", f"{lab.homes}:/home") as made:
        assert made.sh("id -u; touch mine ../staff/shared; hostctl gpu run touch lent") == "0"
        made.sh("useradd --system service; install -o service -d /srv/db; echo 1 > /usr/bin/new")
        as_group = f"setpriv --regid {STAFF + 1} --groups {STAFF + 1}"
        as_bob = f"setpriv --reuid {BOB}"
        for line in (
            "cat /home/bob/notes",
            f"{as_bob} cat /home/bob/notes",
            f"{as_group} touch /home/other/f",
            "chmod 777 /home/bob",
            "hostctl gpu run cat /home/bob/notes",
        ):
            said = made.run(line).stderr
            assert re.search("Permission denied|not permitted|setresuid failed", said), (line, said)
        made.ask("stop")
        made.sh("echo 2 >> /usr/bin/new; id service")
    for name in ("ada/mine", "ada/lent", "staff/shared"):
        assert (lab.homes / name).stat().st_uid == ADA


@pytest.mark.parametrize("prefix", ["", "hostctl gpu run"])
def test_files_in_a_host_directory_cannot_be_given_away(lab, prefix):
    top = lab.homes / "ada" / f"given-{len(prefix)}"
    with created(lab, lab.ada, "giver", "--host-dir", f"{lab.homes}/ada:/h") as made:
        made.sh("mkdir study; echo 1 > study/notes; chown -R 1000:1000 study; tar cf s.tar study")
        made.sh(f"mkdir -m 777 /h/{top.name}; {prefix} tar xf s.tar -C /h/{top.name}")
        tries = (
            "cp -a ~/study copy; python -m tarfile -e ~/s.tar unpacked; chown -R 33:33 study;"
            " setpriv --reuid 1000 touch as-user; setpriv --regid 50 --clear-groups touch as-group"
        )
        made.run(f"cd /h/{top.name}; {prefix} sh -c '{tries}'")
    assert [each.read_text() for each in top.rglob("notes")] == ["1\n"] * 3
    assert {(each.stat().st_uid, each.stat().st_gid) for each in top.rglob("*")} == {(ADA, ADA)}


def test_colleagues_share_no_ids_on_a_file_system_without_idmapped_mounts(lab):
    (disk := lab.homes / "ramfs").mkdir()
    on_host, option = lab.host.prefix[:3], ("--host-dir", f"{disk}:/h")
    subprocess.run([*on_host, "mount", "-t", "ramfs", "-o", "mode=1777", "none", disk], check=True)
    with created(lab, lab.ada, "a", *option) as hers, created(lab, lab.bob, "b", *option) as his:
        hers.sh("umask 077; echo private > /h/notes; chown 1000:1000 /h/notes")
        tries = "cat /h/notes; setpriv --reuid 1000 cat /h/notes; rm -f /h/notes"
        assert his.run(tries).stdout == ""
        assert hers.sh("hostctl gpu run cat /h/notes") == "private"
    subprocess.run([*on_host, "umount", disk], check=True)


def test_a_deleted_workspace_can_be_restored_unless_its_name_is_taken(lab):
    with created(lab, lab.bob, "dev") as made:
        made.sh("echo his > note")
        first = made.info()["id"]
        with pytest.raises(AlreadyExistsError):
            lab.bob.ask("POST", "/workspaces", {"name": "dev", "image_id": lab.image})
    with pytest.raises(NotFoundError, match="is deleted"):
        made.ask("start")
    with created(lab, lab.bob, "dev"), pytest.raises(AlreadyExistsError):
        lab.bob.ask("POST", f"/workspaces/{first}/restore")
    assert lab.bob.run("workspace", "restore", first).returncode == 0
    assert made.sh("cat note") == "his"
    made.ask("stop")


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("workspace create My_Box", "small letters, digits"),
        ("workspace create dev", "you have a workspace dev already"),
        ("workspace create huge --gpus 3 --image {image}", "GPU"),
        ("workspace move dev nowhere", "host nowhere is not known"),
        ("workspace start none", "hostctl workspace list"),
        ("gpu run true", "only inside a workspace"),
    ],
)
def test_bad_input_gets_its_cause_and_creates_nothing(lab, dev, words, said):
    done = lab.ada.run(*words.format(image=lab.image).split())
    assert (done.returncode > 0, said in done.stderr) == (True, True), done.stderr
    assert [each["name"] for each in lab.ada.ask("GET", "/workspaces")["items"]] == ["dev"]


@pytest.mark.long
def test_an_idle_workspace_warns_and_stops_and_a_busy_one_does_not(lab):
    with (
        created(lab, lab.ada, "busy", "--idle-timeout", "8s") as busy,
        ExitStack() as stack,
    ):
        busy.sh("setsid sh -c 'while :; do :; done' </dev/null >/dev/null 2>&1 &")
        container = busy.info()["container_id"]
        idle = stack.enter_context(created(lab, lab.ada, "idle", "--idle-timeout", "10s"))
        with idle.terminal("sh", "-c", "echo kept > note; cat") as terminal:
            terminal.expect("workspace idle is idle, and stops in 5s")
            wait_for("its stop", lambda: idle.info()["state"] == "stopped")
        assert idle.info()["reason"] == "it was idle for 10s"
        assert idle.sh("cat note") == "kept"
        assert (busy.info()["state"], busy.info()["container_id"]) == ("running", container)


@pytest.mark.long
def test_files_outlast_a_stop_of_the_host_and_the_loss_of_its_homes(lab):
    with created(lab, lab.ada, "kept") as made:
        line = (
            "mkdir -p d .cache; head -c 40M /dev/urandom > d/big; ln -s big d/link; touch .cache/c"
        )
        made.sh(f"{line}; chmod 751 d; cp d/big /opt/big")
        listing = "stat -c '%a %u %n' d d/*; sha256sum d/link /opt/big"
        before = made.sh(listing)
        lab.host.stop()
        lab.host.start()
        assert made.info()["reason"] == "hostd was stopped on its host"
        assert made.sh(f"test -e .cache/c; {listing}") == before
        made.ask("stop")
        shutil.rmtree(lab.host.data_dir / "workspaces" / f"{made.info()['id']}.0")
        lab.host.client().request("POST", "/api/v1/cas/gc", {}, timeout=280)
        assert made.sh(f"test ! -e .cache/c && {listing}") == before


@pytest.mark.long
def test_a_workspace_stops_with_its_owners_access_and_no_namesake_inherits_it(lab):
    root = lab.host.client()
    with person(lab.host, "cleo") as cleo, created(lab, cleo, "hers") as made:
        path = f"/api/v1/workspaces/{made.info()['id']}"
        root.request("DELETE", "/api/v1/users/cleo")
        wait_for("its stop", lambda: root.request("GET", path)["state"] == "stopped")
    with person(lab.host, "cleo") as namesake:
        assert namesake.ask("GET", "/workspaces")["items"] == []
        with pytest.raises(PermissionDeniedError):
            namesake.client.request("POST", f"{path}/start")


@pytest.mark.long
@pytest.mark.parametrize("has_host_directory", [False, True])
def test_the_default_image_has_a_developers_tools_and_takes_more(lab, has_host_directory):
    options = ("--host-dir", f"{lab.homes}:/h") if has_host_directory else ()
    with created(lab, lab.ada, "tools", *options, is_default_image=True) as made:
        made.sh(
            "for p in git curl rsync tmux nano vi less ps ssh; do command -v $p || exit 1; done"
        )
        assert made.sh("sudo id -u 2>&1") == "0"
        made.sh("ping -c 1 127.0.0.1 && man -w ls bash git-log rsync")
        made.sh("sudo -i hostctl whoami && sudo hostctl whoami")
        windows = "tmux new -d -s $0 'ls /dev/nvidia[0-9] | wc -l > n; mv n '$0"
        windows += "; until test -e $0; do sleep 0.1; done; cat $0"
        made.sh("tmux new -d -s outer sleep 600")
        assert made.sh(f"hostctl gpu run sh -c {shlex.quote(windows)} inner") == "1"
        control = "Package: x\\nVersion: 1\\nArchitecture: all\\nMaintainer: x\\nDescription: x\\n"
        made.sh(f"mkdir -p p/DEBIAN p/opt; printf '{control}' > p/DEBIAN/control; touch p/opt/x")
        made.sh("dpkg-deb -b p /tmp/x.deb && sudo apt-get install -y /tmp/x.deb")
        made.ask("stop")
        made.sh("dpkg -s x && test -e /opt/x && sudo true")
        said = made.sh("echo 'print(6 * 7)' > t.py; hostctl -q submit --wait python t.py")
        assert "42" in said.split()
