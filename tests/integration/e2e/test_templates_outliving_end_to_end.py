"""A container that was forked from a template outlives the daemon, as any other does."""

import pytest

import hostd
from hostd.sdk import asking
from tests import census
from tests.daemon_process import DaemonProcess, shared_data_dir
from tests.integration.e2e.test_outliving_end_to_end import busy, until

WAITS = """
import os, time, hostd
app = hostd.App("waiting")
LOADED_IN = os.uname().nodename
@app.function(enable_memory_snapshot=True, timeout=600)
def wait():
    print("waits")
    while not os.path.exists("/enough"):
        time.sleep(0.02)
    print("goes on")
    return os.environ["HOSTD_CONTAINER_ID"], LOADED_IN != os.uname().nodename
"""


@pytest.mark.long
def test_a_copy_goes_on_and_its_template_ends_with_it(monkeypatch, program):
    monkeypatch.setattr(asking, "AGAIN_S", 600.0)  # Two starts in a row, on a busy machine.
    with DaemonProcess(shared_data_dir()) as daemon:
        monkeypatch.setenv("HOSTD_SOCKET", str(daemon.socket))

        def templates():
            return [each for each in census.take(daemon.run_dir) if "/tp-" in each]

        assert daemon.hostctl("deploy", str(program(WAITS))).returncode == 0
        call = hostd.Function.from_name("waiting", "wait").spawn()
        (container,) = until(lambda: busy(daemon), "nothing runs")
        until(lambda: "waits" in daemon.hostctl("logs", container).stdout, "it does not begin")
        for _ in range(2):
            daemon.kill9()
            daemon.start()
            until(lambda: busy(daemon) == {container}, "it is not adopted")
        assert templates()
        shell = daemon.hostctl(
            "exec", container, "--", "sh", "-c", "echo $HOSTD_CONTAINER_ID >/enough; cat /enough"
        )
        assert shell.stdout.strip() == container, shell.stderr
        assert call.get(timeout=60) == (container, True)
        until(lambda: "goes on" in daemon.hostctl("logs", container).stdout, "its log has a gap")
        assert daemon.hostctl("app", "stop", "waiting").returncode == 0
        until(lambda: not templates(), "its template stays")
