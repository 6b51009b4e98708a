"""However long the daemon is away, a job that has exited keeps its status and its files.

Three limits run out without a daemon: the shim's ``runtime.outlive_s``, the minute after which
hostd-fs takes unused mounts away, and the job's own time limit.
"""

import signal
import time

import msgspec
import psutil
import pytest

from hostd.agent.saved_state import NOTES
from hostd.fs import desertion, link
from hostd.jobs.saved_state import KeptAttempt
from hostd.runtime.notes import read_note, write_note
from tests.cluster.lab import wait_for
from tests.daemon_process import free_port
from tests.support.job_users import User

SETTINGS = {"api.listen": f"127.0.0.1:{free_port()}", "runtime.outlive_s": 3}
TRAINER = """
import os, pathlib, signal, sys

ending = {signal.SIGUSR2}
signal.pthread_sigmask(signal.SIG_BLOCK, ending)
for each in (signal.SIGTERM, signal.SIGUSR1):
    signal.signal(each, lambda *_: print("signalled"))
print("ready")
if os.environ["HOSTD_ATTEMPT"] == "1":
    signal.sigwaitinfo(ending)
for path in ("model", *sys.argv[2:]):
    pathlib.Path(path).write_text("of attempt " + os.environ["HOSTD_ATTEMPT"])
print("last words")
sys.exit(int(sys.argv[1]))
"""


@pytest.fixture(scope="module")
def ada(daemon, tmp_path_factory):
    daemon.hostctl("user", "add", "ada").check_returncode()
    user = User(daemon, "ada", tmp_path_factory.mktemp("users") / "ada")
    (user.directory / "train.py").write_text(TRAINER)
    yield user
    user.client.close()


def log_of(job):
    lines = job.client.lines("GET", f"/api/v1/logs/{job.id}?tail=1000")
    return [each["text"] for each in lines]


class Trainer:
    """A job that exits when the test says so."""

    def __init__(self, user, *words):
        self.id = user.run("-q", "submit", "--cpu", "0.1", *words).stdout.strip()
        self.client, self.job = user.client, user.job(self.id)
        self.wait_for_line("ready")
        [attempt] = self.shown()["attempts"]
        self.note = user.daemon.run_dir / NOTES / attempt["container_id"]
        self.init = psutil.Process(read_note(self.note, KeptAttempt).container.pid)
        [self.process] = self.init.children()

    def shown(self):
        return self.client.request("GET", f"/api/v1/jobs/{self.id}")

    def wait_for_line(self, text):
        wait_for(text, lambda: text in log_of(self))

    def outcomes(self):
        self.job.wait(120)
        return [(each["outcome"], each["exit_status"]) for each in self.shown()["attempts"]]

    def model(self, directory):
        self.job.download(directory / self.id)
        return (directory / self.id / "model").read_text()


def has_exited(process):
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def outlast_the_limits(daemon, still_running, *, in_real_time):
    """Return when the shim has killed what runs, and hostd-fs has looked for its users."""
    wait_for("the shim gives up", lambda: all(has_exited(each.init) for each in still_running))
    if in_real_time:
        time.sleep(link.ALONE_MAX_S + 5)
    else:
        desertion.clear(daemon.run_dir)


@pytest.mark.parametrize("in_real_time", [False, pytest.param(True, marks=pytest.mark.long)])
def test_each_phase_of_a_job_outlasts_the_daemons_limits(daemon, ada, tmp_path, in_real_time):
    volume = ada.volume()
    exiting = {
        "starting": Trainer(ada, "train.py", "0"),
        "succeeding": Trainer(ada, "--volume", f"{volume}:/data", "train.py", "0", "/data/model"),
        "failing": Trainer(ada, "train.py", "3"),
        "warm": Trainer(ada, "--warm", "train.py", "0"),
        "warned": Trainer(ada, "--time", "2h", "--signal", "USR1@3600", "train.py", "4"),
        "cancelled": Trainer(ada, "--grace", "1h", "train.py", "0"),
    }
    running = Trainer(ada, "train.py", "0")
    running_warm = Trainer(ada, "--warm", "train.py", "0")
    ada.client.request("POST", f"/api/v1/jobs/{exiting['cancelled'].id}/cancel")
    ada.run("job", "update", exiting["warned"].id, "--time", "3601s")
    for name in ("warned", "cancelled"):
        exiting[name].wait_for_line("signalled")
        note = exiting[name].note
        wait_for("its note", lambda note=note: is_signalled(read_note(note, KeptAttempt)))

    daemon.process.send_signal(signal.SIGSTOP)  # The shim's time must not run yet.
    try:
        for each in exiting.values():
            each.process.send_signal(signal.SIGUSR2)
        wait_for("their ends", lambda: all(has_exited(e.process) for e in exiting.values()))
    finally:
        daemon.kill9()
    # The daemon has gone before it could note the first job's start, and the second's time is up.
    edit_note(exiting["starting"], began_at_us=0)
    edit_note(exiting["succeeding"], deadline_s=time.monotonic())
    outlast_the_limits(daemon, [running, running_warm], in_real_time=in_real_time)
    back_at_us = time.time_ns() // 1000
    daemon.start()

    outcomes = {name: each.outcomes() for name, each in exiting.items()}
    assert [status for _, status in outcomes.pop("warned")] == [4]
    assert outcomes == {
        "starting": [("succeeded", 0)],
        "succeeding": [("succeeded", 0)],
        "failing": [("failed", 3)],
        "warm": [("succeeded", 0)],
        "cancelled": [("cancelled", 0)],
    }
    for name in ("succeeding", "failing", "warm"):  # The daemon's absence is no run time.
        assert exiting[name].shown()["attempts"][0]["ended_at_us"] < back_at_us
    assert {each.model(tmp_path) for each in exiting.values()} == {"of attempt 1"}
    assert all("last words" in log_of(each) for each in exiting.values())
    assert ada.read(volume, "model") == "of attempt 1"
    for each in (running, running_warm):
        assert each.outcomes() == [("lost", None), ("succeeded", 0)]


def is_signalled(kept):
    return kept.is_signalled or kept.is_warned


def edit_note(trainer, **fields):
    kept = read_note(trainer.note, KeptAttempt)
    write_note(trainer.note, msgspec.structs.replace(kept, **fields))


def test_a_job_whose_files_were_being_saved_outlasts_them_too(daemon, ada, tmp_path):
    many = [f"part-{number}" for number in range(3_000)]
    saving, running = Trainer(ada, "train.py", "0", *many), Trainer(ada, "train.py", "0")
    saving.process.send_signal(signal.SIGUSR2)
    wait_for("its end", lambda: has_exited(saving.init))
    daemon.kill9()
    outlast_the_limits(daemon, [running], in_real_time=False)
    daemon.start()
    assert saving.outcomes() == [("succeeded", 0)]
    assert saving.model(tmp_path) == "of attempt 1"
    assert len(list(tmp_path.glob("*/part-*"))) == len(many)
