"""One lab for a module of tests: it takes longer to make than most of them."""

import os

import pytest

from tests.cluster.lab import Lab


@pytest.fixture(scope="module")
def lab(request):
    chosen = (
        os.environ.get("HOSTD_SOAK_HOSTS", "3"),
        os.environ.get("HOSTD_SOAK_ENGINE", "embedded"),
    )
    count, engine = getattr(request, "param", chosen)
    # A daemon with a clock of its own cannot be forked.
    clocks = getattr(request.module, "SETS_CLOCKS", False)
    with Lab(int(count), small_disk_mib=1_500, clocks=clocks, engine=engine) as made:
        made.join_all()
        yield made
