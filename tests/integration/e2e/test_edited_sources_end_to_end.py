"""Each way of building follows the user's edits, and a download follows those of a job."""

import os
import subprocess
import sys

import pytest

from tests.daemon_process import DaemonProcess, shared_data_dir
from tests.support.projects import write_files, write_outdated_table

pytestmark = pytest.mark.whole_image


@pytest.fixture(scope="module")
def daemon():
    with DaemonProcess(shared_data_dir()) as process:
        yield process


@pytest.fixture
def project(tmp_path):
    return write_outdated_table(tmp_path / "project")


def output_of(daemon, project, *args):
    done = daemon.hostctl("-q", *args, cwd=project, timeout_s=600)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def test_a_dockerfile_sees_the_times_and_a_touch_builds_nothing(daemon, project):
    text = "FROM debian_slim\nCOPY . /w\nRUN cd /w && make && stat -c %.9Y table.in >> table.out"
    write_files(project, {"Dockerfile": text})
    image = output_of(daemon, project, "build", ".")
    seen = output_of(daemon, project, "shell", image, "-c", "cat /w/table.out").split()
    assert seen == ["new", "1700000000.123456789"]
    os.utime(project / "table.in")
    assert output_of(daemon, project, "build", ".") == image


def test_add_local_dir_with_copy_keeps_the_times(daemon, project):
    program = """
import hostd
image = hostd.Image.debian_slim().add_local_dir(".", "/w", copy=True).run_commands("make -C /w")
print(image.build().object_id)
"""
    command = [sys.executable, "-c", program]
    said = subprocess.check_output(command, cwd=project, env=daemon.environ, text=True, timeout=600)
    assert output_of(daemon, project, "shell", said.split()[-1], "-c", "cat /w/table.out") == "new"


def test_setup_follows_an_edit_of_a_source_that_make_has_only_compared(daemon, project):
    def built():
        setup = "make && cp *.out /table && cat /proc/sys/kernel/random/uuid >> /table"
        submit = ("submit", "--wait", "--cpu=0.1", "--setup", setup, "cat /table")
        return output_of(daemon, project, *submit).split()

    write_files(project, {"table.out": "current\n", "train.py": ""})
    first = built()
    assert first[0] == "current"
    write_files(project, {"train.py": "# This edit builds nothing."})
    assert built() == first
    write_files(project, {"table.in": "edited\n"})
    assert built()[0] == "edited"


FILES = {
    "a": "A\n",
    "b": "B\n",
    "d/x/first": "",
    "include/other.h": "",
    "default/n.h": "old\n",
    "Makefile": "N = old\n-include config.mk\nshow:\n\t@echo $(N)\n",
    "train.py": "",
}
CHANGES = {
    "a link": ("cat link", "ln -sfn b link"),
    "a copied directory": ("cp -r d /d && find /d", "mkdir d/z && touch d/z/second"),
    "a mode": ("cp -r d /d && stat -c %A /d/x/first", "chmod +x d/x/first"),
    "an optional file": ("make", "echo N = new >config.mk"),
    "a header": ("echo '#include <n.h>' | cpp -P -Iinclude -Idefault", "echo new >include/n.h"),
    "a hard link": ("ln a other && stat -c %s other", "echo longer >a"),
    "a listing": ("ls d", "touch d/second"),
    "a pattern": ("echo *.c", "touch new.c"),
    "a test": ("test -f d/flag && echo yes || echo no", "touch d/flag"),
}


@pytest.mark.parametrize(("command", "change"), CHANGES.values(), ids=CHANGES)
def test_setup_follows_a_change_of_what_it_has_not_opened(daemon, tmp_path, command, change):
    def built():
        setup = f"({command}) >/result && cat /proc/sys/kernel/random/uuid >>/result"
        submit = ("submit", "--wait", "--cpu=0.1", "--setup", setup, "cat /result")
        *result, run = output_of(daemon, tmp_path, *submit).split()
        return result, run

    write_files(tmp_path, FILES)
    (tmp_path / "link").symlink_to("a")
    first = built()
    write_files(tmp_path, {"train.py": "# This edit builds nothing.", "notes.txt": ""})
    assert built() == first
    subprocess.run(["sh", "-c", change], cwd=tmp_path, check=True)
    assert built()[0] != first[0]


def test_job_get_replaces_another_jobs_file_of_the_same_size_and_time(daemon, tmp_path):
    for number in "12":
        script = f"echo {number} >result; touch -d 2020-01-01 result"
        job = output_of(daemon, tmp_path, "submit", "--no-files", "--cpu=0.1", script)
        output_of(daemon, tmp_path, "job", "get", "--wait", job)
        assert (tmp_path / "result").read_text() == f"{number}\n"
