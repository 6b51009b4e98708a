"""The pool deletes a large layer, and a small one starts no process."""

import pytest

from hostd.fs.saving.removing import POOLED_ENTRIES_MIN, remove_tree
from tests.support.pool_use import record_kinds


@pytest.mark.parametrize(
    ("links", "expected"), [(10, set()), (POOLED_ENTRIES_MIN, {"deleting a layer"})]
)
def test_a_layer_goes_and_the_targets_of_its_links_stay(tmp_path, monkeypatch, links, expected):
    kinds = record_kinds(monkeypatch)
    (tmp_path / "outside").mkdir()
    (tmp_path / "outside/file").touch()
    (tmp_path / "layer/upper").mkdir(parents=True)
    for number in range(links):
        (tmp_path / f"layer/upper/{number}").symlink_to(tmp_path / "outside")

    remove_tree(tmp_path / "layer")

    assert sorted(each.name for each in tmp_path.rglob("*")) == ["file", "outside"]
    assert kinds == expected
