"""One etcd for a module of tests: each cluster has a log of its own there."""

import pytest

from tests.etcd import Etcd


@pytest.fixture(scope="module")
def etcd(tmp_path_factory):
    with Etcd(tmp_path_factory.mktemp("etcd")) as running:
        yield running
