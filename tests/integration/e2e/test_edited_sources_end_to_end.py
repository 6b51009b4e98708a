"""Each way of building lets ``make`` see the times of the user's files."""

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
