"""The daemon's log."""

import subprocess
import sys

PROGRAM = """
import os
from hostd.log import configure, get_logger
configure()
log, kept = get_logger("x"), os.dup(2)
os.dup2(os.open("/dev/full", os.O_WRONLY), 2)
for _ in range(3):
    log.warning("on a full disk")
os.dup2(kept, 2)
log.error("with room again")
"""


def test_lines_that_cannot_be_written_raise_nothing_and_are_told_of():
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True)
    assert done.returncode == 0
    assert "3 lines of this log may be lost\n" in done.stderr
    assert "with room again" in done.stderr
