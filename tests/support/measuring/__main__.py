"""``make coverage``: runs pytest with the given arguments, and reports the lines that no test ran.

The tests' own process, hostctl, the daemons, their file servers and their pools are measured.
Code inside containers is not, nor are the small helper programs that start with ``python -S``.
Ctrl-C ends the tests and still gives the report. Without arguments, this reports the last run again.
"""

import os
import shutil
import signal
import subprocess
import sys
import sysconfig
from pathlib import Path

from tests.support.measuring import recording, report

RESULTS = Path.cwd() / ".coverage-results"
HOOK = (
    f"import os; {recording.VARIABLE!r} in os.environ and"
    f" __import__('runpy').run_path({recording.__file__!r}, run_name='start_of_python')\n"
)
"""Python runs this line of a .pth file at each start. Without the variable, it does nothing."""


def run_tests(arguments):
    shutil.rmtree(RESULTS, ignore_errors=True)
    (RESULTS / "raw").mkdir(parents=True)
    (RESULTS / "raw").chmod(0o1777)  # Some tests run hostctl as another user.
    Path(sysconfig.get_path("purelib"), "hostd_measuring.pth").write_text(HOOK)
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.measuring.plugin", *arguments]
    environ = {**os.environ, recording.VARIABLE: str(RESULTS / "raw")}
    # Ctrl-C reaches pytest too, and this process has to outlive it.
    signal.signal(signal.SIGINT, lambda *_: None)
    status = subprocess.run(command, env=environ, check=False).returncode
    signal.signal(signal.SIGINT, signal.default_int_handler)
    return status


if __name__ == "__main__":
    exit_status = run_tests(sys.argv[1:]) if sys.argv[1:] else 0
    report.write(RESULTS)
    sys.exit(exit_status)
