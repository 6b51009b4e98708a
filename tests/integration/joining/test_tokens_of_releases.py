"""A token that an earlier release has made keeps working, and can be renewed."""

import subprocess
import sys
from contextlib import closing

import pytest

from hostd.sdk.client import Client
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port
from tests.releases import COMMITS, unpack_release

pytestmark = [pytest.mark.root, pytest.mark.long]


@pytest.mark.parametrize("version", COMMITS)
def test_a_releases_token_and_client_work_after_the_upgrade_and_a_renewal(tmp_path, version):
    source, listen = unpack_release(version, tmp_path / "source"), f"127.0.0.1:{free_port()}"
    python = ["env", "-C", str(source), f"PYTHONPATH={source}", sys.executable]
    old = DaemonProcess(tmp_path / "data", **{"api.listen": listen})
    old.program = [*python, "-m", "hostd.daemon"]
    with old:
        assert old.client().request("GET", "/api/v1/status")["version"] == version
        old.client().request("POST", "/api/v1/users", {"name": "ada"})
        made = old.client().request("POST", "/api/v1/tokens", {"user": "ada"})
    with (
        DaemonProcess(tmp_path / "data", **{"api.listen": listen}) as new,
        closing(Client(url=f"http://{listen}", token=made["token"])) as laptop,
    ):
        assert laptop.request("GET", "/api/v1/session")["ends_at_us"] == made["expires_at_us"]
        environ = new.environ | {"HOSTD_URL": f"http://{listen}", "HOSTD_TOKEN": made["token"]}
        # The state's schema is raised shortly after the start, and renewals need the new one.
        wait_for("the renewal", lambda: not new.hostctl("token", "renew", made["id"]).returncode)
        assert laptop.request("GET", "/api/v1/session")["ends_at_us"] > made["expires_at_us"]
        listing = [*python, "-m", "hostd.cli", "token", "list"]
        assert made["id"] in subprocess.check_output(listing, env=environ, text=True, timeout=120)
