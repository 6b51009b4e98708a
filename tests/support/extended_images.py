"""Trees with many small files, and steps that change them as a container's overlay would."""

from __future__ import annotations

import random
from collections.abc import Iterator, Mapping

from hostd.fs import CAS, ImageStore, Node, Tree, directory, merge_layer
from hostd.fs.tree import blob_file, place, small_file, symlink, whiteout
from hostd.ids import Digest, ImageId

NOW_NS = 1_800_000_000 * 10**9
WHEEL_NS = 1_600_000_000 * 10**9


def changed(tree: Tree, nodes: Mapping[bytes, Node]) -> Tree:
    """Return a tree with these nodes or whiteouts at their paths."""
    layer = directory(implicit=True)
    for path, node in nodes.items():
        place(layer, path, node)
    return merge_layer(tree, Tree(layer))


def package(name: str, count: int, cas: CAS | None = None) -> dict[bytes, Node]:
    """Return the files of a wheel. With a store, every tenth of them has a blob."""
    files = {}
    for number in range(count):
        data = f"{name} {number}".encode()
        node = small_file(data, mtime_ns=WHEEL_NS + number)
        if cas is not None and number % 10 == 0:
            blob = cas.put_bytes(data.ljust(2_000), sync=False)
            node = blob_file(blob, 2_000, mtime_ns=WHEEL_NS + number)
        files[f"/site/{name}/d{number // 50}/f{number}.py".encode()] = node
    return files


def stored_bytes(images: ImageStore, image: ImageId) -> bytes:
    """Return all that a host gets about an image's files and settings."""
    own = images.manifest(image).own_blobs()
    parts = images.manifest(image).patches
    inline = [each.data for each in parts.parts] if parts else []
    return b"".join([images.text(image), *map(images.cas.read, own), *inline])


def blobs_in(tree: Tree) -> set[Digest]:
    """Return the blobs of a tree's files."""
    return {node.digest for _, node in tree.walk() if node.digest}


class Story:
    """Makes random steps. Each name and each content is a word that occurs only once."""

    def __init__(self, seed: int, cas: CAS) -> None:
        self.random = random.Random(seed)
        self.words: list[bytes] = []
        self._cas = cas

    def word(self) -> bytes:
        """Return a new word."""
        self.words.append(b"<w%d>" % len(self.words))
        return self.words[-1]

    def step(self, tree: Tree) -> Tree:
        """Return a tree after one to three changes."""
        for _ in range(self.random.randint(1, 3)):
            tree = changed(tree, dict(self._change(tree)))
        return tree

    def _file(self) -> Node:
        time_ns, kind = NOW_NS + len(self.words), self.random.random()
        if kind < 0.3:
            blob = self._cas.put_bytes(self.word().ljust(2_000), sync=False)
            return blob_file(blob, 2_000, mtime_ns=time_ns)
        if kind < 0.4:
            return symlink(self.word(), mtime_ns=time_ns)
        xattrs = {b"user.note": self.word()} if kind < 0.5 else {}
        return small_file(self.word(), mtime_ns=time_ns, xattrs=xattrs)

    def _change(self, tree: Tree) -> Iterator[tuple[bytes, Node]]:
        choose, nodes = self.random.choice, dict(tree.walk())
        folder = choose([path for path, node in nodes.items() if node.is_dir]).rstrip(b"/")
        own = [path for path in nodes if b"<w" in path]
        path = choose(own if own and self.random.random() < 0.85 else list(nodes)[1:])
        node, new = nodes[path], folder + b"/" + self.word()
        names = [each for each, other in nodes.items() if other is node]
        match choose(["add"] * 4 + ["many", "remove", "replace", "touch"] * 2 + ["odd"] * 2):
            case "add":
                yield new, self._file()
            case "many":
                for _ in range(self.random.randint(0, 25)):
                    yield new + b"/" + self.word(), self._file()
            case "remove":
                yield path, whiteout()
            case "replace":
                yield path, choose([self._file(), self._file(), directory(opaque=True)])
            case "touch":
                touched = node.replace(uid=len(self.words), mtime_ns=7, children={})
                yield from ((each, touched) for each in choose([names, [path]]))
            case _ if node.is_dir:
                yield path, node.replace(xattrs={b"user.note": self.word()}, children={})
            case _:  # A link makes the overlay copy the file up.
                copy = node.replace()
                yield from ((each, copy) for each in choose([[*names, new], [path, new], [path]]))
