"""A token that an earlier release has made keeps working, and can be renewed."""

from contextlib import closing

import pytest

from hostd.sdk.client import Client
from tests.daemon_process import DaemonProcess, free_port
from tests.releases import COMMITS, tree_of_release

pytestmark = [pytest.mark.root, pytest.mark.long]


@pytest.mark.parametrize("version", COMMITS)
def test_a_releases_token_works_after_the_upgrade_and_a_renewal(tmp_path, version):
    listen = f"127.0.0.1:{free_port()}"
    old = DaemonProcess(tmp_path / "data", **{"api.listen": listen})
    old.use_source(tree_of_release(version))
    with old:
        assert old.client().request("GET", "/api/v1/status")["version"] == version
        old.client().request("POST", "/api/v1/users", {"name": "ada"})
        made = old.client().request("POST", "/api/v1/tokens", {"user": "ada"})
    with (
        DaemonProcess(tmp_path / "data", **{"api.listen": listen}) as new,
        closing(Client(url=f"http://{listen}", token=made["token"])) as laptop,
    ):
        assert laptop.request("GET", "/api/v1/session")["ends_at_us"] == made["expires_at_us"]
        new.hostctl("token", "renew", made["id"]).check_returncode()
        assert laptop.request("GET", "/api/v1/session")["ends_at_us"] > made["expires_at_us"]
