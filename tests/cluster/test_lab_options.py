"""The tests' labs fork their daemons, get the small image, and notice what a daemon leaves behind."""

import signal
import subprocess
from pathlib import Path

import psutil
import pytest

from hostd.runtime.naming import Names
from tests import census
from tests.cluster.lab import Lab
from tests.daemon_process import DaemonProcess
from tests.support import forked_daemons

pytestmark = [pytest.mark.cluster, pytest.mark.root]


def test_a_forked_daemon_has_the_surroundings_of_its_prefix_and_its_own_exit_status():
    lab = Lab(1)
    (host,) = lab.hosts
    host.prefix += ["unshare", "--uts", "sh", "-c", 'hostname forked; exec "$@"', "sh"]
    with lab:
        assert forked_daemons.SERVER in psutil.Process(host.process.pid).cmdline()
        assert not Path(f"/proc/{host.process.pid}/ns/net").samefile("/proc/self/ns/net")
        assert host.client().request("GET", "/api/v1/hosts")["items"][0]["name"] == "forked"
        script = "python3 -c 'import ssl, sqlite3' && ! command -v gcc"
        done = host.hostctl("submit", "--no-files", "--wait", "--", "sh", "-c", script)
        assert done.returncode == 0, done.stderr
        host.kill9()
        assert host.process.returncode == -signal.SIGKILL


def test_a_lab_fails_if_a_daemon_leaves_something_in_its_namespace(monkeypatch):
    lab, stop = Lab(1), DaemonProcess.stop
    table = Names.of(lab.hosts[0].run_dir).nft_table

    def stop_and_leave_a_table(host):
        stop(host)
        subprocess.run([*host.netns, "nft", "add", "table", "inet", table], check=True)

    monkeypatch.setattr(DaemonProcess, "stop", stop_and_leave_a_table)
    monkeypatch.setattr(census, "SETTLE_S", 0)
    with pytest.raises(AssertionError, match=f"left behind .*nft table inet {table}"), lab:
        pass
    lab.hosts[0].log_path.unlink()
