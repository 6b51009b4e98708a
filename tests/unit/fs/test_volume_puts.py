"""Each file of an upload meets the same checks, also one that lies beside the file before it."""

import pytest

from hostd.errors import AlreadyExistsError, InvalidError
from hostd.fs.tree import Tree, directory, merge_layer, small_file, symlink
from hostd.fs.volumes import with_files


def volume():
    inner = {b"old": small_file(b"old"), b"sub": directory(), b"link": symlink(b"/far")}
    return Tree(directory(children={b"d": directory(children=inner), b"to-d": symlink(b"d")}))


def put(*paths, force=False):
    """The content of each file of the volume after an upload of files that hold their own paths."""
    tree, files = volume(), [(path, small_file(path.encode())) for path in paths]
    result = merge_layer(tree, Tree(with_files(tree, files, force=force, now_ns=1)))
    return {path.decode(): node.inline.decode() for path, node in result.walk() if node.inline}


def test_files_go_to_their_own_directories_and_through_links():
    assert put("a", "b", "to-d/a", "to-d/b", "d/link", "d/c", "d/link", "n/a", "n/b", "n/c/") == {
        "/a": "a",
        "/b": "b",
        "/d/a": "to-d/a",
        "/d/b": "to-d/b",
        "/d/c": "d/c",
        "/d/old": "old",
        "/far": "d/link",
        "/n/a": "n/a",
        "/n/b": "n/b",
        "/n/c": "n/c/",
    }


def test_a_later_file_of_a_directory_replaces_one_only_with_force():
    with pytest.raises(AlreadyExistsError, match="d/old"):
        put("d/a", "d/old")
    assert put("d/a", "d/old", force=True)["/d/old"] == "d/old"


@pytest.mark.parametrize("path", ["d/sub", "d/.", "d/", "d/..", "d/a/below", "d/old/below"])
def test_a_later_file_cannot_replace_a_directory_or_lie_below_a_file(path):
    with pytest.raises(InvalidError):
        put("d/a", path, force=True)
