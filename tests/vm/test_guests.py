"""From ``curl install.sh | sh`` to a job on stock Debian 11, 12 and 13, each with its own kernel.

A Debian 13 for Arm is installed from a clone, which has what is committed.
"""

import shutil
from pathlib import Path

import pytest

from tests.bundle import URL, write_bundle
from tests.daemon_process import ROOT
from tests.support import lab_machines, main_job
from tests.vm import arm_files, guest

pytestmark = [pytest.mark.root, pytest.mark.vm]

HERE = Path(__file__).parent
SITE_STEPS = [
    *("function", "job", "image without FUSE", "sandbox"),
    *("service restarted", "firewall restarted", "host stayed closed"),
    *("nfs", "memory limits", "process limit", "freezing", "device rules", "forked containers"),
    *("late mounts", "function after the reboot", "enter keeps the data", "removed"),
]
ARM_STEPS = [
    *("installed", "job", "function", "ssh", "sandbox", "forked containers", "build"),
    *("images in EROFS", "volume", "doctor"),
    *("stacks and profiles with crun", "stacks and profiles of a forked job"),
    *("the profile comes back", "stacks and profiles with runc"),
    *("jobs run without the parser", "removed"),
]
WRITE_INSTALLER = """
import pathlib, sys
from scripts.bundle.archive import write_install_script
write_install_script(pathlib.Path(sys.argv[1]), url=sys.argv[2])
"""


def write_share(share, parts):
    main_job.write_files(share)
    (share / "parts").write_text(" ".join(parts))
    for name in ("scenario.sh", "host.sh", "site.sh", "limits.py"):
        shutil.copy(HERE / name, share)
    for source, place in {HERE / "knock.py": "job", ROOT / "examples/hello.py": "examples"}.items():
        (share / place).mkdir()
        shutil.copy(source, share / place)
    if "upgrade" in parts:
        write_bundle(share / "dist", wheel=main_job.wheel_of_release())
        main_job.in_release(WRITE_INSTALLER, share / "dist", URL)
        write_bundle(share / "next")
    else:
        write_bundle(share / "dist")


@pytest.mark.parametrize(
    ("release", "linux", "parts"),
    [
        pytest.param(11, "5.10", ["upgrade", "site"], id="debian11"),
        pytest.param(12, "6.1", ["site"], id="debian12"),  # CI runs the upgrade on this kernel.
        pytest.param(13, "6.12", ["upgrade"], id="debian13"),
    ],
)
def test_the_piped_installer_gives_a_working_host(release, linux, parts, tmp_path):
    write_share(tmp_path / "share", parts)
    # On a busy machine, two emulated processors spend much of their time waiting for each other.
    # Only a site needs both, for a job of two cores.
    status, output = guest.run(release, tmp_path, "-smp", "2" if "site" in parts else "1")
    for name in ("dist", "next"):
        shutil.rmtree(tmp_path / "share" / name, ignore_errors=True)

    later_steps = ["doctor", *SITE_STEPS] if "site" in parts else ["doctor"]
    if "upgrade" in parts:
        main_job.check(output, linux, ["installed", *main_job.STEPS, *later_steps])
    else:
        assert main_job.steps_in(output) == ["installed", *later_steps]
    assert output.startswith(f"Linux {linux}.")
    assert status == 0


def test_a_clone_gives_a_working_arm_host_under_yama_and_apparmor(tmp_path):
    share = tmp_path / "share"
    shutil.copytree(arm_files.python_packages(), share / "packages")
    shutil.copy(arm_files.base_image(), share)
    shutil.copy(arm_files.python_archive(), share)
    lab_machines.clone("HEAD", share / "clone")
    shutil.copy(HERE / "arm.sh", share / "scenario.sh")
    for name in ("steps.sh", "host.sh", "security_modules.sh", "limits.py"):
        shutil.copy(HERE / name, share)

    status, output = guest.run(13, tmp_path, is_arm=True)
    for name in ("packages", "clone"):
        shutil.rmtree(share / name)

    assert main_job.steps_in(output) == ARM_STEPS
    assert "warning: " not in output.partition("ok: installed")[0]
    assert status == 0
