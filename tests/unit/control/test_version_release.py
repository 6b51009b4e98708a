"""Which retained versions a host chooses to release when its disk is short."""

import pytest

from hostd.control.storage.version_release import WORTH_BYTES, choose
from hostd.store.files.retired_versions import RetainedVersion


@pytest.mark.parametrize(
    ("oldest_first", "lacking", "released"),
    [
        pytest.param({"a1": 5, "a2": 5, "a3": 5}, 6, ["a1", "a2"], id="no more than is lacking"),
        pytest.param({"a1": 0.1, "b1": 5}, 3, ["b1"], id="a volume that frees little stays"),
        pytest.param({"a1": 0, "a2": 5, "a3": 0}, 9, ["a1", "a2"], id="none after the last gain"),
        pytest.param({"a1": 0, "b1": 0}, 9, [], id="nothing would be freed"),
    ],
)
def test_the_oldest_versions_that_free_space_are_chosen(oldest_first, lacking, released):
    sizes = {
        RetainedVersion(name[0], int(name[1]), name): int(size * WORTH_BYTES)
        for name, size in oldest_first.items()
    }
    assert [each.image_id for each in choose(sizes, lacking * WORTH_BYTES)] == released
