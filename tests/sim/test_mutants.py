"""The scenarios or the random stories catch each deliberate bug of mutants.py."""

import subprocess
import sys

import pytest

from tests.daemon_process import ROOT
from tests.sim.mutants import MUTANTS

pytestmark = pytest.mark.long


@pytest.mark.parametrize("name", [each.name for each in MUTANTS])
def test_the_bug_is_caught(name):
    command = [sys.executable, "-m", "tests.sim.mutants", name]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert f"caught  {name}: " in done.stdout, done.stdout + done.stderr
