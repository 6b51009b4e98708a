"""From ``curl install.sh | sh`` to a job on stock Debian 12 and 11, each with its own kernel."""

import re
import shutil
from pathlib import Path

import pytest

from tests.bundle import write_bundle
from tests.daemon_process import ROOT
from tests.vm import guest

pytestmark = [pytest.mark.root, pytest.mark.vm]

HERE = Path(__file__).parent
STEPS = [
    "installed",
    "doctor",
    "function",
    "job",
    "image without FUSE",
    "sandbox",
    "service restarted",
    "firewall restarted",
    "host stayed closed",
    "function after the reboot",
    "enter keeps the data",
    "removed",
]


@pytest.mark.parametrize(
    ("release", "system"), [(11, "Linux 5.10."), (12, "Linux 6.1.")], ids=["debian11", "debian12"]
)
def test_piped_installer_gives_a_host_that_runs_jobs_through_restarts(release, system, tmp_path):
    share = tmp_path / "share"
    write_bundle(share / "dist")
    shutil.copy(HERE / "scenario.sh", share)
    for source, directory in ((HERE / "knock.py", "job"), (ROOT / "examples/hello.py", "examples")):
        (share / directory).mkdir()
        shutil.copy(source, share / directory)
    status, output = guest.run(release, tmp_path)
    shutil.rmtree(share / "dist")
    assert (status, re.findall(r"^ok: (.*) \(", output, re.MULTILINE)) == (0, STEPS)
    assert output.startswith(system)
