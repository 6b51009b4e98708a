"""A job that exits while its host's daemon is away runs once, although the leader gives up on
that host, or the machine loses power."""

import contextlib
import secrets
import subprocess

import pytest

from hostd.agent.saved_state import NOTES
from hostd.fs.durable import sync_directory
from hostd.jobs.saved_state import KeptAttempt
from hostd.runtime.notes import read_note
from tests.cluster.jobs import only_open
from tests.cluster.lab import DEADLINE_S, wait_for
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.takes_turns]

KEPT = "it has exited, and waits with its files for hostd to start"


@pytest.fixture(autouse=True)
def _leaves_nothing():
    """The lab ends all daemons, and what they started."""


@pytest.fixture(scope="module")
def lab():
    settings = {"runtime.patience_min_s": 5, "runtime.patience_max_s": 5}
    with SmallLab(2, disks={2: 2_000}, settings=settings) as lab:
        yield lab


class Job:
    """It starts on the second host, may move to the first, and exits when the test says so."""

    def __init__(self, lab, status=0):
        self.lab, self.name = lab, f"job-{secrets.token_hex(4)}"
        lab.ctl("volume", "create", self.name)
        end = "kill -KILL $$" if status == 137 else f"exit {status}"
        script = (
            f"touch /s/{self.name}-began; until [ -e /s/{self.name}-go ]; do sleep 0.1; done;"
            f" echo attempt $HOSTD_ATTEMPT | tee model >/v/model; {end}"
        )
        mounts = ("--volume", f"{self.name}:/v", "--host-dir", f"{lab.shared}:/s")
        place = ("--no-files", "--image", "box", "--cpu", "0.1")
        with only_open(lab, lab.host(2)):
            self.id = lab.ctl("submit", *place, *mounts, "--", "sh", "-c", script).strip()
            wait_for("its start", (lab.shared / f"{self.name}-began").exists)
        note = lab.host(2).run_dir / NOTES / self.record()["attempts"][0]["container_id"]
        wait_for("the note of its start", lambda: read_note(note, KeptAttempt).began_at_us)

    def record(self):
        return self.lab.api("GET", f"/jobs/{self.id}")

    def finish(self):
        (self.lab.shared / f"{self.name}-go").touch()

    def outcomes(self):
        wait_for("its end", lambda: self.record()["ended_at_us"])
        return [(each["outcome"], each["exit_status"]) for each in self.record()["attempts"]]

    def models(self):
        place = self.lab.work / self.name
        self.lab.ctl("job", "get", self.id, "--to", place)
        in_volume = self.lab.ctl("volume", "get", self.name, "model", "-")
        return {(place / "model").read_text(), in_volume}


def exit_without_a_daemon(lab, *jobs):
    """Return when the leader has heard of the exits. Until then no other host can take a job."""
    first = f"/hosts/{lab.id(1)}"
    lab.api("PATCH", first, {"state": "cordoned"})
    lab.kill_daemon(2)
    for job in jobs:
        job.finish()
    for job in jobs:
        wait_for("the deputy's report", lambda job=job: KEPT in job.record()["reason"])
    lab.api("PATCH", first, {"state": "active"})


def test_the_leader_moves_only_the_job_that_had_not_exited(lab):
    succeeding, failing, killed, running = Job(lab), Job(lab, 3), Job(lab, 137), Job(lab)
    exit_without_a_daemon(lab, succeeding, failing, killed)
    try:
        wait_for("the move", lambda: len(running.record()["attempts"]) == 2)
        running.finish()
        assert running.outcomes() == [("lost", None), ("succeeded", 0)]
    finally:
        lab.host(2).start()
    assert (succeeding.outcomes(), failing.outcomes()) == ([("succeeded", 0)], [("failed", 3)])
    assert succeeding.models() == failing.models() == {"attempt 1\n"}
    assert killed.outcomes() == [("failed", 137)]


