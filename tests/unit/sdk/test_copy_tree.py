"""The program of ``hostctl volume import`` goes on after it was stopped in the middle of a file."""

import os
import signal
import subprocess
import sys

import pytest

from hostd.sdk.copy_tree import PIECE_BYTES, UNFINISHED

# The signal comes when the large file is half copied, and that copy goes no further.
INTERRUPTED = """
import os, sys
from hostd.sdk import copy_tree

sendfile, made = os.sendfile, copy_tree.Copy.__init__

def remember(copy, *paths):
    global running
    running = copy
    made(copy, *paths)

def interrupt(*arguments):
    count = sendfile(*arguments)
    if count == copy_tree.PIECE_BYTES:
        os.kill(os.getpid(), int(sys.argv[1]))
        running._is_stopped.wait(60)
    return count

os.sendfile, copy_tree.Copy.__init__ = interrupt, remember
sys.exit(copy_tree.main(sys.argv[2:]))
"""


def contents(top):
    return {each.name: each.read_bytes() for each in top.iterdir()}


def python(*words):
    command = [sys.executable, *map(str, words)]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


@pytest.mark.parametrize(
    ("number", "status", "unfinished"), [(signal.SIGTERM, 143, 0), (signal.SIGKILL, -9, 1)]
)
def test_the_same_command_copies_only_the_rest(tmp_path, number, status, unfinished):
    source, target = tmp_path / "source", tmp_path / "target"
    source.mkdir()
    for name, size in (("a", 10), ("b", 10), ("large", PIECE_BYTES + 1)):
        (source / name).write_bytes(os.urandom(size))

    assert python("-c", INTERRUPTED, int(number), source, target).returncode == status
    names = sorted(contents(target))
    assert [name for name in names if not name.startswith(UNFINISHED)] == ["a", "b"]
    assert len(names) == 2 + unfinished

    again = python("-m", "hostd.sdk.copy_tree", source, target)
    assert (again.returncode, "imported 1 file," in again.stderr) == (0, True), again.stderr
    assert contents(target) == contents(source)
