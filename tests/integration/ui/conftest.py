"""A real daemon with something to show, and a real browser that fails tests for what goes wrong in it."""

import subprocess
from pathlib import Path

import pytest

from hostd.runtime import syscalls
from tests.browser import Tab, open_browser
from tests.daemon_process import DaemonProcess, shared_data_dir

PROGRAM = """
import hostd
app = hostd.App("sweep")

@app.function()
def score(alpha: int = 1) -> int:
    print(f"alpha={alpha} \\x1b]0;owned\\x07\\x1b[31mred\\x1b[0m <img src=x onerror=document.title='owned'>", flush=True)
    if alpha < 0:
        raise ValueError("<img src=x onerror=document.title='owned'>")
    return alpha
"""


def pytest_collection_modifyitems(items):
    for item in items:
        if Path(__file__).parent in Path(item.fspath).parents:
            item.add_marker(pytest.mark.root)
            # The browser has the loop of this thread.
            item.add_marker(pytest.mark.filterwarnings("ignore:.*blocks the running event loop"))


REPORT = """
import hostd, os, pathlib
app = hostd.App("report")

@app.function(schedule=hostd.Cron("0 8 * * 1-5", timezone="Europe/Berlin"))
def morning(): ...

@app.function()
def greet(name: str, times: int = 1, *, loud: bool = False) -> list[str]:
    "Say hello, as often as asked."
    pathlib.Path(os.environ["HOSTD_OUTPUT"], "name.txt").write_text(name)
    morning.remote()
    return [name.upper() if loud else name] * times
"""


@pytest.fixture(scope="module")
def _own_network():
    """A network namespace for this thread and what it starts.

    Chromium fails the requests in flight (ERR_NETWORK_CHANGED) whenever an address of its network
    comes or goes, as with each daemon that another worker starts.
    """
    shared_data_dir()  # Making the base image needs the machine's network.
    with open("/proc/thread-self/ns/net") as outside:
        syscalls.unshare(syscalls.CLONE_NEWNET)
        try:
            subprocess.run(["ip", "link", "set", "lo", "up"], check=True, timeout=60)
            yield
        finally:
            syscalls.setns(outside.fileno(), syscalls.CLONE_NEWNET)


@pytest.fixture(scope="module")
def host(tmp_path_factory, _own_network):
    """A host with one of each thing; a call succeeded on it and one failed."""
    report = tmp_path_factory.mktemp("report") / "report.py"
    report.write_text(REPORT)
    program = tmp_path_factory.mktemp("program") / "sweep.py"
    program.write_text(PROGRAM)
    with DaemonProcess(shared_data_dir(), **{"api.listen": "127.0.0.1:0"}) as process:
        assert process.hostctl("run", f"{program}::score", "7", timeout_s=900).returncode == 0
        assert process.hostctl("run", f"{program}::score", "--alpha=-1").returncode == 10
        for command in (
            ("deploy", str(report)),
            ("secret", "create", "openai", "API_KEY=sk-not-to-be-seen"),
            ("dict", "create", "settings"),
            ("volume", "create", "data"),
            ("sandbox", "create", "--name", "play", "--timeout-s", "900"),
        ):
            done = process.hostctl(*command)
            assert done.returncode == 0 or "exists" in done.stderr, done.stderr
        image = process.client().request("GET", "/api/v1/sandboxes")["items"][0]["image_id"]
        process.client().request("POST", "/api/v1/workspaces", {"name": "desk", "image_id": image})
        yield process


@pytest.fixture(scope="module")
def browser(_own_network):
    with open_browser() as made:
        yield made


@pytest.fixture
def tab(browser, host):
    """Makes signed-in pages; their errors fail the test."""
    made = []

    def make(**options):
        made.append(Tab(browser, host, **options))
        return made[-1]

    yield make
    for each in made:
        each.context.close()
    assert [wrong for each in made for wrong in each.wrong] == []
