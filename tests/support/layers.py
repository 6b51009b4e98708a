"""A directory that stands for a container's writable layer, and commits of it."""

import contextlib
import os
import shutil
from pathlib import Path

from hostd.fs import CAS, Tree, directory, merge_layer, small_file
from hostd.fs.saving.merging import own_changes
from hostd.fs.saving.reader import ChangeReader
from hostd.fs.saving.updates import changes_of
from hostd.fs.tree import facts_of
from hostd.fs.versions.pieces import joined
from hostd.runtime.volumes.committed import Committed


class Writer:
    """A container's upper directory, and commits of it."""

    def __init__(self, upper: Path, cas: CAS) -> None:
        self.upper, self.cas = upper, cas
        self.committed, self.reader = Committed(upper, 0), ChangeReader(upper, cas, may_watch=True)
        upper.mkdir(parents=True)

    def commit(self, tree: Tree) -> Tree:
        told = self.committed.told
        update = self.reader.read(told)
        self.reader.confirm()
        if update is None:
            return tree
        changes = own_changes(told, changes_of(told, update))
        self.committed.advance(update, 1)
        self.committed.renew_note()
        return merge_layer(tree, Tree(joined(self.cas, changes, sync=False))) if changes else tree


def names(tree):
    return {os.fsdecode(path): node.inline for path, node in tree.walk() if not node.is_dir}


def folder(*, opaque=False, **children):
    return directory(
        children={name.encode(): node for name, node in children.items()}, opaque=opaque
    )


def file(text, at_ns=1):
    return small_file(text.encode(), mtime_ns=at_ns)


def change_at_random(top: Path, dice, *, hard_links=True):
    """Try a few changes below a directory, among so few names that they run into each other."""

    def some() -> Path:
        return top.joinpath(*dice.choices("abc", k=dice.randint(1, 3)))

    def write(mode: str) -> None:
        with some().open(mode) as target:
            target.write(dice.randbytes(dice.choice((9, 700, 3000, 9000))))

    steps = (
        *[lambda: write("ab"), lambda: some().mkdir(parents=True), lambda: some().rename(some())]
        * 3,
        lambda: write("wb"),
        lambda: some().unlink(),
        lambda: shutil.rmtree(some()),
        lambda: some().chmod(dice.choice((0o700, 0o755))),
        lambda: some().symlink_to("nowhere/at/all"),
        *[lambda: os.link(os.path.realpath(some()), some())] * 3 * hard_links,
    )
    for step in dice.choices(steps, k=12):
        with contextlib.suppress(OSError):
            step()


def contents(tree):
    """Return all that a tree has by path, but for the times of directories."""
    return {path: facts_of(node)[node.is_dir :] for path, node in tree.walk()}


def read_in_pool(monkeypatch):
    """Let the pool read the changed files of any save, two to a task."""
    for name in ("POOLED_FILES_MIN", "DIRECTORY_FILES_MIN", "ROOM_BYTES_MIN"):
        monkeypatch.setattr(f"hostd.fs.saving.pooled_reading.{name}", 1)
    monkeypatch.setattr("hostd.fs.saving.pooled_reading.FILES_PER_TASK", 2)
