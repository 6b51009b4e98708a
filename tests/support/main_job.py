"""Prepares and judges tests/vm/main_job.sh, which runs in User-Mode Linux and in virtual machines."""

import re
import shutil
import subprocess
import sys

from hostd import __version__
from tests.daemon_process import ROOT
from tests.kept import kept
from tests.releases import COMMITS, LAST, unpack_release
from tests.support.tutorial import check_training, script_of_tutorial

RELEASE = LAST
STEPS = [
    "the release runs a job",
    "upgraded",
    "the job kept its attempt and files",
    "tutorial",
    "the workspace follows its volumes",
    "the workspace saved its file",
    "warm calls see each others files",
    "a lock carries its table",
]


def in_release(code, *arguments):
    """Run Python in a checkout of the release, and return its output."""
    checkout = kept("last-release", COMMITS[RELEASE], lambda into: unpack_release(RELEASE, into))
    command = [sys.executable, "-c", code, *arguments]
    return subprocess.check_output(command, cwd=checkout, timeout=600)


def wheel_of_release():
    """Return the wheel that the release makes of itself, with this environment's requirements."""
    return in_release("""
import sys, hostd
from hostd.peer import installer
from importlib.metadata import version

ours, theirs = (f"Version: {each}".encode() for each in (version("hostd"), hostd.__version__))
metadata = installer._metadata
installer._metadata = lambda top: [(name, text.replace(ours, theirs)) for name, text in metadata(top)]
sys.stdout.buffer.write(installer.wheel())
""")


def write_files(share):
    share.mkdir(parents=True, exist_ok=True)
    for name in ("steps.sh", "main_job.sh"):
        shutil.copy(ROOT / "tests/vm" / name, share)
    (share / "tutorial.sh").write_text(script_of_tutorial("## 2."))
    (share / "old-version").write_text(RELEASE)
    (share / "new-version").write_text(__version__)


def steps_in(output):
    """Return the steps of a guest's script that have held."""
    return re.findall(r"^ok: (.*) \(", output, re.MULTILINE)


def check(output, linux, steps=STEPS):
    assert steps_in(output) == steps, output[-20_000:]
    assert re.search(rf"^Linux {re.escape(linux)}\.", output, re.MULTILINE)
    check_training(output, re.findall(r"^model: (.*)", output, re.MULTILINE))
