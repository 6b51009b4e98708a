"""One etcd for a module of tests: each cluster has a log of its own there."""

import pytest

from hostd.store.etcd import following, leading
from tests.etcd import Etcd


@pytest.fixture(autouse=True)
def _keeps_the_lead(request, monkeypatch):
    """Only long tests wait for a lease to end; in the others a busy machine must not end one."""
    if not request.node.get_closest_marker("long"):
        for module in (following, leading):
            monkeypatch.setattr(module, "LEASE_S", 600)


@pytest.fixture(scope="module")
def etcd(tmp_path_factory):
    with Etcd(tmp_path_factory.mktemp("etcd")) as running:
        yield running
