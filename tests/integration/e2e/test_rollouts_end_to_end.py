"""A bad deployment is reported, and costs neither an endpoint nor a backlog."""

from __future__ import annotations

import urllib.request
from collections.abc import Callable
from pathlib import Path

import pytest

import hostd
from hostd.errors import EnterError
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port

pytestmark = pytest.mark.long

PORT = free_port()
SETTINGS = {"web.listen": f"127.0.0.1:{PORT}"}
Program = Callable[[str], Path]
CHAT = """
import hostd
app = hostd.App("chat")
@app.cls(min_containers=1)
class Chat:
    @hostd.enter()
    def load(self): open({weights!r}).close()
    @hostd.method()
    def version(self): return {version!r}
    @hostd.wsgi_app(label="chat", requires_proxy_auth=False)
    def web(self):
        def answer(environ, start):
            start("200 OK", [])
            return [{version!r}.encode()]
        return answer
"""
BROKEN_GPU = """
import hostd
app = hostd.App()
is_broken = False
@app.function(retries=1, max_containers=2)
def classify(number):
    global is_broken
    is_broken = is_broken or number == 30
    if is_broken: raise RuntimeError("CUDA error: device-side assert triggered")
@app.function(max_containers=1)
def once(_):
    import socket
    hostd.stop_fetching_inputs()
    return socket.gethostname()
@app.local_entrypoint()
def main():
    results = classify.map(range(200), return_exceptions=True)
    print("failed", [n for n, each in enumerate(results) if each is not None])
    print("containers", len(set(once.map(range(3)))))
"""


def ask() -> str:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://127.0.0.1:{PORT}/web/chat/", timeout=120) as answer:
        return str(answer.read().decode())


def test_a_version_that_does_not_start_is_reported_and_the_next_one_takes_over(
    daemon: DaemonProcess, program: Program
) -> None:
    good = program(CHAT.format(weights="/etc/os-release", version="one"))
    daemon.hostctl("deploy", str(good), check=True)
    assert ask() == "one"

    broken = program(CHAT.format(weights="/modle.bin", version="two"))
    refused = daemon.hostctl("deploy", str(broken))
    assert refused.returncode == 10, refused.stderr
    assert "does not start, so version 1 stays" in refused.stderr
    assert "/modle.bin" in refused.stderr
    version = hostd.Cls.from_name("chat", "Chat", client=daemon.client())().version
    assert (ask(), version.remote()) == ("one", "one")

    daemon.hostctl("deploy", "--wait", "0", str(broken))  # It is published without a test.
    unchanged = daemon.hostctl("deploy", str(broken))
    assert unchanged.returncode == 10, unchanged.stderr
    assert "version 2 of chat does not start" in unchanged.stderr
    assert ask() == "one"
    with pytest.raises(EnterError, match=r"modle\.bin"):
        version.remote()
    spawned = version.spawn()
    wait_for(
        "it waits", lambda: "waits another" in daemon.hostctl("explain", spawned.object_id).stdout
    )

    mended = program(CHAT.format(weights="/etc/os-release", version="three"))
    daemon.hostctl("deploy", str(mended), check=True)
    assert ask() == "three"
    assert spawned.get(timeout=120) == "three"
    daemon.hostctl("app", "stop", "chat", check=True)


def test_containers_that_break_or_stop_fetching_are_replaced(
    daemon: DaemonProcess, program: Program
) -> None:
    said = daemon.hostctl("run", str(program(BROKEN_GPU)), check=True).stdout
    assert "failed [30]" in said
    assert "containers 3" in said
