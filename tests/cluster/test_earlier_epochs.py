"""Whole daemons and a laptop, when a repaired host returns and when a restore is practised."""

import os
import subprocess
import sys

import pytest

from tests.cluster.lab import DEADLINE_S, wait_for
from tests.daemon_process import ROOT
from tests.support.backups import back_up
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]


def laptop_of(lab):
    """Return a function that creates a volume through some hosts, and returns the warnings."""
    environ = os.environ | lab.access() | {"XDG_CACHE_HOME": str(lab.work / "laptop")}

    def create_volume(name, *numbers):
        urls = ",".join(f"https://{lab.address(each)}:7900" for each in numbers)
        done = subprocess.run(
            [*lab.outside, sys.executable, "-m", "hostd.cli", "volume", "create", name],
            env=environ | {"HOSTD_URL": urls},
            cwd=ROOT,
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return done.stderr

    return create_volume


def volumes(host):
    return host.hostctl("volume", "list", check=True).stdout


def route(lab, verb):
    """Add or delete what keeps hosts 1 and 2 apart. The laptop reaches both."""
    command = [*lab.host(1).prefix, "ip", "route", verb, "blackhole", lab.address(2)]
    subprocess.run(command, check=True, timeout=DEADLINE_S)


@pytest.mark.parametrize("engine", ["embedded", "etcd"])
def test_a_repaired_voter_is_passed_over_then_fenced_and_joins_again(engine):
    with SmallLab(2, engine=engine) as lab:
        (old, new), create_volume = lab.hosts, laptop_of(lab)
        lab.wait_for_copies()
        new.stop()
        lab.hostd(new, "recover", "--i-lost-the-others")
        if lab.etcd is None:  # Otherwise this would split etcd too.
            route(lab, "add")
        lab.ctl("volume", "create", "stale")
        new.start()
        if lab.etcd is None:
            assert "earlier epoch" in create_volume("first", 1, 2)
            assert "first" in volumes(new)
            route(lab, "del")
        wait_for("the fence", lambda: "hostd join" in old.hostctl("volume", "list").stderr)
        assert "is fenced" in create_volume("second", 1, 2)
        assert "second" in volumes(new)

        assert old.stop() == 0
        old.start()
        assert "is fenced" in old.hostctl("volume", "create", "refused").stderr
        assert "is fenced" in old.hostctl("doctor").stdout
        assert "lifted" in lab.hostd(old, "unfence")
        wait_for("its own state", lambda: "stale" in old.hostctl("volume", "list").stdout)

        old.stop()
        (old.data_dir / "fence.json").unlink()  # This forgets that the witness was overruled.
        new.hostctl("-y", "host", "remove", "--force", lab.id(1), check=True)
        old.log_path.write_text("")
        old.start()
        assert "leads no more" not in old.log()
        lab.join(old)
        wait_for("both hosts", lambda: all(map(lab.is_whole, lab.hosts)))
        assert lab.job(1, "echo ran", "--wait") == "ran\n"
        assert create_volume("third", 1, 2) == ""


def test_a_practice_restore_on_a_former_host_disturbs_neither_lab_nor_laptop():
    with SmallLab(3) as lab:
        (living, other, spare), create_volume = lab.hosts, laptop_of(lab)
        lab.wait_safe()
        (lab.work / "passphrase").write_text("a passphrase of the lab")
        back_up(living, lab.work, "backups")
        spare.stop()  # The lab keeps dialling its address, and the laptop has it too.
        options = ("--passphrase-file", str(lab.work / "passphrase"), "--without-cloud")
        lab.hostd(spare, "restore", str(lab.work / "backups"), *options, "--discard-state")
        spare.start()

        create_volume("practice", 3)
        assert create_volume("real", 1, 2, 3) == ""
        assert "restored copy" in create_volume("redirected", 3, 2, 1)
        names = {"practice", "real", "redirected"}
        assert names & set(volumes(other).split()) == {"real", "redirected"}
        assert names & set(volumes(spare).split()) == {"practice"}
        living.hostctl("backup", "create", check=True)
        assert lab.job(2, "echo ran", "--wait") == "ran\n"
        assert not any((each.data_dir / "fence.json").exists() for each in lab.hosts)
