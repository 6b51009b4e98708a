"""A machine with only an older Python fetches 3.15, and works with the locked libraries."""

import os
import subprocess

import pytest

from tests import ssh_site
from tests.daemon_process import ROOT, DaemonProcess
from tests.support.pythons import python_of

pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.long]


def set_up(tmp_path, *options):
    command = ["sh", ROOT / "scripts/set_up.sh", "demo", tmp_path / "env", *options]
    environ = {**os.environ, "PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}
    return subprocess.run(command, env=environ, capture_output=True, text=True)


def test_an_older_python_is_refused(tmp_path):
    done = set_up(tmp_path, "--python", python_of("3.14"))
    assert (done.returncode, "is not Python 3.15 or newer" in done.stderr) == (3, True)


def test_job_runs_and_takes_ssh(tmp_path):
    done = set_up(tmp_path)
    assert done.returncode == 0, done.stderr
    assert "requirements.lock" not in done.stderr
    daemon = DaemonProcess(tmp_path / "data")
    daemon.program = [str(tmp_path / "env/bin/hostd")]
    with daemon:
        laptop = ssh_site.Laptop(tmp_path, daemon.environ)
        job = laptop.submit("box", ssh_site.image_files(tmp_path / "image"))
        assert laptop.output(*laptop.ssh, "-tt", "box.hostd", "echo $HOSTD_JOB_ID").strip() == job
