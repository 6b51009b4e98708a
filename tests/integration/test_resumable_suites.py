"""``pytest --resume``, run on a small suite in a git repository of its own."""

import os
import select
import signal
import subprocess
import sys

import pytest

from hostd.linux import libc
from tests.daemon_process import ROOT
from tests.support.resume.journal import PATH, current_revision
from tests.support.resume.leftovers import environments

pytestmark = pytest.mark.takes_turns

SAMPLE = """
import os, subprocess, sys, time
from pathlib import Path
import pytest

@pytest.mark.parametrize("name", "abc")
def test(name, request):
    with open("../ran", "a") as file:
        file.write(name)
    if name == "b":
        exec(os.environ["IN_B"])
"""
WORKERS = ("-p", "xdist.plugin", "-n", "1")


class Suite:
    def __init__(self, root):
        self.root = root
        self.ran = ""
        """The tests that the latest run has started."""

    def git(self, *arguments):
        identity = ["-c", "user.name=test", "-c", "user.email=test@lab.example"]
        subprocess.run(["git", *identity, *arguments], cwd=self.root, check=True, timeout=60)

    def commit(self):
        self.git("add", ".")
        self.git("commit", "--allow-empty", "--no-gpg-sign", "-qm", "next")

    def run(self, *options, in_b="", **variables):
        """Run the suite. The second of its three tests executes the code ``in_b``."""
        trace = self.root.parent / "ran"
        trace.write_text("")
        environ = {
            "PATH": os.environ["PATH"],
            "PYTHONPATH": str(ROOT),
            # At its end, pytest deletes the directories of earlier runs, which can take minutes.
            "TMPDIR": str(self.root.parent),
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            "PYTEST_PLUGINS": "tests.support.resume.plugin",
            "IN_B": in_b,
            **variables,
        }
        command = [sys.executable, "-m", "pytest", "--resume", *options]
        done = subprocess.run(
            command, cwd=self.root, env=environ, capture_output=True, text=True, timeout=300
        )
        self.ran = trace.read_text()
        return done


@pytest.fixture
def suite(tmp_path):
    made = Suite(tmp_path / "checkout")
    made.root.mkdir()
    (made.root / "test_it.py").write_text(SAMPLE)
    (made.root / ".gitignore").write_text(".test-data\n__pycache__\n")
    made.git("init", "-q")
    made.commit()
    return made


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_stopped_run_goes_on_with_the_interrupted_test(suite, number):
    suite.run(in_b=f"os.kill(os.getpid(), {number.value}); time.sleep(60)")
    with (suite.root / PATH).open("a") as journal:
        journal.write('\n{"test": "half a li')
    assert "In total: 3 passed." in suite.run().stdout
    assert suite.ran == "bc"


def test_next_run_stops_the_processes_of_a_killed_one(suite):
    start = "Path('../pid').write_text(str(subprocess.Popen(['sleep', '600']).pid))"
    suite.run(in_b=f"{start}; os.kill(os.getpid(), 9)")
    pid = int((suite.root.parent / "pid").read_text())
    with open(libc.pidfd_open(pid), "rb", buffering=0) as leftover:
        assert "an earlier run left behind: 1." in suite.run().stdout
        ended, _, _ = select.select([leftover], [], [], 0)
    assert ended


def test_second_run_spares_the_processes_of_a_running_one(suite):
    code = (
        "with subprocess.Popen(['cat'], stdin=subprocess.PIPE) as child:\n"
        "    subprocess.run([sys.executable, '-m', 'pytest', '--resume', '--co'], check=True)\n"
        "    assert child.poll() is None"
    )
    assert suite.run(in_b=code).returncode == 0


@pytest.mark.parametrize("workers", [(), WORKERS], ids=["alone", "workers"])
def test_budget_ends_a_run_between_two_tests(suite, workers):
    stopped = suite.run("--budget", "1e-9", *workers)
    assert stopped.returncode != 0
    assert "In total: 2 not run, 1 passed." in stopped.stdout
    suite.run(*workers)
    assert suite.ran == "bc"
    assert suite.run(*workers).returncode == 0
    assert suite.ran == ""


@pytest.mark.parametrize(
    ("code", "outcome"),
    [
        ("assert False", "failed"),
        ("request.addfinalizer(lambda: 1 / 0)", "failed"),
        ("pytest.skip('not here')", "skipped"),
    ],
)
def test_only_a_clean_pass_counts(suite, code, outcome):
    assert f"{outcome}: test_it.py::test[b] (no pass recorded)" in suite.run(in_b=code).stdout
    suite.run()
    assert suite.ran == "b"


def test_the_search_for_leftovers_passes_over_a_process_that_cannot_be_read(tmp_path):
    hung, other = tmp_path / "1", tmp_path / "2"
    hung.mkdir()
    other.mkdir()
    os.mkfifo(hung / "environ")
    (other / "environ").write_bytes(b"A=1\0B=2")
    with (hung / "environ").open("r+b", buffering=0):  # A reader waits until this writer has gone.
        assert environments([hung, other], timeout_s=3) == {other: [b"A=1", b"B=2"]}


def test_failure_cancels_an_earlier_pass(suite):
    suite.run()
    assert "In total: 1 failed, 2 passed." in suite.run("--again", in_b="assert False").stdout


def test_list_names_the_commit_of_the_last_pass(suite):
    suite.run()
    first = current_revision(suite.root)
    (suite.root / "product.py").touch()
    suite.commit()
    listed = suite.run("--pending", *WORKERS)
    assert f"passed on earlier code: test_it.py::test[a] (last passed on {first})" in listed.stdout
    assert listed.returncode == 1
    assert suite.ran == ""
    assert suite.run("--pending", "--since", first).returncode == 0


def test_prose_voids_no_pass_during_a_run_or_after_it(suite):
    suite.run(in_b="Path('notes.md').touch()")
    suite.commit()
    assert suite.run("--pending").returncode == 0


def test_list_tells_an_earlier_failure_from_an_earlier_pass(suite):
    suite.run("-x", in_b="assert False")
    (suite.root / "product.py").touch()
    total = "In total: 1 failed on earlier code, 1 not run, 1 passed on earlier code."
    assert total in suite.run("--pending").stdout


def test_pass_counts_only_for_the_same_settings(suite):
    suite.run()
    suite.run(HOSTD_SOAK_ENGINE="etcd")
    assert suite.ran == "abc"


@pytest.mark.parametrize("name", ["test_it.py", "untracked.py"])
def test_each_uncommitted_change_is_another_revision(suite, name):
    revisions = {current_revision(suite.root)}
    for text in ("one", "two"):
        (suite.root / name).write_text(text)
        revisions.add(current_revision(suite.root))
    assert len(revisions) == 3


def test_passes_after_an_edit_do_not_count_for_the_commit(suite):
    assert "The checkout changed" in suite.run(in_b="Path('new.py').touch()").stdout
    (suite.root / "new.py").unlink()
    suite.run()
    assert suite.ran == "bc"


@pytest.mark.parametrize(
    ("option", "message"), [("--budget=0", "positive number"), ("--since=typo", "typo")]
)
def test_bad_option_is_refused(suite, option, message):
    assert message in suite.run(option).stderr
    assert suite.ran == ""
