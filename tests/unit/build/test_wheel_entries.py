"""Images share the directories of stored wheels, and still equal what an installer writes."""

from hostd.build.python import wheel_entry
from hostd.build.python.wheel_entry import Entry, RecentEntries
from hostd.build.python.wheel_files import add_wheels, with_plain_directories
from hostd.fs import Tree, directory, place, small_file
from hostd.fs.erofs import write_index


def tree_of(*paths):
    tree = Tree()
    for path in paths:
        place(tree.root, path, small_file(path.rpartition(b"/")[2]))
    return with_plain_directories(tree)


def test_a_wheel_in_two_environments_gives_no_hard_links():
    wheel = tree_of(b"p/sub/m.py")
    image = add_wheels(tree_of(b"a/x", b"b/x"), [(b"/a", wheel)])
    assert image.lookup(b"/a/p") is wheel.lookup(b"p")
    image = add_wheels(image, [(b"/b", wheel)])
    expected = tree_of(b"a/x", b"b/x", b"a/p/sub/m.py", b"b/p/sub/m.py")
    assert write_index(image) == write_index(expected)


def test_wheels_of_one_namespace_do_not_change_each_other():
    first = tree_of(b"space/one.py")
    image = add_wheels(tree_of(b"a/x"), [(b"/a", first), (b"/a", tree_of(b"space/two.py"))])
    assert set(image.lookup(b"/a/space").children) == {b"one.py", b"two.py"}
    assert set(first.lookup(b"space").children) == {b"one.py"}


def test_an_existing_directory_keeps_its_permissions():
    image = tree_of(b"a/x")
    place(image.root, b"a/p", directory(0o700))
    assert add_wheels(image, [(b"/a", tree_of(b"p/m.py"))]).lookup(b"/a/p").mode & 0o777 == 0o700


def test_the_entries_that_were_used_longest_ago_leave_the_memory(monkeypatch):
    entry = Entry("im-1", tree_of(b"m.py"))
    monkeypatch.setattr(wheel_entry, "FILES_IN_MEMORY_MAX", 2 * entry.files)
    recent = RecentEntries()
    for key in "abc":
        recent.add(key, entry)
        recent.get("a", "im-1")
    assert [key for key in "abc" if recent.get(key, "im-1")] == ["a", "c"]
    assert recent.get("a", "im-2") is None
