"""From ``curl install.sh | sh`` to a job on stock Debian 11, 12 and 13, each with its own kernel."""

import shutil
from pathlib import Path

import pytest

from tests.bundle import URL, write_bundle
from tests.daemon_process import ROOT
from tests.support import main_job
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


SITE_STEPS = [
    *("installed", "nfs", "memory limits", "process limit", "freezing", "device rules"),
    *("forked containers", "late mounts"),
]
WRITE_INSTALLER = """
import pathlib, sys
from scripts.bundle.archive import write_install_script
write_install_script(pathlib.Path(sys.argv[1]), url=sys.argv[2])
"""


def run_script(script, release, directory):
    """The status, the steps that held, and the output of a script in a guest."""
    share = directory / "share"
    write_bundle(share / "dist")
    shutil.copy(HERE / script, share / "scenario.sh")
    files = {HERE / "knock.py": "job", ROOT / "examples/hello.py": "examples"}
    for source, place in (files | {HERE / "steps.sh": ".", HERE / "limits.py": "."}).items():
        (share / place).mkdir(exist_ok=True)
        shutil.copy(source, share / place)
    status, output = guest.run(release, directory)
    shutil.rmtree(share / "dist")
    return status, main_job.steps_in(output), output


@pytest.mark.parametrize(
    ("release", "system"), [(11, "Linux 5.10."), (12, "Linux 6.1.")], ids=["debian11", "debian12"]
)
def test_piped_installer_gives_a_host_that_runs_jobs_through_restarts(release, system, tmp_path):
    status, steps, output = run_script("scenario.sh", release, tmp_path)
    assert (status, steps) == (0, STEPS)
    assert output.startswith(system)


@pytest.mark.parametrize("release", [11, 12], ids=["debian11", "debian12"])
def test_a_site_with_nfs_cgroup_v2_and_late_mounts(release, tmp_path):
    assert run_script("site.sh", release, tmp_path)[:2] == (0, SITE_STEPS)


@pytest.mark.parametrize(
    ("release", "linux"), [(11, "5.10"), (13, "6.12")], ids=["debian11", "debian13"]
)
def test_an_upgrade_under_a_job_the_tutorial_and_a_workspace(release, linux, tmp_path):
    share = tmp_path / "share"
    main_job.write_files(share)
    shutil.copy(HERE / "upgrade.sh", share / "scenario.sh")
    write_bundle(share / "dist", wheel=main_job.wheel_of_release())
    main_job.in_release(WRITE_INSTALLER, share / "dist", URL)
    write_bundle(share / "next")

    # On a busy machine, two emulated processors spend much of their time waiting for each other.
    status, output = guest.run(release, tmp_path, "-smp", "1")

    for name in ("dist", "next"):
        shutil.rmtree(share / name)
    main_job.check(output, linux)
    assert status == 0
