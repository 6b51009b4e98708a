"""An old libnftables stays out of the daemon's process, which it would crash."""

import os
import subprocess
import sys

import pytest

from tests.daemon_process import ROOT

SCRIPT = "from hostd.runtime.firewall.firewall import Nft; print(Nft().run('describe tcp dport'))"


@pytest.mark.parametrize(
    ("version", "is_program"), [("0.9.8", True), ("1.0.2", True), ("1.0.6", False)]
)
def test_old_nft_runs_as_a_program(tmp_path, version, is_program):
    (tmp_path / "nft").write_text(f"#!/bin/sh\necho 'nftables v{version} (the program)'\n")
    (tmp_path / "nft").chmod(0o755)
    environ = {**os.environ, "PATH": str(tmp_path)}
    done = subprocess.run(
        [sys.executable, "-c", SCRIPT], env=environ, cwd=ROOT, capture_output=True, text=True
    )
    assert ("(the program)" in done.stdout) == is_program, done.stderr
    assert is_program or "inet_service" in done.stdout
