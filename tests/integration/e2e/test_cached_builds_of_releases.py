"""What 0.5.0 has built and cached is not built again after the upgrade."""

import subprocess
import sys
import tempfile
import uuid
from pathlib import Path

import pytest

from tests.daemon_process import CACHE, DaemonProcess
from tests.support.projects import package, write_files
from tests.support.released_daemon import released_daemon

pytestmark = pytest.mark.whole_image

SETUP = ("--setup", "cat /proc/sys/kernel/random/uuid > /built")
"""This step writes another text each time that it, or a step before it, runs."""


@pytest.fixture
def top():
    with tempfile.TemporaryDirectory(dir=CACHE) as name:
        yield Path(name)


@pytest.mark.parametrize(
    ("options", "files"),
    [
        pytest.param(("--project",), {"requirements.txt": "six\n"}, id="list"),
        pytest.param(("--project",), package("study", "six"), id="package", marks=pytest.mark.long),
        pytest.param(("--pip", "six"), {"train.py": ""}, id="pip", marks=pytest.mark.long),
    ],
)
def test_a_job_gets_the_image_that_the_release_has_built(top, options, files):
    project = write_files(top / "project", files)

    def text_in_image(daemon, **variables):
        submit = [sys.executable, "-m", "hostd.cli", "-q", "submit", "--wait", "--cpu=0.1"]
        command, environ = [*submit, *options, *SETUP, "cat /built"], daemon.environ | variables
        return subprocess.check_output(command, env=environ, cwd=project, text=True, timeout=600)

    released, _ = released_daemon("0.5.0", top)
    with released:
        built = text_in_image(released, PYTHONPATH=str(top / "source"))
    assert uuid.UUID(built.strip())
    with DaemonProcess(top / "data") as upgraded:
        assert text_in_image(upgraded) == built
