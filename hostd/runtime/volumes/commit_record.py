"""Describes a commit for the state: the paths that it writes, and the files that are lost by it."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Final

from hostd.fs import ImageStore, Node, Tree
from hostd.fs.saving.merging import Loss, content_key, files_in
from hostd.fs.tree import directory, merge_layer, place
from hostd.fs.versions.patching import save_with_pieces
from hostd.ids import ImageId
from hostd.model import ImageConfig
from hostd.shared.file_names import spell
from hostd.store.files.conflicts import LostFile, WrittenPath

WRITTEN_MAX: Final = 32
"""A commit that writes more files names their directories."""
LOST_MAX: Final = 1_000
LOST_PATH_BYTES_MAX: Final = 100_000
"""So many lost files of one commit, with paths of so many bytes together, get a row each."""


def written_paths(layer: Node, before: Tree) -> tuple[WrittenPath, ...]:
    """Return a few paths that cover all files of a layer over a version as closely as they can."""
    pending, found = deque([(b"", layer)]), list[WrittenPath]()
    while pending:
        path, node = pending.popleft()
        if node.is_dir and len(found) + len(pending) + len(node.children) <= WRITTEN_MAX:
            pending.extend((path + b"/" + name, child) for name, child in node.children.items())
        elif times := [each.mtime_ns for _, each in files_in(node)]:
            old = None if node.is_dir else before.lookup(path)
            is_unchanged = old is not None and old.size and content_key(old) == content_key(node)
            unchanged_since_ns = old.mtime_ns if old is not None and is_unchanged else None
            found.append(WrittenPath(stored_path(path), min(times), max(times), unchanged_since_ns))
    return tuple(found)


def lost_files(losses: Sequence[Loss]) -> tuple[LostFile, ...]:
    """Return a row for each of the first losses, and one for all others."""
    rows, room_bytes = [], LOST_PATH_BYTES_MAX
    for kind, path, node, other_ns in losses[:LOST_MAX]:
        if (room_bytes := room_bytes - len(path)) < 0:
            break
        rows.append(LostFile(kind, stored_path(path), 1, node.size, node.mtime_ns, other_ns))
    if rest := losses[len(rows) :]:
        size_bytes = sum(each.node.size for each in rest)
        first = next((each for each in rest if not each.node.is_whiteout), rest[0])
        rows.append(LostFile(first.kind, "", len(rest), size_bytes, 0, first.other_mtime_ns))
    return tuple(rows)


def save_lost(images: ImageStore, losses: Sequence[Loss]) -> ImageId:
    """Store an image that has each lost file at the path of its row. Blocks."""
    layer = directory()
    for each in losses:
        place(layer, each.path[1:], each.node)
    return save_with_pieces(images, merge_layer(Tree(), Tree(layer)), ImageConfig())


def stored_path(path: bytes) -> str:
    """Return a relative path in UTF-8, by which a client can ask for the file."""
    return spell(path[1:])
