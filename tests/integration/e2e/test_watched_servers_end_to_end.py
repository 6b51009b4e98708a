"""A ``@web_server`` gets requests when it is ready, and is replaced when it has died."""

from __future__ import annotations

import threading
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import hostd
from hostd.errors import InvalidError
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port

pytestmark = pytest.mark.takes_turns

SETTINGS = {"web.listen": f"127.0.0.1:{free_port()}"}
URL = f"http://{SETTINGS['web.listen']}/web/watched/"
SERVER = """
import http.server, os, sys, time
version, loaded_at = sys.argv[1], time.time() + 1
if version == "broken":
    sys.exit("the model is missing")
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path == "/die":
            os._exit(1)
        is_held = version == "held" and not os.path.exists("/tmp/loaded")
        is_sick = self.path == "/ready" and os.path.exists("/tmp/sick")
        self.send_response(503 if time.time() < loaded_at or is_held or is_sick else 200)
        self.end_headers()
        if self.path == "/sicken":
            open("/tmp/sick", "w").close()
        self.wfile.write(f"{version} {os.environ['HOSTD_CONTAINER_ID']}".encode())
    do_HEAD = do_POST = do_GET
    def log_message(self, *_): pass
http.server.ThreadingHTTPServer(("0.0.0.0", 8000), Handler).serve_forever()
"""
FUNCTION = """
@app.function(max_containers=1, startup_timeout=600)
@hostd.concurrent(max_inputs=8)
@hostd.web_server(8000, label="watched", startup_timeout={timeout}, health_path={path!r}, requires_proxy_auth=False)
def serve():
    subprocess.Popen(["python3", "-c", SERVER, {version!r}])
"""
CLASS = """
@app.server(label="watched", unauthenticated=True, startup_timeout={timeout}, health_path={path!r})
class Model:
    @hostd.enter()
    def start(self):
        subprocess.Popen(["python3", "-c", SERVER, {version!r}])
"""
Deploy = Callable[..., str]


@pytest.fixture
def deploy(daemon: DaemonProcess, program: Callable[[str], Path]) -> Iterator[Deploy]:
    def run(version: str, path: str | None = None, kind: str = FUNCTION, timeout: int = 600) -> str:
        head = f"import subprocess, hostd\napp = hostd.App('watched')\nSERVER = {SERVER!r}\n"
        text = head + kind.format(version=version, path=path, timeout=timeout)
        done = daemon.hostctl("deploy", "--wait", "0", str(program(text)))
        assert done.returncode == 0, done.stderr
        return done.stderr

    yield run
    assert daemon.hostctl("app", "stop", "watched").returncode == 0


def ask(path: str = "", data: bytes | None = None) -> tuple[int, str, str]:
    """Return the status, and the version and container that have answered."""
    try:
        with urllib.request.urlopen(URL + path, data, timeout=120) as answer:
            version, container = answer.read().decode().split()
            return answer.status, version, container
    except urllib.error.HTTPError as error:
        with error:
            return error.code, "", ""


def problems(daemon: DaemonProcess) -> str:
    return daemon.hostctl("status").stdout


@pytest.mark.parametrize(
    ("path", "kind"), [(None, FUNCTION), ("/ready", CLASS)], ids=["usual", "named"]
)
def test_the_first_request_waits_until_the_server_has_loaded(
    deploy: Deploy, path: str | None, kind: str
) -> None:
    deploy("one", path, kind)
    assert ask()[:2] == (200, "one")


@pytest.mark.long
def test_a_dead_server_is_replaced_and_only_its_own_request_fails(
    daemon: DaemonProcess, deploy: Deploy
) -> None:
    deploy("one")
    first = ask()[2]
    assert ask("die")[0] == 502
    _wait_dead(daemon, first)
    status, _, second = ask(data=b"")
    assert (status, second != first) == (200, True)
    _wait_logged(daemon, first, "nothing listens on port 8000 any more")
    assert ask("die")[0] == 502
    wait_for("it ends without a request", lambda: second not in _containers(daemon))
    _wait_logged(daemon, first, f"the server in container {first}")


def _containers(daemon: DaemonProcess) -> list[str]:
    return [each["id"] for each in daemon.client().request("GET", "/api/v1/containers")["items"]]


def _wait_dead(daemon: DaemonProcess, container: str) -> None:
    """A dying process closes its connections before its port, and would reset a new one."""
    listens = ("sh", "-c", "grep -q ':1F40 00000000:0000 0A' /proc/net/tcp")
    wait_for(
        "its port closes", lambda: daemon.hostctl("exec", container, "--", *listens).returncode
    )


@pytest.mark.long
def test_a_server_that_fails_its_health_path_is_replaced(
    daemon: DaemonProcess, deploy: Deploy
) -> None:
    deploy("one", "/ready")
    first = ask("sicken")[2]
    wait_for("it ends", lambda: first not in _containers(daemon), deadline_s=120)
    _wait_logged(daemon, first, "gives status 503 at /ready repeatedly")
    assert ask()[0] == 200


def test_a_server_that_never_gets_ready(daemon: DaemonProcess, deploy: Deploy) -> None:
    deploy("broken")
    assert ask()[0] == 500  # Long before its startup_timeout.
    for text in ("the model is missing", "no process of a server is left"):
        _wait_logged(daemon, "watched", text)


@pytest.mark.long
def test_after_the_startup_timeout_only_a_named_path_fails_the_start(
    daemon: DaemonProcess, deploy: Deploy
) -> None:
    deploy("held", timeout=4)
    assert ask()[0] == 503
    _wait_logged(daemon, "watched", "and gets requests anyway")
    assert daemon.hostctl("app", "stop", "watched").returncode == 0
    deploy("held", "/ready", timeout=4)
    assert ask()[0] == 500
    _wait_logged(daemon, "watched", "gives status 503 at /ready after 4 s")


def _wait_logged(daemon: DaemonProcess, of: str, text: str) -> None:
    wait_for(f"the log has {text!r}", lambda: text in daemon.hostctl("logs", of).stdout)


@pytest.mark.long
def test_a_deployment_under_load_fails_no_request(daemon: DaemonProcess, deploy: Deploy) -> None:
    deploy("one", "/ready")
    old, seen, is_over = ask()[2], [], threading.Event()

    def load() -> None:
        while not is_over.wait(0.02):
            seen.append(ask()[:2])

    def let_load() -> None:
        for container in _containers(daemon):
            daemon.hostctl("exec", container, "--", "touch", "/tmp/loaded")

    with ThreadPoolExecutor(3) as pool:
        clients = [pool.submit(load) for _ in range(3)]
        try:
            deploy("broken", "/ready")
            wait_for("status tells", lambda: "previous version still answers" in problems(daemon))
            assert "the previous version of serve answers until" in deploy("held", "/ready")
            assert ask() == (200, "one", old)
            wait_for("the new one answers", lambda: let_load() or (200, "held") in seen)
            wait_for("the old one ends", lambda: old not in _containers(daemon))
        finally:
            is_over.set()
    assert [each.exception() for each in clients] == [None] * 3
    assert set(seen) == {(200, "one"), (200, "held")}
    assert "crashed" not in problems(daemon)


@pytest.mark.parametrize("path", ["health", "/a b", "/a\r\nX: 1", 5, ""])
def test_a_health_path_must_be_a_path(path: str) -> None:
    with pytest.raises(InvalidError, match="expected the path of a URL"):
        hostd.web_server(8000, health_path=path)
