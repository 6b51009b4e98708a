"""Keeps the saved copies of the files of a workspace that have shrunk when its host went down.

A workspace has no versions, so its next save would replace the only good copy of a torn file.
"""

from __future__ import annotations

import os
import shutil
import stat
from pathlib import Path
from typing import Final

from hostd.errors import Error
from hostd.fs import ImageStore, Node, Tree
from hostd.fs.saving.file_reader import O_DIRECTORY, status_of
from hostd.fs.saving.merging import files_in
from hostd.fs.saving.restoring import restore_tree
from hostd.fs.streaming.blocking import BlockingReader
from hostd.fs.tree import directory
from hostd.fs.versions.patching import tree_with_pieces
from hostd.ids import ImageId
from hostd.model.conflicts import files_text, shrunk_text
from hostd.workspace.homes import Home

NOTICE: Final = "shrunk"
"""The file beside a home with the notice for the workspace's next run."""
OUTSIDE: Final = b"outside-home"
"""The copies of the files outside the home go into a directory of this name."""


def keep_shrunk(
    home: Home, upper: Path, images: ImageStore, reader: BlockingReader, *, run: str
) -> None:
    """Put those copies into a new directory of the home, once for each run. This blocks.

    Args:
        upper: the writable layer of the run's root.
    """

    def shrunk_in(top: Path, image: ImageId | None) -> Node | None:
        if image is None:
            return None
        return _shrunk_in(os.fsencode(top), None, tree_with_pieces(images, image).root)

    target = home.path / f"hostd-before-reboot-{run[-6:]}"
    if os.path.lexists(target):
        return
    saved = home.saved()
    shrunk, outside = shrunk_in(home.path, saved.home), shrunk_in(upper, saved.root)
    paths = [] if shrunk is None else [path for path, _ in files_in(shrunk, b"~")]
    if outside is not None:
        paths += (path for path, _ in files_in(outside))
        owner = home.path.stat()
        top = shrunk or directory(uid=owner.st_uid, gid=owner.st_gid)
        shrunk = top.replace(children=top.children | {OUTSIDE: outside})
    if shrunk is None:
        return
    partial, tree = home.directory / "partial", Tree(shrunk)
    shutil.rmtree(partial, ignore_errors=True)
    try:
        restore_tree(images.cas, tree, partial, reader.files_in(tree))
        home.sync()
        partial.rename(target)
        way_back = f"~/{target.name} has the saved copies"
    except (Error, OSError) as error:
        shutil.rmtree(partial, ignore_errors=True)
        way_back = f"the saved copies could not be kept: {error}"
    (home.directory / NOTICE).write_text(f"{shrunk_text(files_text(paths))}; {way_back}")


def take_notice(home: Home) -> str:
    """Return what ``keep_shrunk`` has noted since the last call. This blocks."""
    path = home.directory / NOTICE
    try:
        text = path.read_text()
    except FileNotFoundError:
        return ""
    path.unlink()
    return text


def _shrunk_in(name: bytes, parent: int | None, saved: Node) -> Node | None:
    """Return the part of a saved directory whose files are smaller on the disk. Follow no link."""
    children = {}
    fd = os.open(name, O_DIRECTORY, dir_fd=parent)
    try:
        for inner, node in saved.children.items():
            status = status_of(fd, inner)
            if status is None or stat.S_IFMT(status.st_mode) != stat.S_IFMT(node.mode):
                continue
            if node.is_dir and (part := _shrunk_in(inner, fd, node)) is not None:
                children[inner] = part
            elif stat.S_ISREG(node.mode) and status.st_size < node.size:
                children[inner] = node
    finally:
        os.close(fd)
    return saved.replace(children=children, opaque=False) if children else None
