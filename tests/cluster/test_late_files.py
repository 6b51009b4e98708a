"""Files that arrive late replace nothing newer, and nobody takes an older copy for them."""

import os
import signal

import pytest

from tests.cluster.lab import wait_for
from tests.daemon_process import ROOT
from tests.releases import unpack_release
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root]

WRITES_TWICE = """
[ $HOSTD_ATTEMPT = 1 ] || { cp model began-with; exit 0; }
echo saved >model
until [ -e /s/go ]; do sleep 0.1; done
echo last | tee model /v/own; sync model /v/* /v; touch /s/written; sleep 600
"""
CONTESTS = """
touch /s/began; until [ -e /s/go ]; do sleep 0.1; done
echo last >/v/contested; sync /v/* /v; touch /s/contested; sleep 600
"""


def start_writer(lab, number):
    """Return a job whose last writes its host's daemon, which stands still, has not seen."""
    lab.ctl("volume", "create", "v")
    job = lab.job(
        number, WRITES_TWICE, "--volume", "v:/v", "--host-dir", f"{lab.shared}:/s"
    ).strip()
    wait_for("the first save", lambda: lab.api("GET", f"/jobs/{job}/files")["items"])
    lab.host(number).process.send_signal(signal.SIGSTOP)
    (lab.shared / "go").touch()
    wait_for("the last writes", (lab.shared / "written").exists)
    return job


def files_of(lab, job, *options):
    target = lab.work / "-".join((job, *options))
    lab.ctl("job", "get", job, "--wait", "--to", target, *options)
    return {
        str(e.relative_to(target)): e.read_text().strip() for e in target.rglob("*") if e.is_file()
    }


def test_a_volatile_layer_of_release_0_4_0_is_kept_apart(tmp_path):
    lab = SmallLab(1)
    lab.host(1).use_source(unpack_release("0.4.0", tmp_path, "hostd", "ui"))
    lab.host(1).time_scale = 0.05
    with lab:
        job = start_writer(lab, 1)
        with lab.switched_off(1, is_power_cut=False):
            lab.host(1).use_source(ROOT)
        assert files_of(lab, job)["began-with"] == "saved"
        assert files_of(lab, job, "--attempt", "1")["model"] == "last"
        assert [e.read_text() for e in lab.host(1).data_dir.glob("unsaved/*/own")] == ["last\n"]


def test_a_file_that_can_never_fit_holds_up_no_other_and_its_job_is_no_success():
    lab = SmallLab(1, disks={1: 200})
    lab.host(1).time_scale = 0.1
    with lab:
        script = "head -c 100000000 /dev/zero >model.pt; seq 1000 >table.csv"
        job = lab.job(1, script, "--shared-dir").strip()
        got = lab.try_ctl("job", "get", job, "--wait", "--to", "back")
        assert got.returncode != 0
        assert "cannot be saved" in got.stderr
        assert "ask an admin for the others" in got.stderr
        assert [each.name for each in (lab.work / "back").iterdir()] == ["table.csv"]
        assert lab.api("GET", f"/jobs/{job}")["state"] == "failed"
        assert lab.try_ctl("cluster", "check").returncode != 0
        assert "cannot be saved" in lab.try_ctl("job", "open", job).stderr


@pytest.fixture(scope="module")
def lab():
    made = SmallLab(2, disks={2: 200})
    for host in made.hosts:
        host.time_scale = 0.1
    with made:
        yield made


@pytest.fixture(scope="module")
def rebooted(lab):
    """A job whose host lost its power, while somebody else wrote a file of a second job there."""
    lab.ctl("volume", "create", "w")
    places = ("--volume", "w:/v", "--host-dir", f"{lab.shared}:/s")
    lab.job(2, CONTESTS, "--name", "second", *places)
    wait_for("its start", (lab.shared / "began").exists)
    job = start_writer(lab, 2)
    wait_for("its write", (lab.shared / "contested").exists)
    with lab.switched_off(2):
        (lab.work / "contested").write_text("newer\n")
        os.utime(lab.work / "contested", (1, 1))
        lab.ctl("volume", "put", "w", "contested")
    assert files_of(lab, job) == {"model": "last", "began-with": "last"}
    return job


def test_the_save_before_a_reboot_can_still_be_fetched(lab, rebooted):
    wanted = {"model": "last", "hostd-before-reboot/model": "saved"}
    assert files_of(lab, rebooted, "--attempt", "1") == wanted


def test_a_recovered_change_collides_with_a_newer_commit_and_fails_its_job(lab, rebooted):
    assert lab.ctl("volume", "get", "v", "own", "-") == "last\n"
    wait_for("the failure", lambda: lab.api("GET", "/jobs/second")["state"] == "failed")
    assert lab.ctl("volume", "get", "w", "contested", "-") == "newer\n"
    assert "contested" in lab.ctl("volume", "conflicts", "w")
