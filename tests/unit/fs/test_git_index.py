"""A command of git that only looks at a repository collides with no other writer."""

import contextlib
import os
import subprocess
from functools import partial

import pytest

from hostd.fs import CAS, Tree
from hostd.fs.saving.git_index import have_same_entries
from hostd.fs.saving.merging import Merge
from hostd.fs.tree import directory, place, small_file

PATH = b"repo/.git/index"


@pytest.fixture
def indexes(tmp_path):
    """Return the index as both writers saw it, after two refreshes, and after two additions."""

    def git(*words):
        subprocess.run(["git", *words], cwd=tmp_path, check=True, capture_output=True)
        return small_file((tmp_path / ".git/index").read_bytes())

    subprocess.run(["git", "init", "-q"], cwd=tmp_path, check=True)
    for name in ("a", "eight-ch", "intended", "new", "newer"):
        (tmp_path / name).write_text(name)
    git("add", "-N", "intended")
    found = {"seen": git("add", "a", "eight-ch")}
    for time_s, name in enumerate(("refreshed", "refreshed again"), 1):
        os.utime(tmp_path / "a", (time_s, time_s))
        found[name] = git("status")
    found |= {"added": git("add", "new"), "added another": git("add", "newer")}
    assert len({each.inline for each in found.values()}) == len(found)
    return found | {"damaged": small_file(found["seen"].inline[:40])}


def tree_with(node):
    place(root := directory(), PATH, node)
    return root


@pytest.mark.parametrize(
    ("first", "second", "outcome"),
    [
        ("refreshed", "refreshed again", "yields"),
        ("added", "refreshed", "yields"),
        ("refreshed", "added", "wins"),
        ("added", "added another", "collides"),
        ("added", "damaged", "collides"),
    ],
)
def test_only_staged_changes_collide(tmp_path, indexes, first, second, outcome):
    with contextlib.closing(CAS(tmp_path / "cas")) as cas:
        merge = Merge(
            tree_with(indexes[second]),
            tree_with(indexes["seen"]),
            is_same_index=partial(have_same_entries, cas),
        )
        layer = Tree(merge(Tree(tree_with(indexes[first]))))
    assert (layer.lookup(b"/" + PATH) is not None) == (outcome == "wins")
    assert bool(merge.collisions) == (outcome == "collides")
