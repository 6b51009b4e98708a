"""A backup has what a running workspace wrote just before it, or says that it has not."""

import pytest

from tests.cluster.lab import wait_for
from tests.support.backups import back_up
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

PLACES = ("/root", "/etc", "/data")


def test_a_workspace_on_another_host_is_saved_first_or_named():
    lab = SmallLab(2)
    lab.host(2).time_scale = 1.0  # Its periodic saves must not come to the backup's help.
    with lab:
        (lab.work / "passphrase").write_text("a passphrase of the lab")
        back_up(lab.host(1), lab.work, "backups")
        lab.ctl("volume", "create", "data")
        options = ("--image", "box", "--cpu", "0.1", "--volume", "data:/data", "--host", lab.id(2))
        lab.ctl("workspace", "create", "dev", *options)
        for word in ("first", "second"):
            script = "; ".join(f"yes {word}{each} | head -n 9000 > {each}/file" for each in PLACES)
            lab.ctl("exec", "dev", "--", "sh", "-c", script)
            lab.ctl("backup", "create")
            saved = {each.read_bytes() for each in lab.work.glob("backups/blobs/*/*")}
            assert [e for e in PLACES if f"{word}{e}\n".encode() * 9000 not in saved] == []

        lab.wait_for_copies()
        lab.host(2).kill9()
        wait_for("its absence", lambda: not lab.is_whole(lab.host(1)))
        failed = lab.try_ctl("backup", "create")
        assert failed.returncode != 0
        assert "workspace dev" in failed.stderr
