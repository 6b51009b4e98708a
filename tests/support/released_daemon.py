"""A single host that runs the code of a release, on the base image of the tests."""

import asyncio
import subprocess

from tests.base_image import key_of_releases
from tests.cluster.lab import give_base_image
from tests.daemon_process import DaemonProcess
from tests.releases import python_for, tree_of_release

ADD_KEY_OF_0_1 = """
import asyncio, pathlib, sqlite3, sys
from hostd.build import base
from tests.base_image import site_of_this_machine
from tests.daemon_process import record_layers

data = pathlib.Path(sys.argv[1])
sql = "SELECT image_id FROM layers WHERE key = ?"
[(image,)] = sqlite3.connect(data / "state.db").execute(sql, sys.argv[2:]).fetchall()
asyncio.run(record_layers(data, {base.recipe_key(site_of_this_machine()): image}))
"""
"""The key under which 0.1.0 looks for its base image depends on the machine's package sources."""


def released_daemon(version, top, **settings):
    """Return a daemon for ``top/data`` that has not started, and a Python with its release."""
    source = tree_of_release(version)
    python = ["env", "-C", str(source), f"PYTHONPATH={source}", python_for(source)]
    asyncio.run(give_base_image(top / "data", source))
    if version == "0.1.0":
        subprocess.run([*python, "-c", ADD_KEY_OF_0_1, top / "data", key_of_releases()], check=True)
    daemon = DaemonProcess(top / "data", **settings)
    daemon.use_source(source)
    return daemon, python
