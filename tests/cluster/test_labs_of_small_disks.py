"""A lab takes, backs up and restores more than any one of its hosts can hold."""

import filecmp

import pytest

from tests.cluster.lab import wait_for
from tests.support.backups import back_up
from tests.support.small_lab import MIB, SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]


class Unjoined(SmallLab):
    def join_all(self):
        """The test lets the hosts join."""


def test_a_backup_is_made_and_restored_by_a_host_that_is_smaller_than_one_file(tmp_path):
    (tmp_path / "passphrase").write_text("a long passphrase\n")
    with SmallLab(2, disks={1: 100}, settings={"peer.replicas": 1}) as lab:
        files = lab.data_set("set", [105 * MIB, *[MIB // 2] * 120])
        lab.ctl("volume", "create", "set")
        lab.ctl("volume", "put", "set", files)
        expected = {each.name: each.read_bytes() for each in files.iterdir()}
        back_up(lab.host(1), tmp_path, "backups")
    source = str(tmp_path / "backups"), "--passphrase-file", str(tmp_path / "passphrase")
    with Unjoined(2, disks={1: 100}, settings={"peer.replicas": 1}) as lab:
        lab.hostd(lab.host(1), "restore", *source, "--partial", "--discard-state")
        lab.join(lab.host(2))
        wait_for("both hosts are there", lambda: lab.is_whole(lab.host(1)))
        lab.hostd(lab.host(1), "restore", *source, "--rest")
        lab.ctl("volume", "get", "set", "set", got := lab.work / "got")
        assert [name for name, data in expected.items() if (got / name).read_bytes() != data] == []
        lab.wait_for_copies()


def test_an_upload_that_fills_the_lab_says_so_and_earlier_files_stay_readable():
    with SmallLab(2, disks={1: 100, 2: 100}) as lab:
        lab.ctl("volume", "create", "set")
        lab.ctl("volume", "put", "set", first := lab.data_set("first", [5 * MIB]))
        done = lab.try_ctl("volume", "put", "set", lab.data_set("more", [18 * MIB] * 12))
        assert done.returncode != 0
        assert "the lab is full" in done.stderr
        lab.ctl("volume", "get", "set", "first/shard-0000", lab.work / "got")
        assert filecmp.cmp(first / "shard-0000", lab.work / "got", shallow=False)
