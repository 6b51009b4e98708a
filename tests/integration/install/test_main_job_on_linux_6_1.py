"""A whole daemon on Debian 12's kernel with cgroup v2 runs tests/vm/main_job.sh.

User-Mode Linux has no nftables of the family inet, so nft is a stand-in here. ``make test-vm`` runs
the same steps with the installer, systemd and the real firewall.
"""

import compileall
import io
import shutil
import sysconfig
import venv
import zipfile

import pytest

from hostd import __version__
from hostd.peer import installer
from scripts.bundle.archive import ENTRY_POINTS
from tests.base_image import copy_base_image
from tests.support import main_job
from tests.support.user_mode_linux import NFT, needs_x86, run_script

TIMEOUT_S = 1_800

pytestmark = [pytest.mark.root, pytest.mark.timeout(TIMEOUT_S + 900), needs_x86]

SCRIPT = f"""
set -eu
export SHARE=/mnt/share PATH=/mnt/opt/current/bin:/mnt/share:$PATH HOME=/mnt/home TMPDIR=/mnt/tmp
. $SHARE/steps.sh
. $SHARE/main_job.sh
trap '[ $? = 0 ] || tail -n 60 /mnt/log' EXIT

upgrade() {{
    ln -sfn versions/{__version__} /mnt/opt/current
    kill -HUP $daemon
}}

echo "Linux $(uname -r)"
mount --make-rshared /
mount --bind /dev/null /usr/lib/*/libnftables.so.1
ip link set lo up
mkdir $HOME $TMPDIR
cd $HOME
ln -s versions/{main_job.RELEASE} /mnt/opt/current
hostd agent --data-dir /mnt/data >/mnt/log 2>&1 &
daemon=$!
main_job
"""
RECORD_BASE_IMAGE = """
import asyncio, pathlib, sys
from hostd.build.base import recipe_key
from tests.daemon_process import record_layers
data_dir, key, image = sys.argv[1:]
asyncio.run(record_layers(pathlib.Path(data_dir), {key: image, recipe_key(): image}))
"""


def install(disk, version, wheel):
    """Lay a version out as install.sh does, with the libraries of this environment."""
    place = f"opt/versions/{version}"
    venv.create(disk / place, symlinks=True)
    packages = next((disk / place).glob("lib/*/site-packages"))
    zipfile.ZipFile(io.BytesIO(wheel)).extractall(packages)
    compileall.compile_dir(packages, quiet=1)
    (packages / "libraries.pth").write_text(sysconfig.get_path("purelib"))
    for name, module in ENTRY_POINTS.items():
        program = disk / place / "bin" / name
        program.write_text(f'#!/bin/sh\nexec /mnt/{place}/bin/python -m {module} "$@"\n')
        program.chmod(0o755)


def test_an_upgrade_under_a_job_the_tutorial_and_a_workspace(tmp_path):
    disk = tmp_path / "files"
    main_job.write_files(disk / "share")
    (disk / "share/nft").write_text(NFT)
    (disk / "share/nft").chmod(0o755)
    install(disk, main_job.RELEASE, main_job.wheel_of_release())
    install(disk, __version__, installer.wheel())
    main_job.in_release(RECORD_BASE_IMAGE, disk / "data", *copy_base_image(disk / "data"))

    console = run_script(tmp_path, SCRIPT, files=disk, timeout_s=TIMEOUT_S)

    shutil.rmtree(disk)
    main_job.check(console, "6.1")
