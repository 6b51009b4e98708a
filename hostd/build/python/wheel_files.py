"""The files of a wheel as a tree: read from its archive, and added to an image. Blocking.

Nothing is extracted, so no name in an archive becomes a path of the host.
"""

from __future__ import annotations

import os
import stat
import zipfile
import zlib
from collections.abc import Iterable, Iterator
from pathlib import Path

from blake3 import blake3

from hostd.errors import InvalidError
from hostd.fs import CAS, Node, Tree, blob_file, directory, place, small_file
from hostd.fs.erofs_format import INLINE_MAX
from hostd.fs.image import source_mtime_ns
from hostd.fs.tree import facts_of, split
from hostd.ids import Digest, digest

FILES_MAX = 500_000
BYTES_MAX = 32 << 30
"""Of a wheel, packed or not."""
DEPTH_MAX = 100
INSTALLERS_OWN = (b".dist-info", b".data")
"""The installer writes those of a wheel's top directories whose names end so."""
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
                if not is_plain or len(parts) > DEPTH_MAX or tree.lookup(name) is not None:
                    raise InvalidError(
                        f"its name {entry.filename!r:.80} is unusual, or there twice"
                    )
                place(tree.root, name, _file(archive, entry, cas))
    except (zipfile.BadZipFile, zlib.error, EOFError, ValueError, RuntimeError) as error:
        raise InvalidError(f"its archive cannot be read: {error}") from error
    return with_plain_directories(tree)


def _file(archive: zipfile.ZipFile, entry: zipfile.ZipInfo, cas: CAS) -> Node:
    if entry.compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED):
        raise InvalidError("its compression is unusual")
    given = entry.external_attr >> 16
    is_executable = stat.S_ISREG(given) and bool(given & 0o111)
    with archive.open(entry) as source:
        data = source.read(_PIECE_BYTES)
        if len(data) <= INLINE_MAX:
            name = digest(blake3(data).hexdigest())
            return file_node(name, len(data), data, is_executable=is_executable)
        if len(data) < _PIECE_BYTES:
            name, size = cas.put_bytes(data, sync=False), len(data)
        else:
            with cas.writer(sync=False) as writer:
                while data:
                    writer.write(data)
                    data = source.read(_PIECE_BYTES)
                name, size = writer.commit(), writer.size
    return file_node(name, size, None, is_executable=is_executable)


def file_node(name: Digest, size: int, inline: bytes | None, *, is_executable: bool) -> Node:
    """Return the node of a wheel's file, which has pip's permissions and its content's time."""
    mode = 0o755 if is_executable else 0o644
    if inline is not None:
        return small_file(inline, mode, mtime_ns=source_mtime_ns(name))
    return blob_file(name, size, mode, mtime_ns=source_mtime_ns(name))


def with_plain_directories(files: Tree) -> Tree:
    """Return the same files in directories whose times follow from their content.

    A directory that is so already is kept, and with it its part of the index.
    """
    root = files.root
    children = {
        name: with_plain_directories(Tree(child)).root if child.is_dir else child
        for name, child in root.children.items()
    }
    mtime_ns = max((child.mtime_ns for child in children.values()), default=0)
    plain = directory(children=children, mtime_ns=mtime_ns)
    if not root.implicit and children == root.children and facts_of(plain) == facts_of(root):
        return files
    return Tree(plain)


def part_of(wheel: Tree, *, is_added: bool) -> Tree:
    """What the daemon adds of a wheel, or else what the installer writes: metadata and data."""
    children = {
        name: node
        for name, node in wheel.root.children.items()
        if name.endswith(INSTALLERS_OWN) != is_added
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


def add_wheels(image: Tree, wheels: Iterable[tuple[bytes, Tree]]) -> Tree:
    """Return an image with the files of wheels, each in one of its directories.

    The result shares the wheels' directories, so that their part of the index is not made again.

    Raises:
        InvalidError: writing the files there would give another result.
    """
    taken = set(_nodes(image.root))
    for folder, files in wheels:
        path = image.resolve(folder)
        there = image.lookup(path)
        if there is None:
            raise InvalidError(f"{os.fsdecode(path)} is not in the image")
        _check(there, files.root, path)
        nodes = _nodes(files.root)
        # One node in two places would be a hard link, as when two environments have a wheel.
        layer = files.root if taken.isdisjoint(nodes) else _copied(files.root)
        taken.update(nodes)
        for name in reversed(split(path)):
            layer = directory(children={name: layer})
        image = Tree(_merged(image.root, layer, len(split(path))))
    return image


def _nodes(root: Node) -> list[Node]:
    nodes = [root]
    for node in nodes:
        if node.children:
            nodes += node.children.values()
    return nodes


def _copied(node: Node) -> Node:
    return node.replace(children={name: _copied(each) for name, each in node.children.items()})


def _merged(there: Node, new: Node, depth: int) -> Node:
    """Lay one directory over another. The wheel's root lies ``depth`` levels further down."""
    children = {**there.children, **new.children}
    for name, old in there.children.items():
        if old.is_dir and name in new.children:
            children[name] = _merged(old, new.children[name], depth - 1)
    # uv and Poetry make a wheel's directories themselves, which then differ only in their times.
    if depth < 0 and children == new.children and facts_of(there)[1:] == facts_of(new)[1:]:
        return new
    return there.replace(children=children)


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
