"""A client that is newer than its lab is refused before its request has an effect."""

import re
import sys
from contextlib import closing

import pytest

from hostd import __version__
from hostd.errors import VersionMismatchError
from hostd.sdk import client as client_module
from hostd.sdk.client import Client
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port
from tests.releases import LAST, unpack_release

VOLUME = {"kind": "volume", "name": "unwanted"}


def listening(top):
    """The daemon gives out access for this spelling of the loopback's address."""
    return DaemonProcess(top / "data", **{"api.listen": f"127.1:{free_port()}"})


def volumes(daemon):
    return daemon.client().request("GET", "/api/v1/objects?kind=volume")["items"]


def install_line(daemon):
    return wait_for("its port", lambda: daemon.client().request("GET", "/api/v1/client"))["command"]


@pytest.fixture(scope="module")
def older_lab(tmp_path_factory):
    top = tmp_path_factory.mktemp("older")
    source, daemon = unpack_release(LAST, top / "source"), listening(top)
    daemon.program = ["env", "-C", str(source), sys.executable, "-m", "hostd.daemon"]
    with daemon:
        install_line(daemon)
        yield daemon


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    with listening(tmp_path_factory.mktemp("current")) as daemon:
        install_line(daemon)
        yield daemon


@pytest.fixture(params=["socket", "tcp"])
def way_in(request, older_lab):
    if request.param == "socket":
        return {}
    access = older_lab.client().request("POST", "/api/v1/access")
    url = f"https://127.0.0.1:{older_lab.settings['api.listen'].partition(':')[2]}"
    return {"HOSTD_URL": url, "HOSTD_CA": access["ca"], "HOSTD_TOKEN": access["token"]}


def test_hostctl_names_both_versions_and_the_line_that_installs_the_labs_client(older_lab, way_in):
    done = older_lab.hostctl("volume", "list", env=way_in)
    error, hint = done.stderr.splitlines()
    assert (
        error == f"error: this client is hostd {__version__}, which is newer than the lab's {LAST}"
    )
    assert re.fullmatch(
        r"hint: .* install the lab's client with: curl .*/client.sh \| sh -s --", hint
    )
    assert done.returncode == VersionMismatchError.exit_status


def test_the_first_request_changes_nothing_in_the_last_release(older_lab, way_in):
    done = older_lab.hostctl("volume", "create", "unwanted", env=way_in)
    assert done.returncode == VersionMismatchError.exit_status
    assert volumes(older_lab) == []


@pytest.mark.parametrize("words", ["upgrade status", "version", "-q status"])
def test_the_way_out_is_not_refused(older_lab, words):
    done = older_lab.hostctl(*words.split())
    assert done.returncode == 0, done.stderr


def test_doctor_reaches_an_older_daemon(older_lab):
    assert f"hostd {LAST}, data in" in older_lab.hostctl("doctor").stdout


def test_todays_daemon_refuses_the_client_of_a_later_release(lab, monkeypatch):
    monkeypatch.setattr(client_module, "__version__", "99.0.0")
    client = Client(socket_path=str(lab.socket))
    with closing(client), pytest.raises(VersionMismatchError) as refused:
        client.request("POST", "/api/v1/objects", VOLUME)
    assert install_line(lab) in refused.value.hint
    assert volumes(lab) == []


@pytest.mark.parametrize("version", [LAST, f"{__version__.rpartition('.')[0]}.99"])
def test_an_older_client_and_a_later_patch_are_served(lab, monkeypatch, version):
    monkeypatch.setattr(client_module, "__version__", version)
    with closing(Client(socket_path=str(lab.socket))) as client:
        assert client.request("GET", "/api/v1/status")["version"] == __version__
