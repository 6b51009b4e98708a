"""``make coverage`` counts the lines of a killed daemon and of its pool, also after Ctrl-C."""

import json
import os
import subprocess
import sys

import pytest

from tests.daemon_process import ROOT

pytestmark = [pytest.mark.root, pytest.mark.long]

MEASURED = """
import os, signal, sys
from pathlib import Path

from hostd.control.objects.upload_groups import POOLED_FILES_MIN
from hostd.control.storage.version_release import choose
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess
from tests.support import forked_daemons


def appended():
    return "".join(map(Path.read_text, Path(".coverage-results/raw").glob("appended.*")))


def test_that_traces_by_itself():
    sys.settrace(None)


def test_a_daemon_is_killed(tmp_path):
    assert choose({}, 1) == []
    DaemonProcess.is_forked = True
    (files := tmp_path / "files").mkdir()
    for number in range(2 * POOLED_FILES_MIN):
        (files / str(number)).write_text(str(number))
    with DaemonProcess(tmp_path / "data") as daemon:
        daemon.hostctl("volume", "create", "data", check=True)
        daemon.hostctl("volume", "put", "data", str(files), check=True)
        saves = appended().count("routes/gpu_names.py")
        daemon.hostctl("gpu", "names", check=True)
        wait_for("the daemon has saved", lambda: appended().count("routes/gpu_names.py") > saves)
        daemon.kill9()
    forked_daemons.stop_servers()


def test_somebody_presses_ctrl_c():
    os.killpg(0, signal.SIGINT)
    signal.pause()


def test_that_never_begins():
    pass
"""


def test_the_report_has_the_lines_of_a_killed_daemon_and_its_pool_after_ctrl_c(tmp_path):
    (tmp_path / "test_measured.py").write_text(MEASURED)
    done = subprocess.run(
        [sys.executable, "-m", "tests.support.measuring", "test_measured.py"],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(ROOT)},
        process_group=0,
        capture_output=True,
        text=True,
        timeout=800,
    )
    assert "2 passed" in done.stdout, done.stdout + done.stderr
    assert "2 of 4 tests ran" in done.stdout
    files = json.loads((tmp_path / ".coverage-results/coverage.json").read_text())["files"]

    def ran(module, function):
        return bool(files[f"{ROOT}/hostd/{module}.py"]["functions"][function]["executed_lines"])

    assert ran("api/routes/gpu_names", "list_names")
    assert ran("pool/worker", "_reply_to")
    assert ran("control/storage/version_release", "choose")
    assert not ran("api/routes/cloud", "bake_pool")
