"""What a commit does to files that its writer has not seen."""

import pytest

from hostd.fs import Tree, merge_layer, symlink, whiteout
from hostd.fs.saving.merging import Merge, own_changes, write_key
from hostd.fs.tree import blob_file
from tests.support.layers import file, folder, names

OLD, THEIRS, MINE, GONE = file("old", 1), file("theirs", 2), file("mine", 3), whiteout()
EMPTY = file("", 3)
STAYS, APPLIES, COLLIDES = {"/x": "theirs"}, {"/x": "mine"}, {"/x": "collided"}
# What the writer has seen under one name, what it has made of that, and what the volume has there;
# then the files of the merged version, and the changes that are left out.
CASES = {
    "a seen file is replaced": (OLD, MINE, OLD, APPLIES, {}),
    "a newer file stays": (OLD, MINE, THEIRS, STAYS, COLLIDES),
    "both create a file": (None, MINE, THEIRS, STAYS, COLLIDES),
    "both create equal files": (None, file("theirs", 3), THEIRS, STAYS, {}),
    "both count up": (file("0"), file("1", 3), file("1", 2), {"/x": "1"}, COLLIDES),
    "both count up in one instant": (file("0"), file("1", 2), file("1", 2), {"/x": "1"}, COLLIDES),
    "both fill an empty file alike": (file(""), file("1", 3), file("1", 2), {"/x": "1"}, COLLIDES),
    "the other has only touched it": (OLD, MINE, file("old", 2), APPLIES, {}),
    "the other has deleted it": (OLD, MINE, None, {}, COLLIDES),
    "the other has emptied it": (OLD, MINE, file("", 2), {"/x": ""}, COLLIDES),
    "a newer file is emptied": (OLD, EMPTY, THEIRS, STAYS, COLLIDES),
    "a newer file is deleted": (OLD, GONE, THEIRS, STAYS, {"/x": "not_deleted"}),
    "both delete it": (OLD, GONE, None, {}, {}),
    "an unseen name is deleted": (None, GONE, THEIRS, STAYS, {}),
    "it was only opened": (OLD, OLD.replace(), THEIRS, STAYS, {}),
    "it was only created": (None, EMPTY, THEIRS, STAYS, {}),
    "the other has only created it": (None, MINE, file("", 9), APPLIES, {}),
    "a deleted marker is made again": (file(""), EMPTY, None, {"/x": ""}, {}),
    "it was set back": (OLD, file("old", 3), THEIRS, STAYS, COLLIDES),
    "it was saved unchanged before": (OLD, file("old", 2), file("new", 3), {"/x": "new"}, {}),
    "a large file was saved unchanged": (
        blob_file("blake3:" + "a" * 64, 2_000),
        blob_file("blake3:" + "a" * 64, 2_000).replace(mtime_ns=3),
        THEIRS,
        STAYS,
        {},
    ),
    "chmod of an outdated file": (OLD, OLD.replace(mode=0o100600), THEIRS, STAYS, {}),
    "rm -r": (folder(a=OLD, d=folder(b=OLD)), GONE, folder(a=OLD, d=folder(b=OLD)), {}, {}),
    "rm -r spares new files, and collides with changed ones": (
        folder(a=OLD, b=OLD, d=folder()),
        GONE,
        folder(a=OLD, b=THEIRS, d=folder(c=THEIRS)),
        {"/x/b": "theirs", "/x/d/c": "theirs"},
        {"/x/b": "not_deleted"},
    ),
    "so do rm -r and mkdir": (
        folder(a=OLD, b=OLD),
        folder(opaque=True, m=MINE),
        folder(a=OLD, b=THEIRS, c=THEIRS),
        {"/x/b": "theirs", "/x/c": "theirs", "/x/m": "mine"},
        {"/x/b": "not_deleted"},
    ),
    "both make a directory": (
        None,
        folder(opaque=True, m=MINE),
        folder(t=THEIRS),
        {"/x/m": "mine", "/x/t": "theirs"},
        {},
    ),
    "a file replaces a seen directory": (folder(a=OLD), MINE, folder(a=OLD), APPLIES, {}),
    "a file meets a directory": (
        folder(a=OLD),
        MINE,
        folder(a=OLD, t=THEIRS),
        {"/x/a": "old", "/x/t": "theirs"},
        COLLIDES,
    ),
    "a directory meets a file": (None, folder(m=MINE), THEIRS, STAYS, {"/x/m": "collided"}),
    "rm in what has become a file": (folder(a=OLD), folder(a=GONE), THEIRS, STAYS, {}),
    "rm of what has become a directory": (OLD, GONE, folder(t=THEIRS), {"/x/t": "theirs"}, {}),
    "the later file of a tagged cache stays": (
        None,
        folder(early=file("mine", 1), late=MINE),
        folder(early=THEIRS, late=THEIRS, **{"CACHEDIR.TAG": OLD}),
        {"/x/early": "theirs", "/x/late": "mine", "/x/CACHEDIR.TAG": "old"},
        {},
    ),
    "a journal does not come beside another writer's database": (
        folder(db=OLD),
        folder(**{"db-wal": MINE}),
        folder(db=THEIRS),
        {"/x/db": "theirs"},
        {"/x/db-wal": "collided"},
    ),
    "a database does not come beside another writer's journal": (
        folder(db=OLD),
        folder(db=MINE),
        folder(db=OLD, **{"db-journal": THEIRS}),
        {"/x/db": "old", "/x/db-journal": "theirs"},
        {"/x/db": "collided"},
    ),
}