@pytest.mark.long
def test_the_deputy_outlasts_a_daemon_that_fails_at_each_start(lab):
    host, exiting, running = lab.host(2), Job(lab), Job(lab)
    lab.api("PATCH", f"/hosts/{lab.id(1)}", {"state": "cordoned"})
    lab.kill_daemon(2)
    exiting.finish()
    listen, host.settings["peer.listen"] = host.settings["peer.listen"], f"{lab.address(1)}:7901"

    def after_a_failed_start(job):
        with contextlib.suppress(AssertionError):  # Its API may answer before it ends.
            host.start()
        assert host.process.wait(DEADLINE_S)
        assert "cannot be used: Cannot assign requested address" in host.log()
        return job.record()

    try:
        wait_for("the deputy's report", lambda: KEPT in after_a_failed_start(exiting)["reason"])
        lab.api("PATCH", f"/hosts/{lab.id(1)}", {"state": "active"})
        wait_for("the other job's move", lambda: after_a_failed_start(running)["attempts"][1:])
        running.finish()
    finally:
        host.settings["peer.listen"] = listen
        host.start()
    assert exiting.outcomes() == [("succeeded", 0)]
    assert exiting.models() == {"attempt 1\n"}


@pytest.mark.long
def test_the_end_of_a_gang_outlasts_a_power_cut(lab):
    host = lab.host(2)  # The leader must wait for its boot, however long that takes.
    host.stop()
    brief = dict(host.settings)
    host.settings |= {"runtime.patience_min_s": 600, "runtime.patience_max_s": 600}
    host.start()
    host.settings = brief
    flag = f"gang-{secrets.token_hex(4)}"
    script = (
        f"touch /s/{flag}-$NODE_RANK; until [ -e /s/{flag}-go ]; do sleep 0.1; done;"
        " echo attempt $HOSTD_ATTEMPT >shard$NODE_RANK"
    )
    options = "--no-files", "--image=box", "--cpu=0.1", "--nodes=2", "--spread", "--no-shared-dir"
    job = lab.ctl("submit", *options, f"--host-dir={lab.shared}:/s", "sh", "-c", script).strip()
    wait_for("both ranks", lambda: len(list(lab.shared.glob(f"{flag}-?"))) == 2)
    notes = lab.host(2).run_dir / NOTES
    wait_for(
        "its note", lambda: all(read_note(e, KeptAttempt).began_at_us for e in notes.glob("ct-*"))
    )
    lab.kill_daemon(2)
    (lab.shared / f"{flag}-go").touch()
    wait_for("its end is noted", lambda: marked_ends(lab.host(2).data_dir))
    with lab.switched_off(2):
        pass
    lab.ctl("attach", job)
    attempts = lab.api("GET", f"/jobs/{job}")["attempts"]
    assert [each["outcome"] for each in attempts] == ["succeeded"] * 2, attempts
    lab.ctl("job", "get", job, "--to", place := lab.work / flag)
    assert [(place / f"shard{rank}").read_text() for rank in (0, 1)] == ["attempt 1\n"] * 2


def test_an_end_outlasts_a_power_cut(lab):
    succeeding, failing = Job(lab), Job(lab, 3)
    exit_without_a_daemon(lab, succeeding, failing)
    disk = lab.host(2).data_dir
    wait_for("both ends are noted", lambda: len(marked_ends(disk)) == 2)
    lab.api("PATCH", f"/hosts/{lab.id(1)}", {"state": "cordoned"})  # A boot may take its time.
    with lab.switched_off(2):
        pass
    assert (succeeding.outcomes(), failing.outcomes()) == ([("succeeded", 0)], [("failed", 3)])
    assert succeeding.models() == failing.models() == {"attempt 1\n"}
    lab.api("PATCH", f"/hosts/{lab.id(1)}", {"state": "active"})


def marked_ends(disk):
    """The rename of a mark is synced after it shows, so this syncs the directory itself."""
    marked = [each.parent for each in disk.glob("*/*/exit") if each.with_name("unsaved").exists()]
    for each in marked:
        sync_directory(str(each))
    return marked


def test_the_wait_ends_with_the_machine(lab):
    job = Job(lab)
    exit_without_a_daemon(lab, job)
    with lab.switched_off(2):
        assert job.outcomes() == [("lost", None), ("succeeded", 0)]


def test_a_stranger_cannot_report_exits(lab):
    address = lab.api("GET", f"/hosts/{lab.id(1)}")["address"]
    command = ["curl", "-sk", "--noproxy", "*", "-m", "30", "-w", "%{http_code}", "-o", "/dev/null"]
    command += ["-d", '["ct-1"]', f"https://{address}/exits"]
    assert subprocess.check_output([*lab.outside, *command], text=True) == "401"
