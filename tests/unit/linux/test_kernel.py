"""The table of kernel features, its switch, and what doctor and the manual say of them."""

import pytest

from hostd.config import Config
from hostd.fs.stamps import era_of
from hostd.linux import kernel
from hostd.runtime.doctor.checks import check_kernel
from tests.daemon_process import ROOT


def test_the_switch_refuses_a_version_that_it_cannot_imitate(monkeypatch):
    monkeypatch.setenv(kernel.SWITCH_VARIABLE, "6.1")
    with pytest.raises(ValueError, match="expected one of 5.15, 6.8, own"):
        kernel.FUSE_RESEND.is_hidden()


def test_doctor_says_what_the_kernel_costs(monkeypatch):
    monkeypatch.setenv(kernel.SWITCH_VARIABLE, "5.15")
    why = check_kernel(Config()).why
    assert kernel.DATA_ONLY_LAYERS.cost in why
    assert kernel.IDMAPPED_MOUNTS.cost not in why


@pytest.mark.parametrize("feature", kernel.WITH_COSTS)
def test_the_manual_has_each_cost_in_the_row_of_its_version(feature):
    lines = (ROOT / "docs/reference/kernels.md").read_text().lower().splitlines()
    rows = [line for line in lines if line.startswith("| {}.{} |".format(*feature.since))]
    assert any(feature.cost.lower() in row for row in rows)


def test_a_restart_keeps_the_era_of_stamps_without_unique_mount_ids(monkeypatch, tmp_path):
    monkeypatch.setenv(kernel.SWITCH_VARIABLE, "5.15")
    assert era_of(tmp_path) == era_of(tmp_path)
