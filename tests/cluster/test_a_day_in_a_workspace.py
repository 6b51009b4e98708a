"""What can happen to somebody who works by SSH in a workspace on another host than they ask."""

import os
import shutil
import signal
import sys
from functools import partial
from types import SimpleNamespace

import pytest

from hostd import __version__
from tests import ssh_site
from tests.cluster.jobs import host_id_of
from tests.cluster.lab import Lab, installed, wait_for
from tests.daemon_process import ROOT
from tests.support.backups import back_up, restored

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]
HOSTCTL = (sys.executable, "-m", "hostd.cli")
LATER = "9.0.0"
COUNTER = "echo $$ > ~/pid; while :; do echo $((n += 1)); sleep 0.1; done"


@pytest.fixture(scope="module")
def day(tmp_path_factory):
    top = tmp_path_factory.mktemp("laptop")
    with pytest.MonkeyPatch.context() as patch:
        patch.delenv("PYTHONPATH", raising=False)
        lab = Lab(3, install=installed, small_disk_mib=3_000)
    with lab:
        lab.join_all()
        lab.wait_safe()
        access = lab.access() | {"HOSTD_URL": f"https://{lab.address(1)}:7900"}
        environ = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT), **access}
        laptop = ssh_site.Laptop(top, environ, lab.outside)
        files = ssh_site.image_files(top / "image", tools=("bash", "tmux")).parent
        shutil.copytree("/usr/lib/locale/C.utf8", files / "root/usr/lib/locale/C.utf8")
        laptop.hostctl("build", str(files), "--name", "tools")
        host = lab.hosts[-1]
        laptop.hostctl("workspace", "create", "dev", "--image", "tools", "--host", host_id_of(host))
        ssh = partial(laptop.output, *laptop.ssh, "dev.hostd")
        yield SimpleNamespace(lab=lab, laptop=laptop, host=host, ssh=ssh, environ=environ)


def upgrade(lab, source):
    """Let all hosts go on together with a copy of this code that has a later version."""
    for name in ("hostd", "ui"):
        shutil.copytree(ROOT / name, source / name)
    marked = source / "hostd/__init__.py"
    marked.write_text(marked.read_text().replace(f'"{__version__}"', f'"{LATER}"'))
    (lab.programs / "current").unlink()
    installed(lab.programs, version=LATER, source=source)
    for host in lab.hosts:
        host.process.send_signal(signal.SIGHUP)
    for host in lab.hosts:
        status = partial(host.client().request, "GET", "/api/v1/status")
        wait_for("the later version", lambda status=status: status()["version"] == LATER)
    wait_for("all hosts are back", lambda: all(map(lab.is_whole, lab.hosts)))


def kill_and_start(lab, host):
    host.kill9()
    wait_for("a leader", lambda: lab.leader() is not host)
    host.start()
    wait_for("all hosts are back", lambda: all(map(lab.is_whole, lab.hosts)))


def test_tmux_lives_through_a_killed_daemon_a_new_leader_and_an_upgrade(day, tmp_path_factory):
    def shown():
        pid, *_, count = day.ssh("cat ~/pid; tmux capture-pane -p").split()
        return pid, int(count)

    day.ssh(f"tmux -u new -d '{COUNTER}'")
    pid, count = wait_for("its first number", shown)
    for fault in (
        lambda: kill_and_start(day.lab, day.host),
        lambda: kill_and_start(day.lab, day.lab.leader()),
        lambda: upgrade(day.lab, tmp_path_factory.mktemp("later")),
    ):
        fault()
        _, count = wait_for("its screen", shown)
        wait_for("a higher number", lambda count=count: shown()[1] > count)
        assert shown()[0] == pid


def test_a_revoked_token_ends_ssh_and_a_forwarded_connection(day, tmp_path):
    ask = day.lab.leader().client().request
    ask("POST", "/api/v1/users", {"name": "ada", "role": "user"})
    token = ask("POST", "/api/v1/tokens", {"user": "ada"})
    environ = day.environ | {"HOSTD_TOKEN": token["token"]}
    ada = wait_for("her token", lambda: ssh_site.Laptop(tmp_path, environ, day.lab.outside))
    ada.hostctl("workspace", "create", "hers", "--image", "tools", "--host", host_id_of(day.host))
    ada.output(*ada.ssh, "hers.hostd", "setsid nc -ll -p 7000 -e cat </dev/null >/dev/null 2>&1 &")
    with (
        ada.start(*ada.ssh, "hers.hostd", "cat") as ssh,
        ada.start(*HOSTCTL, "forward", "hers", "7000") as forward,
    ):
        try:
            assert b"7000" in forward.stdout.readline()
            with ada.start("busybox", "nc", "127.0.0.1", "7000") as visitor:
                for each in (ssh, visitor):
                    each.stdin.write(b"hello\n")
                    assert each.stdout.readline() == b"hello\n"
                ask("DELETE", f"/api/v1/tokens/{token['id']}")
                assert (ssh.stdout.read(), visitor.stdout.read()) == (b"", b"")
        finally:
            ssh.kill()
            forward.kill()
    assert ada.run(*ada.ssh, "hers.hostd", "true").returncode == 255


def test_a_backup_has_the_home_and_what_was_installed(day, tmp_path):
    day.ssh("echo thesis > ~/note; echo tool > /bin/installed")
    day.laptop.hostctl("workspace", "stop", "dev")
    (tmp_path / "passphrase").write_text("a passphrase for this test\n")
    back_up(day.lab.leader(), tmp_path, "backup")
    with restored(tmp_path, "backup") as daemon:
        owner = day.lab.leader().client().request("GET", "/api/v1/workspaces?all=1")["items"]
        [workspace] = [each["id"] for each in owner if each["name"] == "dev"]
        moved = daemon.hostctl("workspace", "move", workspace, host_id_of(daemon))
        assert moved.returncode == 0, moved.stderr
        done = daemon.hostctl("ssh", workspace, "cat ~/note /bin/installed")
        assert done.stdout == "thesis\ntool\n", done.stderr


def test_a_full_disk_is_named_and_loses_nothing(day):
    day.ssh(r"printf 'before\n%4000000s' '' > ~/draft")
    (draft,) = day.host.data_dir.glob("workspaces/*/home/draft")
    day.lab.fill_disk()
    try:
        # A save may have come while the disk was filling. A change in place needs no room.
        with draft.open("r+") as file:
            file.write("during")
        said = day.laptop.hostctl("workspace", "stop", "dev")
        assert "no space" in said.partition("not saved in the cluster: ")[2]
        day.laptop.hostctl("workspace", "start", "dev")
    finally:
        (day.host.data_dir / "filler").unlink()
    assert wait_for("its start", lambda: day.ssh("cat ~/draft")).split() == ["during"]
