"""A single host that runs the code of a release, on the base image of the tests."""

import asyncio
import sys

from tests.cluster.lab import give_base_image
from tests.daemon_process import DaemonProcess
from tests.releases import unpack_release


def released_daemon(version, top, **settings):
    """Return a daemon for ``top/data`` that has not started, and a Python with its release."""
    source = unpack_release(version, top / "source")
    python = ["env", "-C", str(source), f"PYTHONPATH={source}", sys.executable]
    asyncio.run(give_base_image(top / "data", source))
    daemon = DaemonProcess(top / "data", **settings)
    daemon.program = [*python, "-m", "hostd.daemon"]
    return daemon, python
