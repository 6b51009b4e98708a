import shutil

import pytest

from tests.bundle import write_bundle


@pytest.fixture(scope="session")
def bundle(tmp_path_factory):
    """The archive of this checkout, with its install.sh beside it."""
    directory = tmp_path_factory.mktemp("dist")
    yield write_bundle(directory)
    shutil.rmtree(directory)
