"""hostctl submit --help opens with the common options, and leaves none out."""

import re

import pytest

from hostd.cli.group import run_command_line
from hostd.sdk.submission.job_options import OPTIONS


@pytest.fixture
def groups(capsys):
    """The flags under each heading of the help."""
    assert run_command_line(["submit", "--help"]) == 0
    sections = re.split(r"(?m)^\w.*:\n", capsys.readouterr().out)[1:]
    return [re.findall(r"(?m)^  (?:-\w, )?--([\w-]+)", each) for each in sections]


def test_the_help_opens_with_the_ten_options_that_most_jobs_need(groups):
    assert " ".join(groups[0]) == "gpus cpu memory time project volume secret name each wait"


def test_every_option_is_shown_once(groups):
    shown = [flag for group in groups for flag in group]
    expected = [each.flag for each in OPTIONS] + ["slurm", "dry-run", "environment", "help"]
    assert [flag for flag in expected if shown.count(flag) != 1] == []
