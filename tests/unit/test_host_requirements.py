"""A Python, an SQLite or a machine that could not run the first job is named before that job."""

import ast
import subprocess
import sys

from hostd.config import Config
from hostd.control.hosts.doctor import check_base_image
from tests.daemon_process import ROOT


def hostd(setup, *arguments):
    program = f"import sys, sqlite3; {setup}; from hostd.daemon import main; sys.exit(main())"
    command = [sys.executable, "-c", program, *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, cwd=ROOT)


def test_old_python_gets_a_sentence_and_no_syntax_error():
    ast.parse((ROOT / "hostd/daemon.py").read_text(), feature_version=(3, 9))
    done = hostd("sys.version_info = (3, 10, 12); sys.version = '3.10.12 (main)'", "doctor")
    assert done.returncode == 1
    assert done.stderr.startswith("error: this is Python 3.10.12, a host needs 3.15 or newer\nhint")


def test_old_sqlite_fails_the_check_and_stops_the_daemon_before_it_writes(tmp_path):
    old = "sqlite3.sqlite_version_info = (3, 34, 1); sqlite3.sqlite_version = '3.34.1'"
    only = "from hostd.runtime.doctor import checks as c; c.CHECKS = [e for e in c.CHECKS if e[0] == 'sqlite']"
    done = hostd(f"{old}; {only}", "doctor")
    assert (done.returncode, done.stdout.split()[:2]) == (1, ["fail", "sqlite"])
    assert "fix: install hostd from a bundle" in done.stdout
    done = hostd(old, "agent", "--data-dir", tmp_path / "data", "--run-dir", "/proc/none")
    assert "has SQLite 3.34.1, hostd needs 3.37 or newer" in done.stderr
    assert list(tmp_path.iterdir()) == []


def test_host_without_mmdebstrap_is_warned_that_it_needs_a_registry(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    found = check_base_image(Config())
    assert (found.status, "mmdebstrap is not installed" in found.found) == ("warn", True)
    assert "debian:bookworm-slim" in found.why
    assert "bundle" in found.fix
