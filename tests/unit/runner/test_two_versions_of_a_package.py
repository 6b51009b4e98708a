"""A pickle that needs another version of a package gets a hint that says so."""

import sys
from types import ModuleType

import pytest

from hostd.errors import DeserializationError
from hostd.runner import values
from hostd.sdk import payload

# An array of numpy 2 names a module that numpy 1 lacks.
OF_MISSING_MODULE = b"cnumpy._core.multiarray\n_reconstruct\n."
OF_MISSING_NAME = b"cnumpy\nStringDType\n."


@pytest.fixture(autouse=True)
def old_numpy(monkeypatch):
    module = ModuleType("numpy")
    module.__version__, module.__path__ = "1.24.4", []
    for name in [each for each in sys.modules if each.startswith("numpy.")]:
        monkeypatch.delitem(sys.modules, name)
    monkeypatch.setitem(sys.modules, "numpy", module)


@pytest.mark.parametrize("pickled", [OF_MISSING_MODULE, OF_MISSING_NAME])
def test_an_argument_names_the_images_version(pickled):
    with pytest.raises(values.PayloadError) as caught:
        values.arguments(pickled, "f", None)
    assert "the image has numpy 1.24.4, and the caller has another version" in caught.value.hint


@pytest.mark.parametrize("pickled", [OF_MISSING_MODULE, OF_MISSING_NAME])
def test_a_result_names_the_callers_version(pickled):
    with pytest.raises(DeserializationError) as caught:
        payload.unpack(pickled)
    assert "this side has numpy 1.24.4, and the image has another version" in caught.value.hint


def test_a_package_that_the_image_lacks_is_to_be_installed(monkeypatch):
    monkeypatch.delitem(sys.modules, "scanpy", raising=False)
    with pytest.raises(values.PayloadError) as caught:
        values.arguments(b"cscanpy._core\nTable\n.", "f", None)
    assert ".pip_install('scanpy')" in caught.value.hint