def merged(seen, own, newest, name="x", **options):
    seen, own, newest = (folder(**{name: each} if each else {}) for each in (seen, own, newest))
    merge = Merge(own_changes(seen, own) or folder(), seen, **options)
    tree = merge_layer(Tree(newest), Tree(merge(Tree(newest))))
    return tree, {each.path.decode(): each.kind for each in merge.losses(is_decided=True)}


@pytest.mark.parametrize(("seen", "own", "newest", "files", "lost"), CASES.values(), ids=CASES)
def test_the_first_commit_wins(seen, own, newest, files, lost):
    tree, found = merged(seen, own, newest)
    assert {path: text.decode() for path, text in names(tree).items()} == files
    assert found == lost


@pytest.mark.parametrize("name", [".cache", "__pycache__"])
@pytest.mark.parametrize("own", [MINE, GONE, folder(m=MINE)])
def test_nothing_collides_in_a_cache(name, own):
    trees = (folder(d=folder(f=each)) for each in (OLD, own, THEIRS))
    assert merged(*trees, name)[1] == {}
    assert merged(OLD, own, THEIRS, is_cache=True)[1] == {}


@pytest.mark.parametrize(("own_ns", "target"), [(1, b"theirs"), (3, b"mine")])
def test_the_later_of_two_links_stays(own_ns, target):
    tree, lost = merged(None, symlink(b"mine", mtime_ns=own_ns), symlink(b"theirs", mtime_ns=2))
    assert (tree.lookup(b"/x").target, lost) == (target, {})


@pytest.mark.parametrize("name", ["lock", "table.lock", "server.pid", "a1b2.incomplete"])
@pytest.mark.parametrize(
    ("own", "newest"), [(EMPTY, THEIRS), (GONE, THEIRS), (MINE, file("", 2)), (MINE, None)]
)
def test_a_lock_file_that_is_truncated_or_deleted_does_not_collide(name, own, newest):
    assert merged(OLD, own, newest, name)[1] == {}


def test_two_changes_to_the_lock_file_of_a_package_manager_collide():
    assert merged(OLD, MINE, THEIRS, "uv.lock")[1] == {"/uv.lock": "collided"}


@pytest.mark.parametrize("earlier", [THEIRS, GONE])
def test_a_writers_own_commit_whose_answer_was_lost_is_no_collision(earlier):
    newest = None if earlier.is_whiteout else earlier
    tree, lost = merged(OLD, MINE, newest, offered={write_key(b"/x", earlier)})
    assert (names(tree), lost) == ({"/x": b"mine"}, {})


def test_writing_into_a_directory_keeps_the_mode_that_another_has_given_it():
    seen, newest = folder(x=folder()), Tree(folder(x=folder().replace(mode=0o40700)))
    layer = Merge(folder(x=folder(m=MINE)), seen)(newest)
    assert merge_layer(newest, Tree(layer)).lookup(b"/x").mode == 0o40700
