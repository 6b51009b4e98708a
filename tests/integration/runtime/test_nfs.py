"""hostd's NFS server, relay and mount with a real kernel. The trials are in support/nfs_trials.py."""

import pytest

from tests.support.nfs_trials import TRIALS
from tests.support.user_mode_linux import needs_x86, run_python

pytestmark = [pytest.mark.root, pytest.mark.timeout(1_500), needs_x86]


@pytest.fixture(scope="module", params=["6.1", pytest.param("6.12", marks=pytest.mark.long)])
def console(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("uml")
    return run_python(directory, "-m", "tests.support.nfs_trials", linux=request.param)


@pytest.mark.parametrize("name", TRIALS)
def test_through_nfs(console, name):
    if f"passed {name} " not in console:
        pytest.fail(console[-10_000:])
