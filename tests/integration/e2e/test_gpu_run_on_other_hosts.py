"""``hostctl gpu run`` under runc, and in a workspace that the last release has started."""

import tempfile
from pathlib import Path

import pytest

from tests.cluster.lab import wait_for
from tests.daemon_process import CACHE, ROOT, DaemonProcess
from tests.releases import LAST, unpack_release
from tests.support.workspaces import created, workspace_lab

pytestmark = pytest.mark.long
LEAVE_A_PROGRAM = """hostctl gpu run --memory 300M sh -c 'trap "" TERM; setsid sleep 600 & echo $! > left
    readlink /proc/self/ns/pid; ls /dev/nvidia[0-9] | wc -l' < /dev/null
    grep -s ^State /proc/$(cat left)/status | grep -v zombie; true"""


def check_borrowing(workspace):
    namespace = workspace.sh("readlink /proc/self/ns/pid")
    assert workspace.sh(LEAVE_A_PROGRAM).split() == [namespace, "1"]


def test_runc_shares_the_process_ids_and_ends_what_is_left(tmp_path_factory):
    settings = {"runtime.oci": "runc", "runtime.stop_grace_s": 1}
    with (
        workspace_lab(tmp_path_factory, **settings) as lab,
        created(lab, lab.ada, "dev", "--memory", "400M") as dev,
    ):
        check_borrowing(dev)


def test_a_workspace_of_the_last_release_goes_on_borrowing(tmp_path_factory):
    with tempfile.TemporaryDirectory(dir=CACHE) as top:
        source = unpack_release(LAST, Path(top, "source"))

        def released(settings):
            daemon = DaemonProcess(Path(top, "data"), **settings, **{"runtime.stop_grace_s": 1})
            daemon.use_source(source)
            return daemon

        with (
            workspace_lab(tmp_path_factory, make_daemon=released) as lab,
            created(lab, lab.ada, "dev") as dev,
        ):
            assert lab.ada.ask("GET", "/status")["version"] == LAST
            script = "echo before; until test -e go; do sleep 0.1; done; echo after"
            dev.sh(f"setsid -f hostctl gpu run sh -c '{script}' < /dev/null > out 2> err")
            wait_for("its first line", lambda: dev.sh("cat out") == "before")
            container = dev.info()["container_id"]
            lab.host.kill9()
            lab.host.use_source(ROOT)
            lab.host.start()
            assert lab.ada.ask("GET", "/status")["version"] != LAST
            check_borrowing(dev)
            dev.sh("touch go")
            wait_for("its last line", lambda: dev.sh("cat out") == "before\nafter")
            assert dev.info()["container_id"] == container
