"""What a commit does to files that its writer has not seen."""

import pytest

from hostd.fs import Tree, merge_layer, whiteout
from hostd.fs.saving.merging import Merge, own_changes
from tests.support.layers import file, folder, names

OLD, THEIRS, MINE, GONE = file("old", 1), file("theirs", 2), file("mine", 3), whiteout()
# What the writer has seen under one name, what it has made of that, and what the volume has there;
# then the files of the merged version, and the lost ones.
CASES = {
    "a seen file is replaced": (OLD, MINE, OLD, {"/x": "mine"}, {}),
    "a newer file is replaced": (OLD, MINE, THEIRS, {"/x": "mine"}, {"/x": "replaced"}),
    "both create a file": (None, MINE, THEIRS, {"/x": "mine"}, {"/x": "replaced"}),
    "both create equal files": (None, file("theirs", 3), THEIRS, {"/x": "theirs"}, {}),
    "both count up": (file("0"), file("1", 3), file("1", 2), {"/x": "1"}, {"/x": "replaced"}),
    "a commit is repeated": (OLD, MINE, MINE, {"/x": "mine"}, {}),
    "the other has only touched it": (OLD, MINE, file("old", 2), {"/x": "mine"}, {}),
    "the other has deleted it": (OLD, MINE, None, {"/x": "mine"}, {}),
    "a newer file is deleted": (OLD, GONE, THEIRS, {}, {"/x": "deleted"}),
    "an unseen name is deleted": (None, GONE, THEIRS, {"/x": "theirs"}, {}),
    "it was only opened": (OLD, OLD.replace(), THEIRS, {"/x": "theirs"}, {}),
    "it was saved unchanged": (OLD, file("old", 3), THEIRS, {"/x": "theirs"}, {"/x": "late"}),
    "it was saved unchanged before": (OLD, file("old", 2), file("new", 3), {"/x": "new"}, {}),
    "chmod of an outdated file": (OLD, OLD.replace(mode=0o100600), THEIRS, {"/x": "theirs"}, {}),
    "rm -r": (folder(a=OLD, d=folder(b=OLD)), GONE, folder(a=OLD, d=folder(b=OLD)), {}, {}),
    "rm -r spares new and changed files": (
        folder(a=OLD, b=OLD, d=folder()),
        GONE,
        folder(a=OLD, b=THEIRS, d=folder(c=THEIRS)),
        {"/x/b": "theirs", "/x/d/c": "theirs"},
        {},
    ),
    "rm -r and mkdir spare them too": (
        folder(a=OLD, b=OLD),
        folder(opaque=True, m=MINE),
        folder(a=OLD, b=THEIRS, c=THEIRS),
        {"/x/b": "theirs", "/x/c": "theirs", "/x/m": "mine"},
        {},
    ),
    "both make a directory": (
        None,
        folder(opaque=True, m=MINE),
        folder(t=THEIRS),
        {"/x/m": "mine", "/x/t": "theirs"},
        {},
    ),
    "a file replaces a directory": (
        folder(a=OLD),
        MINE,
        folder(a=OLD, t=THEIRS),
        {"/x": "mine"},
        {"/x/t": "replaced"},
    ),
    "a directory replaces a file": (
        None,
        folder(m=MINE),
        THEIRS,
        {"/x/m": "mine"},
        {"/x": "replaced"},
    ),
    "rm in what has become a file": (folder(a=OLD), folder(a=GONE), THEIRS, {"/x": "theirs"}, {}),
    "rm of what has become a directory": (OLD, GONE, folder(t=THEIRS), {"/x/t": "theirs"}, {}),
}


@pytest.mark.parametrize(("seen", "own", "newest", "files", "lost"), CASES.values(), ids=CASES)
def test_the_last_writer_wins_and_what_it_has_not_seen_is_spared_or_reported(
    seen, own, newest, files, lost
):
    seen, own, newest = (folder(x=each) if each else folder() for each in (seen, own, newest))
    merge = Merge(own_changes(seen, own) or folder(), seen)
    merged = merge_layer(Tree(newest), Tree(merge(Tree(newest))))
    assert {path: text.decode() for path, text in names(merged).items()} == files
    assert {each.path.decode(): each.kind for each in merge.losses} == lost


def test_writing_into_a_directory_keeps_the_mode_that_another_has_given_it():
    seen, newest = folder(x=folder()), Tree(folder(x=folder().replace(mode=0o40700)))
    layer = Merge(folder(x=folder(m=MINE)), seen)(newest)
    assert merge_layer(newest, Tree(layer)).lookup(b"/x").mode == 0o40700
