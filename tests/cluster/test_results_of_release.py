"""Series that release 0.5.0 has left unfinished are read again."""

import pytest

from tests.daemon_process import ROOT
from tests.releases import unpack_release
from tests.support.compared_runs import run_of, when_read
from tests.support.small_lab import SmallLab


@pytest.mark.long
def test_a_score_that_0_5_0_has_missed_is_found(tmp_path):
    lab = SmallLab(1)
    lab.host(1).use_source(unpack_release("0.5.0", tmp_path, "hostd", "ui"))
    with lab:
        script = "echo epoch 1 accuracy 0.41; seq 30000; echo epoch 2 accuracy 0.93"
        lab.job(1, script, "--wait", "--name", "old")
        print("0.5.0 has read", run_of(lab, "old")["metrics"])  # A slow job gets further readings.
        lab.host(1).stop()
        lab.host(1).use_source(ROOT)
        lab.host(1).start()
        run = when_read(lab, "old")
        assert (run["metrics"]["accuracy"]["last"], run["warnings"]) == (0.93, [])
