"""Each command of hostd imports only what it needs."""

import subprocess
import sys

PROGRAM = """
import atexit, sys
from hostd.daemon import main
atexit.register(lambda: print(*sys.modules))
sys.exit(main())
"""


def run(*words):
    command = [sys.executable, "-c", PROGRAM, *words]
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
    return done.stderr, set(done.stdout.split())


def test_join_imports_no_part_of_the_running_daemon(tmp_path):
    places = f"--data-dir={tmp_path}", "--run-dir=/nonexistent/hostd"
    said, modules = run("join", *places, "127.0.0.1:1", "misspelt")
    assert "token" in said
    assert modules & {"hostd.assembly", "hostd.api", "hostd.control", "hostd.runtime"} == set()


def test_the_version_is_printed_only_if_the_whole_daemon_can_be_imported():
    assert "hostd.running" in run("--version")[1]
