"""A host works on each newer Python that ``--python`` may name, with the locked libraries."""

import subprocess

import pytest

from tests import ssh_site
from tests.daemon_process import ROOT, DaemonProcess
from tests.support.pythons import python_of

pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.long]


@pytest.mark.parametrize("version", ["3.12", "3.14"])
def test_job_runs_and_takes_ssh(tmp_path, version):
    options = ["demo", tmp_path / "env", "--python", python_of(version)]
    done = subprocess.run(
        ["sh", ROOT / "scripts/set_up.sh", *options], capture_output=True, text=True
    )
    assert done.returncode == 0, done.stderr
    assert "requirements.lock" not in done.stderr
    daemon = DaemonProcess(tmp_path / "data")
    daemon.program = [str(tmp_path / "env/bin/hostd")]
    with daemon:
        laptop = ssh_site.Laptop(tmp_path, daemon.environ)
        job = laptop.submit("box", ssh_site.image_files(tmp_path / "image"))
        assert laptop.output(*laptop.ssh, "-tt", "box.hostd", "echo $HOSTD_JOB_ID").strip() == job
