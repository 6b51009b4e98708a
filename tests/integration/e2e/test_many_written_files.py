"""A container writes as many files as its host has memory for, and far more."""

import json
import subprocess

import pytest

from tests.support.capped_daemon import MIB, CappedDaemon, Refusal, memory_cgroup
from tests.support.small_lab import busybox_root

pytestmark = [pytest.mark.root, pytest.mark.real_start, pytest.mark.long, pytest.mark.timeout(900)]
CAP_BYTES = 768 * MIB
"""Half of it is for saves, which is enough for 310,000 empty files in one directory."""
REFUSAL = "needs more memory than the limit of 384 MiB"


@pytest.fixture
def daemon(tmp_path):
    box = subprocess.check_output(["tar", "-C", busybox_root(tmp_path / "box"), "-c", "."])
    with memory_cgroup() as cap, CappedDaemon(tmp_path / "d", cap, CAP_BYTES) as started:
        started.send("POST", "/images/import?name=box", box)
        started.run("volume", "create", "data")
        pid = started.process.pid
        yield started
        print(f"the daemon's peak: {started.peak_bytes() // MIB} MiB")
        assert (started.process.pid, started.is_running) == (pid, True)


def writing(directory, count):
    return f"mkdir -p {directory}; cd {directory}; seq {count} | xargs touch"


def submit(daemon, script):
    options = ("--no-files", "--image", "box", "--volume", "data:/data", "--retries", "2")
    job = daemon.run("-q", "submit", *options, "sh", "-c", script).strip()
    daemon.hostctl("attach", job, timeout_s=800)
    return json.loads(daemon.run("--json", "job", "show", job))


@pytest.mark.parametrize("directory", ["out", "/data/out"], ids=["job", "volume"])
def test_files_just_below_the_limit_are_saved(daemon, directory):
    assert submit(daemon, writing(directory, 300_000))["state"] == "succeeded"


@pytest.mark.parametrize("directory", ["out", "/data/out"], ids=["job", "volume"])
def test_files_beyond_the_limit_fail_their_job_once_and_are_kept(daemon, directory):
    job = submit(daemon, writing(directory, 400_000))
    assert (job["state"], len(job["attempts"])) == ("failed", 1)
    assert REFUSAL in json.dumps(job)
    assert list((daemon.data_dir / "unsaved").glob("*/**/out/400000"))
    assert submit(daemon, writing(directory + "-next", 10))["state"] == "succeeded"


def test_files_beyond_the_limit_fail_only_their_build(daemon, tmp_path):
    (context := tmp_path / "context").mkdir()
    (context / "Dockerfile").write_text(f"FROM box\nRUN {writing('/out', 400_000)}\n")
    with pytest.raises(Refusal, match=REFUSAL):
        daemon.run("build", str(context))
