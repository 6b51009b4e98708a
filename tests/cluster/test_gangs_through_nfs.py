"""The tests of gangs with a shared directory on two hosts, in a guest whose kernel has NFS."""

import pytest

from tests.support.user_mode_linux import needs_x86, run_tests

TIMEOUT_S = 3_600

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(TIMEOUT_S + 1_800), needs_x86]


def test_a_gang_takes_its_directory_along(tmp_path):
    run_tests(tmp_path, "tests/cluster/test_gang_directory.py", timeout_s=TIMEOUT_S)
