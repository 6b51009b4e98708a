"""A command from a laptop needs few round trips, and what saves them weakens no check."""

import base64
import hashlib
import json
import os
import subprocess
import sys
from contextlib import closing
from functools import partial

import pytest

from hostd.errors import InvalidError, PermissionDeniedError
from hostd.sdk.client import Client
from hostd.sdk.link import dialer
from hostd.shared.link_protocol import DATA_HEADER
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir

APP = "import hostd\napp = hostd.App('tiny')\n@app.function(cpu=0.1)\ndef f():\n    return {!r}\n"


@pytest.fixture(scope="module")
def host(tmp_path_factory):
    port = free_port()
    # The daemon takes this spelling of the loopback for a host name, and so speaks TLS.
    with (
        DaemonProcess(shared_data_dir(), **{"api.listen": f"127.1:{port}"}) as daemon,
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.setenv("XDG_CACHE_HOME", str(tmp_path_factory.mktemp("cache")))
        daemon.url = f"https://127.0.0.1:{port}"
        access = partial(daemon.client().request, "POST", "/api/v1/access")
        daemon.ca = access()["ca"]
        daemon.tokens = {}
        for name, role in (("ada", "user"), ("bob", "user"), ("vic", "viewer")):
            daemon.client().request("POST", "/api/v1/users", {"name": name, "role": role})
            made = daemon.client().request("POST", "/api/v1/tokens", {"user": name})
            daemon.tokens[name] = made["token"]
        with client_of(daemon, "ada") as client:
            client.hello()  # A laptop fetches the CA's certificate only once.
        yield daemon


def client_of(host, user):
    return closing(Client(url=host.url, token=host.tokens[user], ca=host.ca))


@pytest.mark.parametrize(
    ("command", "limit"), [("job list", 3), ("submit --cpu 0.1 true", 6), ("run tiny.py", 8)]
)
def test_a_command_after_an_edit_needs_few_round_trips(host, tmp_path, command, limit):
    (tmp_path / "tiny.py").write_text(APP.format(os.urandom(8).hex()))
    (tmp_path / "notes.txt").write_text(os.urandom(8).hex())
    access = {"HOSTD_URL": host.url, "HOSTD_CA": host.ca, "HOSTD_TOKEN": host.tokens["ada"]}
    done = subprocess.run(
        [sys.executable, "-m", "tests.support.round_trips", *command.split()],
        cwd=tmp_path,
        env=host.environ | access,
        capture_output=True,
        text=True,
        timeout=300,
    )
    assert done.returncode == 0, done.stderr
    for job in done.stdout.split() if command.startswith("submit") else ():
        host.client().request("GET", f"/api/v1/jobs/{job}?wait_s=50")
    waits = json.loads(done.stderr.splitlines()[-1])
    assert 3 <= len(waits) <= limit, " ".join(waits)


def test_a_change_never_travels_in_a_handshake(host, monkeypatch):
    handshakes = []
    carrier = dialer.Carrier
    monkeypatch.setattr(dialer, "Carrier", lambda *a: handshakes.append(a[2]) or carrier(*a))
    with client_of(host, "ada") as client:
        client.put_blob(digest_of(b"change"), b"change")
    assert DATA_HEADER not in handshakes[0]


def test_a_host_that_ignores_the_handshakes_request_gets_it_afterwards(host, monkeypatch):
    monkeypatch.setattr(dialer, "DATA_HEADER", "Unknown-To-The-Host")
    with client_of(host, "ada") as client:
        assert client.request("GET", "/api/v1/status")["version"]


def test_a_host_that_refuses_links_gets_the_request_without_one(host, monkeypatch):
    monkeypatch.setattr(dialer, "ID_HEADER", "Unknown-To-The-Host")
    with client_of(host, "ada") as client:
        assert client.request("GET", "/api/v1/status")["version"]


def test_a_repeated_handshake_delivers_its_request_once(host, monkeypatch):
    carrier = dialer.Carrier

    def lose_the_answer(*arguments):
        monkeypatch.setattr(dialer, "Carrier", carrier)
        carrier(*arguments).shut()
        raise ConnectionResetError

    with client_of(host, "ada") as client:
        client.hello()
        client.close()
        monkeypatch.setattr(dialer, "Carrier", lose_the_answer)
        assert client.request("GET", "/api/v1/status")["version"]
        assert "items" in client.request("GET", "/api/v1/jobs")


def digest_of(content):
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def missing(host, user, content, *enclosed):
    encoded = [base64.b64encode(each).decode() for each in enclosed]
    body = {"digests": [digest_of(content)], "enclosed": encoded}
    with client_of(host, user) as client:
        return client.request("POST", "/api/v1/blobs/missing", body)["missing"]


def test_an_enclosed_file_is_stored_for_its_sender_alone(host):
    content = os.urandom(1_000)
    assert not missing(host, "ada", content, content)
    assert not missing(host, "ada", content)
    assert missing(host, "bob", content)


def test_a_viewer_cannot_store_a_file_by_enclosing_it(host):
    with pytest.raises(PermissionDeniedError):
        missing(host, "vic", b"text", b"text")


def test_an_enclosed_file_must_have_one_of_the_digests(host):
    with pytest.raises(InvalidError, match="not among the digests"):
        missing(host, "ada", b"text", b"other")
