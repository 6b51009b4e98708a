"""A single host that runs the code of a release, on the base image of the tests."""

import subprocess
import sys

from tests.base_image import copy_base_image, key_of_releases
from tests.daemon_process import DaemonProcess
from tests.releases import unpack_release

RECORD_BASE_IMAGE = (
    "import asyncio, sys; from pathlib import Path; import tests.daemon_process as d;"
    " asyncio.run(d.record_layers(Path(sys.argv[1]), dict.fromkeys(sys.argv[3:], sys.argv[2])))"
)


def released_daemon(version, top, **settings):
    """Return a daemon for ``top/data`` that has not started, and a Python with its release."""
    source = unpack_release(version, top / "source")
    python = ["env", "-C", str(source), f"PYTHONPATH={source}", sys.executable]
    key, image = copy_base_image(top / "data")
    keys = key, key_of_releases()
    subprocess.run([*python, "-c", RECORD_BASE_IMAGE, top / "data", image, *keys], check=True)
    daemon = DaemonProcess(top / "data", **settings)
    daemon.program = [*python, "-m", "hostd.daemon"]
    return daemon, python
