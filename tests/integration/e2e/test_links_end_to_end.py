"""The SDK's client and a real daemon: what a link does beyond surviving a single fault."""

import asyncio
import hashlib
import http.client
import os
import random
import sqlite3
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import psutil
import pytest

import hostd
from hostd.errors import AuthError, InvalidError, LinkLostError, NotFoundError
from hostd.sdk.client import Client
from hostd.shared.link_protocol import GRACE_HEADER, ID_HEADER, PATH, RECEIVED_HEADER, UPGRADE
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir
from tests.support.flaky_network import FlakyNetwork

pytestmark = pytest.mark.takes_turns


@pytest.fixture(scope="module")
def host():
    port = free_port()
    with DaemonProcess(shared_data_dir(), **{"api.listen": f"127.0.0.1:{port}"}) as daemon:
        daemon.port = port
        for name in ("ada", "bob"):
            daemon.client().request("POST", "/api/v1/users", {"name": name})
        yield daemon


def new_token(host, user="ada"):
    return host.client().request("POST", "/api/v1/tokens", {"user": user})


@pytest.fixture
def token(host):
    return new_token(host)


@pytest.fixture
def network(host):
    with FlakyNetwork(host.port) as made:
        yield made


@pytest.fixture
def client(network, token):
    with closing(Client(url=f"http://127.0.0.1:{network.port}", token=token["token"])) as made:
        yield made


@pytest.fixture
def queue(client, token):
    made = hostd.Queue.from_name(f"q{token['id'][-9:]}", create_if_missing=True, client=client)
    made.len()
    return made


def test_a_request_that_nobody_repeats_survives_many_cuts(client, network):
    chance, content = random.Random(1), os.urandom(10 * 2**20)

    def cut_again():
        network.cut(0)
        network.after(chance.randrange(10_000, 3 * 2**20), cut_again)

    network.after(100_000, cut_again)
    stored = client.put_blob(f"sha256:{hashlib.sha256(content).hexdigest()}", content)
    assert client.get_blob(stored["digest"]) == content


def test_a_request_that_begins_during_an_outage_waits_for_its_end(client, network):
    client.hello()
    client.close()
    network.cut(1)
    assert client.request("GET", "/api/v1/status")["version"] == hostd.__version__


def test_a_client_that_gave_up_works_when_the_network_is_back(client, network, monkeypatch):
    monkeypatch.setenv("HOSTD_LINK_GRACE", "0")
    client.hello()
    network.cut()
    for _ in range(2):
        with pytest.raises(LinkLostError, match="keep running"):
            client.hello()
    network.restore()
    client.hello()


@pytest.mark.parametrize("is_awaited", [False, True])
def test_the_timeout_of_a_wait_holds_during_an_outage(client, network, is_awaited):
    client.hello()
    wait = hostd.Job("jo-0", client=client).wait
    network.cut()
    with pytest.raises(LinkLostError):
        asyncio.run(wait.aio(0.2)) if is_awaited else wait(0.2)


@pytest.mark.parametrize("timeout_s", [0.2, pytest.param(11, marks=pytest.mark.long)])
def test_a_host_that_does_not_answer_on_a_sound_link_times_out(client, timeout_s):
    with closing(client._open("/", 60)) as sock:
        sock.sendall(b"GET /healthz HTTP/1.1\r\nHost: h\r\n\r\n")
        assert b" 200 " in sock.recv(65_536)
        sock.settimeout(timeout_s)
        with pytest.raises(OSError, match="timed out"):
            list(iter(lambda: sock.recv(65_536), b""))


def test_a_token_that_was_revoked_during_an_outage_resumes_nothing(host, network, token, queue):
    def revoke():
        network.cut(0)
        host.client().request("DELETE", f"/api/v1/tokens/{token['id']}")

    network.after(0, revoke)
    with pytest.raises(AuthError):
        queue.get()


def test_a_wait_goes_on_after_the_daemon_was_killed(host, network, queue):
    network.after(0, host.kill9)
    with ThreadPoolExecutor() as pool:
        item = pool.submit(queue.get, timeout=300)
        wait_for("the daemon is killed", lambda: not host.is_running)
        host.start()
        queue.put("after")
        assert item.result() == "after"


def test_an_ephemeral_object_waits_for_the_grace_period(host, client, monkeypatch):
    monkeypatch.setenv("HOSTD_LINK_GRACE", "2h")
    state = f"file:{host.data_dir}/state.db?mode=ro"
    with (
        hostd.Dict.ephemeral(client=client) as made,
        closing(sqlite3.connect(state, uri=True)) as db,
    ):
        query = "SELECT expires_at_us FROM objects WHERE id = ?"
        assert db.execute(query, [made.object_id]).fetchone()[0] / 1e6 > time.time() + 7_200


def test_failed_requests_leave_no_connection_open(client, network):
    for _ in range(20):
        with pytest.raises(NotFoundError):
            client.request("GET", "/api/v1/jobs/none")

    def is_clean():
        return all(e.raddr[1:] != (network.port,) for e in psutil.Process().net_connections())

    wait_for("the connections are closed", is_clean)


def test_the_exit_of_a_forked_child_leaves_its_parents_link_alone(host, client, token):
    program = """if True:
        import os, sys
        from hostd.sdk.client import Client
        client = Client.from_env()
        stream = client.websocket("/api/v1/stream")
        if not os.fork():
            sys.exit(client.hello())
        assert os.wait()[1] == 0
        stream.ping()
        assert stream.receive()"""
    environ = host.environ | {"HOSTD_URL": client.url, "HOSTD_TOKEN": token["token"]}
    subprocess.run([sys.executable, "-c", program], env=environ, check=True, timeout=120)


@pytest.mark.parametrize("text", ["soon", "-1", "2d"])
def test_a_wrong_grace_period_is_refused(client, monkeypatch, text):
    monkeypatch.setenv("HOSTD_LINK_GRACE", text)
    with pytest.raises(InvalidError, match="expected a time from 0 to 24h"):
        client.hello()


@pytest.mark.parametrize(
    ("user", "changes", "status"),
    [
        ("ada", {}, 101),
        ("bob", {}, 404),
        ("ada", {"Authorization": ""}, 401),
        ("ada", {RECEIVED_HEADER: "5"}, 422),
        ("ada", {ID_HEADER: "short"}, 422),
        ("ada", {GRACE_HEADER: "nan"}, 422),
        ("ada", {"X-Forwarded-For": "127.0.0.2"}, 422),
    ],
)
def test_only_its_user_resumes_a_link_and_only_with_a_valid_request(host, user, changes, status):
    usual = {"Upgrade": UPGRADE, ID_HEADER: os.urandom(16).hex(), GRACE_HEADER: "600"}

    def connect(name, more):
        credential = {"Authorization": f"Bearer {new_token(host, name)['token']}"}
        with closing(http.client.HTTPConnection("127.0.0.1", host.port, timeout=60)) as connection:
            connection.request("GET", PATH, headers=usual | credential | more)
            return connection.getresponse().status

    assert connect("ada", {}) == 101
    assert connect(user, {RECEIVED_HEADER: "0"} | changes) == status
