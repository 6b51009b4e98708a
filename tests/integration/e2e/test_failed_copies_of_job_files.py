"""A job's files reach the state although a copy to the lab fails, as over a cloud host's link."""

import socket
import sys
from contextlib import contextmanager
from functools import partial

import pytest

from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, shared_data_dir

pytestmark = pytest.mark.takes_turns

DAEMON = """
import itertools, runpy
from hostd.assembly.content import Content
from hostd.errors import TimeoutError

secure, tries = Content.secure, itertools.count()

async def fail_at_first(self, image, *, after=None, writer=""):
    if "HOSTD_OUTPUT" in self.images.manifest(image).config.env and next(tries) < {failures}:
        raise TimeoutError("the lab's leader did not answer")
    await secure(self, image, after=after, writer=writer)

Content.secure = fail_at_first
runpy.run_module("hostd.daemon", run_name="__main__")
"""


@contextmanager
def host_whose_copies_fail(failures):
    host = DaemonProcess(shared_data_dir())
    host.program = [sys.executable, "-c", DAEMON.format(failures=failures)]
    host.time_scale = 0.05
    with host:
        yield host


def submit(host, script):
    return host.hostctl("-q", "submit", "--no-files", "--", "sh", "-c", script).stdout.strip()


def end_of(host, job):
    shown = partial(host.client().request, "GET", f"/api/v1/jobs/{job}")
    wait_for("the job's end", lambda: shown()["ended_at_us"])
    return shown()["state"]


def result_of(host, job, directory):
    host.hostctl("job", "get", job, cwd=directory)
    return [each.read_text() for each in directory.rglob("result")]


def test_the_last_files_are_copied_again(tmp_path):
    with host_whose_copies_fail(1) as host:
        job = submit(host, "echo 1 > result")
        assert end_of(host, job) == "succeeded"
        assert result_of(host, job, tmp_path) == ["1\n"]


def test_a_running_job_s_files_are_copied_again_although_they_do_not_change(tmp_path):
    with host_whose_copies_fail(1) as host:
        job = submit(host, "echo 1 > result; sleep 600")
        try:
            assert wait_for("the file", lambda: result_of(host, job, tmp_path)) == ["1\n"]
            assert "cannot be saved at present" in _log_of(host, job)
        finally:
            host.hostctl("--yes", "job", "cancel", job).check_returncode()
            end_of(host, job)


def test_a_job_ends_only_when_its_files_reach_the_lab_and_the_next_daemon_brings_them(tmp_path):
    with host_whose_copies_fail(1_000) as host:
        job = submit(host, "echo 1 > result")
        wait_for("the warning", lambda: "not saved yet" in host.hostctl("job", "show", job).stdout)
        assert host.client().request("GET", f"/api/v1/jobs/{job}")["state"] == "running"
        assert host.stop() == 0
        host.program = [sys.executable, "-m", "hostd.daemon"]
        host.start()
        assert end_of(host, job) == "succeeded"
        assert result_of(host, job, tmp_path) == ["1\n"]


def _log_of(host, job):
    done = host.hostctl("logs", job)
    return done.stdout + done.stderr


def test_a_stop_asks_systemd_for_the_time_to_save(tmp_path):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(tmp_path / "notify"))
        systemd.settimeout(60)
        host = DaemonProcess(shared_data_dir())
        host.prefix = ["env", f"NOTIFY_SOCKET={tmp_path}/notify"]
        with host:
            assert systemd.recv(99) == b"READY=1"
        assert systemd.recv(99) == b"EXTEND_TIMEOUT_USEC=720000000"
