"""The files of a wheel as a tree: read from its archive, and added to an image. Blocking.

Nothing is extracted, so no name in an archive becomes a path of the host.
"""

from __future__ import annotations

import os
import stat
import zipfile
import zlib
from collections.abc import Iterator
from pathlib import Path

from blake3 import blake3

from hostd.errors import InvalidError
from hostd.fs import CAS, Node, Tree, blob_file, directory, merge_layer, place, small_file
from hostd.fs.erofs_format import INLINE_MAX
from hostd.fs.image import source_mtime_ns
from hostd.ids import digest

FILES_MAX = 500_000
BYTES_MAX = 32 << 30
"""Of a wheel, packed or not."""
_DEPTH_MAX = 100
_PIECE_BYTES = 1 << 20


def read_wheel(path: Path, cas: CAS) -> Tree:
    """The files of an archive, with pip's permissions; on disk after the next ``CAS.sync``.

    A file's time comes from its content: bytecode is valid wherever its source is added.

    Raises:
        InvalidError: the archive is damaged, too large, or has an unusual name or compression.
        StorageFullError: no space is left.
    """
    tree = Tree()
    try:
        with zipfile.ZipFile(path) as archive:
            entries = [each for each in archive.infolist() if not each.filename.endswith("/")]
            if len(entries) > FILES_MAX or sum(each.file_size for each in entries) > BYTES_MAX:
                raise InvalidError(f"it has over {FILES_MAX} files or {BYTES_MAX >> 30} GiB")
            for entry in entries:
                name = entry.filename.encode()
                parts = name.split(b"/")
                is_plain = all(0 < len(part) < 200 and part not in (b".", b"..") for part in parts)
                if not is_plain or len(parts) > _DEPTH_MAX or tree.lookup(name) is not None:
                    raise InvalidError(
                        f"its name {entry.filename!r:.80} is unusual, or there twice"
                    )
                place(tree.root, name, _file(archive, entry, cas))
    except (zipfile.BadZipFile, zlib.error, EOFError, ValueError, RuntimeError) as error:
        raise InvalidError(f"its archive cannot be read: {error}") from error
    return Tree(_with_directories(tree.root, implicit=False))


def _file(archive: zipfile.ZipFile, entry: zipfile.ZipInfo, cas: CAS) -> Node:
    if entry.compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED):
        raise InvalidError("its compression is unusual")
    given = entry.external_attr >> 16
    mode = 0o755 if stat.S_ISREG(given) and given & 0o111 else 0o644
    with archive.open(entry) as source:
        data = source.read(_PIECE_BYTES)
        if len(data) <= INLINE_MAX:
            name = digest(blake3(data).hexdigest())
            return small_file(data, mode, mtime_ns=source_mtime_ns(name))
        if len(data) < _PIECE_BYTES:
            name, size = cas.put_bytes(data, sync=False), len(data)
        else:
            with cas.writer(sync=False) as writer:
                while data:
                    writer.write(data)
                    data = source.read(_PIECE_BYTES)
                name, size = writer.commit(), writer.size
    return blob_file(name, size, mode, mtime_ns=source_mtime_ns(name))


def _with_directories(node: Node, *, implicit: bool) -> Node:
    children = {
        name: _with_directories(child, implicit=implicit) if child.is_dir else child
        for name, child in node.children.items()
    }
    mtime_ns = max((child.mtime_ns for child in children.values()), default=0)
    return directory(implicit=implicit, children=children, mtime_ns=mtime_ns)


def part_of(wheel: Tree, *, is_added: bool) -> Tree:
    """What the daemon adds of a wheel, or else what the installer writes: metadata and data."""
    children = {
        name: node
        for name, node in wheel.root.children.items()
        if name.endswith((b".dist-info", b".data")) != is_added
    }
    return Tree(directory(children=children))


def files_of(tree: Tree) -> Iterator[tuple[str, Node]]:
    """All but directories, with their paths below the root."""
    return ((os.fsdecode(path[1:]), node) for path, node in tree.walk() if not node.is_dir)


def write_stub(wheel: Tree, cas: CAS, path: Path) -> None:
    """Write an archive of what the installer writes of a wheel.

    Raises:
        BlobMissingError, BlobCorruptError: of one of these files.
    """
    with zipfile.ZipFile(path, "w") as stub:
        for name, node in files_of(part_of(wheel, is_added=False)):
            entry = zipfile.ZipInfo(name)
            entry.external_attr = node.mode << 16
            stub.writestr(entry, cas.read(node.digest) if node.digest else node.inline or b"")


def add_wheel(image: Tree, folder: bytes, files: Tree) -> Tree:
    """An image with a wheel's files in one of its directories.

    Raises:
        InvalidError: writing the files there would give another result.
    """
    folder = image.resolve(folder)
    there = image.lookup(folder)
    if there is None:
        raise InvalidError(f"{os.fsdecode(folder)} is not in the image")
    _check(there, files.root, folder)
    layer = directory(implicit=True)
    place(layer, folder, _with_directories(files.root, implicit=True))
    return merge_layer(image, Tree(layer))


def _check(there: Node, new: Node, path: bytes) -> None:
    if there.is_dir != new.is_dir:
        raise InvalidError(f"{os.fsdecode(path)} is a directory in only one of image and wheel")
    if there.is_dir and (there.mode & stat.S_ISGID or b"system.posix_acl_default" in there.xattrs):
        raise InvalidError(f"{os.fsdecode(path)} gives new files its group or permissions")
    for name in new.children.keys() & there.children.keys():
        _check(there.children[name], new.children[name], path + b"/" + name)


def link_into(tree: Node, before: Node | None, prefix: bytes) -> bytes | None:
    """The target of a link that is not in ``before`` and begins with a prefix."""
    for name, node in tree.children.items():
        old = before.children.get(name) if before is not None else None
        if node is old or (old is not None and node.target and old.target == node.target):
            continue
        if node.target.startswith(prefix):
            return node.target
        if node.is_dir and (found := link_into(node, old, prefix)) is not None:
            return found
    return None
