"""A lab upgrades from the last release, and returns to it as the guide to upgrades says."""

import os
import signal
from functools import partial
from pathlib import Path

import pytest

from hostd import __version__
from tests.cluster.lab import installed, wait_for
from tests.daemon_process import ROOT
from tests.releases import LAST, unpack_release
from tests.support.small_lab import MIB, SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

OLD = LAST


@pytest.fixture
def old_lab(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTHONPATH", raising=False)
    source = unpack_release(OLD, tmp_path, "hostd", "ui")

    def make(count, **options):
        install = partial(installed, version=OLD, source=source)
        lab = SmallLab(count, install=install, **options)
        lab.hostd = partial(lab.hostd, installed=True)
        use_client(lab, source)
        return lab

    return make


def use_client(lab, source):
    for host in lab.hosts:
        host.client_source = source


def upgrade(lab):
    """Restart each host as this version, and return the record of the rollback copy."""
    (lab.programs / "current").unlink()
    installed(lab.programs)
    use_client(lab, ROOT)
    for host in lab.hosts:
        host.process.send_signal(signal.SIGHUP)
    for host in lab.hosts:
        status = partial(host.client().request, "GET", "/api/v1/status")
        wait_for("the new version", lambda status=status: status()["version"] == __version__)
    return wait_for("the copy", lambda: rollback_copy(lab))


def rollback_copy(lab):
    return next(
        filter(None, (e["rollback_copy"] for e in lab.api("GET", "/upgrade")["items"])), None
    )


def put_volume(lab, name, size):
    (lab.work / name).write_bytes(content := os.urandom(size))
    lab.ctl("volume", "create", name)
    lab.ctl("volume", "put", name, name, "/file")
    return content


def purge(lab, name):
    lab.ctl("-y", "volume", "delete", name)
    lab.ctl("-y", "volume", "purge", name)


def collect_until_gone(lab, content):
    def is_gone():
        for host in lab.hosts:
            host.hostctl("-y", "cas", "gc", "--grace", "1m", check=True)
        return not lab.holders(content)

    wait_for("the collection", is_gone)


def test_two_hosts_return_with_the_files_that_were_purged_after_the_upgrade(old_lab):
    with old_lab(2) as lab:
        old_client = lab.host(1).client_source
        before = put_volume(lab, "before", 3 * MIB)
        lab.ctl("secret", "create", "keys", "KEY=sesame")
        lab.ctl("volume", "create", "runs", "--live")
        mounts = ("--wait", "--secret", "keys", "--volume", "runs:/runs")
        lab.job(1, "echo old > /runs/steps", *mounts)
        copy = upgrade(lab)
        assert copy["path"] in lab.ctl("upgrade", "status")
        assert Path(copy["path"]).is_relative_to(lab.host(1).data_dir)
        lab.job(1, "echo new >> /runs/steps", *mounts)
        lab.ctl("volume", "create", "lost")
        control = put_volume(lab, "control", 3 * MIB)
        purge(lab, "before")
        purge(lab, "control")
        collect_until_gone(lab, control)
        assert "content from before the upgrade" in lab.ctl("disk")

        first, second = lab.hosts
        first.stop()
        second.stop()
        (lab.programs / "current").unlink()
        (lab.programs / "current").symlink_to(f"versions/{OLD}")
        use_client(lab, old_client)
        lab.hostd(first, "restore", copy["path"], "--discard-state")
        first.start()
        token = lab.api("POST", "/host-tokens", {})["token"]
        lab.hostd(second, "join", lab.address(1), token, "--discard-state")
        second.start()
        wait_for("both hosts", lambda: all(map(lab.is_whole, lab.hosts)))

        assert [each["version"] for each in lab.api("GET", "/upgrade")["items"]] == [OLD, OLD]
        assert "lost" not in lab.ctl("volume", "list")
        lab.ctl("volume", "get", "before", "/file", "back")
        assert (lab.work / "back").read_bytes() == before
        said = lab.job(1, "cat /runs/steps; echo $KEY | tr a-z A-Z", *mounts)
        assert said.split() == ["old", "new", "SESAME"]
        assert lab.job(2, "echo ran", "--wait") == "ran\n"
        lab.wait_for_copies()


def test_a_short_disk_gets_the_room_that_the_way_back_takes(old_lab):
    with old_lab(1, disks={1: 600}) as lab:
        lab.ctl("volume", "create", "before")
        lab.job(1, "head -c 50000000 /dev/urandom > /v/file", "--wait", "--volume", "before:/v")
        upgrade(lab)
        purge(lab, "before")
        assert lab.stored_bytes(1) > 50_000_000

        with lab.full_disk(1):
            wait_for("the release", lambda: rollback_copy(lab)["why_released"])
            wait_for("the room", lambda: lab.stored_bytes(1) < 50_000_000)
        assert "short of disk space" in lab.ctl("upgrade", "status")
