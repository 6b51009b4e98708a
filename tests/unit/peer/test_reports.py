"""What a host tells the others of its machine."""

from hostd.model import GPU
from hostd.peer.reports import Reporter


def test_gpu_that_is_found_later_is_reported(tmp_path):
    found = []
    reporter = Reporter(tmp_path, found)
    before = reporter.report()
    found.append(GPU(id="GPU-1", model="A100", minor=0))
    assert (before.gpus, reporter.report().gpus) == ([], found)
