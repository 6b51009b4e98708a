"""Finds out for which processor an image is made, from its programs.

The content decides, because some stored images, imported files and snapshots carry no
statement about it, and a registry's statement can be wrong.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import posixpath
import stat
from collections.abc import Callable
from contextlib import aclosing, suppress

from hostd.build.steps import DEFAULT_PATH
from hostd.errors import Error, InvalidError
from hostd.fs import FileSystem, ImageStore, Node, Tree
from hostd.fs.fetching.away import HolderAwayError
from hostd.fs.versions.patching import view_of
from hostd.ids import ImageId
from hostd.log import get_logger
from hostd.model import ImageConfig, architectures

log = get_logger(__name__)

READ_TIMEOUT_S = 20.0
"""An index may have to come from another host."""
AWAY_PAUSE_S = 3.0
IMAGES_MAX = 100_000
EXECUTABLES_MAX = 16
"""So many of its executable files decide about an image that has no shell and names no command."""
_PROGRAMS = ("/bin/sh", "python3", "env")
_LOADERS = {
    "/lib64/ld-linux-x86-64.so.2": architectures.X86_64,
    "/lib/ld-musl-x86_64.so.1": architectures.X86_64,
    "/lib/ld-linux-aarch64.so.1": architectures.AARCH64,
    "/lib/ld-musl-aarch64.so.1": architectures.AARCH64,
}


class ImageArchitectures:
    """Reads each image once, and tells the scheduler. Used on the event loop."""

    def __init__(self, images: ImageStore, fs: FileSystem) -> None:
        self.on_read: Callable[[ImageId, str | None], None] = lambda _image, _found: None
        """None says that the image's holders are away, and that it can be asked for again."""
        self._images = images
        self._fs = fs
        self._known: dict[ImageId, str] = {}
        self._asked: set[ImageId] = set()
        self._queue: asyncio.Queue[ImageId] = asyncio.Queue()

    def ask(self, image: str) -> None:
        """Have an image read in the background. ``on_read`` follows, also if that fails."""
        if image not in self._asked:
            self._asked.add(ImageId(image))
            self._queue.put_nowait(ImageId(image))

    async def run(self) -> None:
        """Read the images that were asked for, until cancelled."""

        async def read(image: ImageId) -> None:
            if (found := await self._find(image)) is None:
                await asyncio.sleep(AWAY_PAUSE_S)
            self._asked.discard(image)
            self.on_read(image, found)

        async with asyncio.TaskGroup() as tasks:
            while True:
                tasks.create_task(read(await self._queue.get()))

    async def of(self, image: ImageId) -> str:
        """Return the architecture, or "" if the image has no programs or cannot be read."""
        if (found := await self._find(image)) is not None:
            self.on_read(image, found)
        return found or ""

    async def _find(self, image: ImageId) -> str | None:
        if image in self._known:
            return self._known[image]
        try:
            async with asyncio.timeout(READ_TIMEOUT_S):
                found = self._known[image] = await self._read(image)
        except HolderAwayError, TimeoutError:
            return None
        except (Error, OSError) as error:  # Whoever uses the image will meet the cause.
            log.warning("an image's architecture is not known", image=image, why=repr(error))
            return ""
        if len(self._known) > IMAGES_MAX:
            del self._known[next(iter(self._known))]
        return found

    async def _read(self, image: ImageId) -> str:
        await self._fs.have_index(image)
        programs, of_loaders = await asyncio.to_thread(self._look, image)
        for node in programs:
            is_absent = node.digest is not None and not self._images.cas.has(node.digest)
            if is_absent and len(of_loaders) == 1:
                break  # The index tells enough, so no other host need be asked.
            if found := await self._of_file(node):
                return found
        candidates = of_loaders
        if not candidates:
            executables = await asyncio.to_thread(self._executables, image)
            candidates = {await self._of_file(each) for each in executables} - {""}
        return candidates.pop() if len(candidates) == 1 else ""

    async def _of_file(self, node: Node) -> str:
        parts = self._fs.reader.file(node, 0, architectures.ELF_HEADER_BYTES)
        async with aclosing(parts):
            return architectures.of_program(b"".join([each async for each in parts]))

    def _executables(self, image: ImageId) -> list[Node]:
        nodes = (node for _, node in view_of(self._images, image).tree.walk())
        found = (each for each in nodes if stat.S_ISREG(each.mode) and each.mode & 0o111)
        return list(itertools.islice(found, EXECUTABLES_MAX))

    def _look(self, image: ImageId) -> tuple[list[Node], set[str]]:
        """Return the programs that work may start, and the architectures of its dynamic loaders."""
        tree = view_of(self._images, image).tree
        programs = _programs(tree, self._images.manifest(image).config)
        return programs, {each for path, each in _LOADERS.items() if _file(tree, path)}


def _programs(tree: Tree, config: ImageConfig) -> list[Node]:
    search_path = (config.env.get("PATH") or DEFAULT_PATH).split(":")
    found = []
    for name in (*_PROGRAMS, *config.entrypoint[:1], *config.cmd[:1]):
        places = [config.workdir] if "/" in name else search_path
        nodes = (_file(tree, posixpath.join("/", each, name)) for each in places)
        if (node := next(filter(None, nodes), None)) is not None:
            found.append(node)
    return found


def _file(tree: Tree, path: str) -> Node | None:
    with suppress(InvalidError):  # Its links form a circle.
        node = tree.lookup(tree.resolve(os.fsencode(path)))
        if node is not None and stat.S_ISREG(node.mode):
            return node
    return None
