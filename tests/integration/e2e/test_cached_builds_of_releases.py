"""What a release has built stays cached after the upgrade, unless its result may be wrong."""

import subprocess
import tempfile
import uuid
from pathlib import Path

import pytest

from tests.daemon_process import CACHE, DaemonProcess
from tests.support.projects import package, write_files, write_outdated_table
from tests.support.released_daemon import released_daemon

pytestmark = pytest.mark.whole_image

SETUP = ("--setup", "cat /proc/sys/kernel/random/uuid > /built")
"""This step writes another text each time that it, or a step before it, runs."""


@pytest.fixture
def top():
    with tempfile.TemporaryDirectory(dir=CACHE) as name:
        yield Path(name)


@pytest.mark.parametrize("release", ["0.5.0", pytest.param("0.6.0", marks=pytest.mark.long)])
@pytest.mark.parametrize(
    ("options", "files"),
    [
        pytest.param(("--project",), {"requirements.txt": "six\n"}, id="list"),
        pytest.param(("--project",), package("study", "six"), id="package", marks=pytest.mark.long),
        pytest.param(("--pip", "six"), {"train.py": ""}, id="pip", marks=pytest.mark.long),
    ],
)
def test_a_job_gets_the_image_that_the_release_has_built(top, release, options, files):
    project = write_files(top / "project", files)

    def text_in_image(daemon):
        submit = [daemon.python, "-m", "hostd.cli", "-q", "submit", "--wait", "--cpu=0.1"]
        command, environ = [*submit, *options, *SETUP, "cat /built"], daemon.environ
        return subprocess.check_output(command, env=environ, cwd=project, text=True, timeout=600)

    released, _ = released_daemon(release, top)
    with released:
        built = text_in_image(released)
    assert uuid.UUID(built.strip())
    with DaemonProcess(top / "data") as upgraded:
        assert text_in_image(upgraded) == built


NONCE = SETUP[1]
UNAFFECTED = {
    "no files": f"ARG A=1\nRUN {NONCE}",
    "lists": f"COPY requirements.txt pyproject.toml /\nRUN {NONCE}",
    "one script": f"COPY install.sh /\nRUN sh install.sh && {NONCE}",
    "before the sources": f"RUN true && {NONCE}\nCOPY . /w",
    "stages": f"RUN {NONCE}\nFROM first\nARG A=1\nRUN echo $A >> /built",
}
TIME_OF_SOURCE = "stat -c %Y /w/table.in > /built"
AFFECTED = {
    "copy": f"COPY . /w\nRUN {TIME_OF_SOURCE}",
    "one file and make": f"COPY table.in /w/\nRUN make --version && {TIME_OF_SOURCE}",
    "bind mount": f"RUN --mount=target=/w {TIME_OF_SOURCE}",
    "copy from": f"COPY . /w\nFROM debian_slim\nCOPY --from=0 /w /w\nRUN {TIME_OF_SOURCE}",
    "cache mount": f"COPY table.in /w/\nRUN --mount=type=cache,target=/c {TIME_OF_SOURCE}",
    "argument": "ARG A=1700000000\nFROM first\nRUN echo $A > /built",
}
"""The right result of each is the time of table.in, which no build of 0.6.0 has."""


class Lab:
    """A daemon with its client, and the project in ``top``."""

    def __init__(self, daemon, top):
        self._daemon, self._top = daemon, top

    def hostctl(self, *args):
        project = self._top / "project"
        done = self._daemon.hostctl("-q", *args, cwd=project, timeout_s=600)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def results(self, dockerfiles):
        """Build each Dockerfile, and return the texts of their files /built."""
        found = {}
        for name, instructions in dockerfiles.items():
            (self._top / "Dockerfile").write_text(f"FROM debian_slim AS first\n{instructions}")
            image = self.hostctl("build", ".", "-f", str(self._top / "Dockerfile"))
            found[name] = self.hostctl("shell", image, "-c", "cat /built")
        return found

    def made_by_setup(self):
        setup = f"make && {NONCE} && cat table.out >> /built"
        return self.hostctl("submit", "--wait", "--cpu=0.1", "--setup", setup, "cat /built").split()


@pytest.mark.parametrize(
    "names",
    [
        pytest.param(("lists", "copy"), id="main"),
        pytest.param((*UNAFFECTED, *AFFECTED), id="all", marks=pytest.mark.long),
    ],
)
def test_only_dockerfiles_that_0_6_0_may_have_built_wrongly_run_again(top, names):
    project = write_outdated_table(top / "project")
    write_files(project, {"requirements.txt": "", "pyproject.toml": "", "install.sh": "true"})
    dockerfiles = {name: (UNAFFECTED | AFFECTED)[name] for name in names}
    right = dict.fromkeys(AFFECTED.keys() & names, "1700000000")

    released, _ = released_daemon("0.6.0", top)
    with released:
        before = Lab(released, top).results(dockerfiles)
    assert [name for name in right if before[name] == right[name]] == []
    with DaemonProcess(top / "data") as upgraded:
        assert Lab(upgraded, top).results(dockerfiles) == before | right


@pytest.mark.long
def test_make_in_a_setup_runs_once_more_when_daemon_and_client_are_new(top):
    write_outdated_table(top / "project")
    released, _ = released_daemon("0.6.0", top)
    with released:
        before = Lab(released, top).made_by_setup()
    assert before[1] == "old"
    with DaemonProcess(top / "data") as upgraded:
        lab = Lab(upgraded, top)
        after = lab.made_by_setup()
        assert after[1] == "new"
        assert lab.made_by_setup() == after
