"""Compiles a wheel in a container that holds nothing but the wheel and an image's interpreter.

The container has no network, mounts, secrets or variables of the step. So its result follows from
its files, and these make the key under which the result is shared: an image whose Python writes
other bytecode has another key.
"""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import os
import stat
from dataclasses import dataclass

import msgspec
from blake3 import blake3

from hostd.build.python.unpacked_files import UnpackedFiles
from hostd.build.python.wheel_files import with_plain_directories
from hostd.errors import InvalidError
from hostd.fs import ImageStore, RootFS, Tree, directory, merge_layer, place
from hostd.fs.erofs import write_index
from hostd.fs.tree import SYMLINKS_MAX, split
from hostd.ids import new_id
from hostd.model import ImageConfig
from hostd.model.allocations import HeldAllocation
from hostd.runtime import ContainerSpec
from hostd.runtime.allocation import Allocation, Allocations, Setup, Workload
from hostd.runtime.attachments import Attached

TIMEOUT_S = 1_800.0
_WHEEL = b"hostd-wheel"
"""The directory of the wheel's files, which is on no search path."""
_SCRIPT = f"""
import marshal, os, sys
from _frozen_importlib_external import MAGIC_NUMBER, cache_from_source
os.chdir("/{_WHEEL.decode()}")
paths = [os.path.join(at, name)[2:] for at, _, names in os.walk(".") for name in names]
paths = sorted(path for path in paths if path.endswith(".py"))
processes = int(sys.argv[2])
own = next((number for number in range(1, processes) if os.fork() == 0), 0)
for path in paths[own::processes]:
    with open(path, "rb") as file:
        source = file.read()
    try:
        code = compile(source, os.path.join(sys.argv[1], path), "exec", dont_inherit=True)
    except (SyntaxError, ValueError, RecursionError, OverflowError):
        continue
    head = (0, int(os.stat(path).st_mtime), len(source))
    head = MAGIC_NUMBER + b"".join(each.to_bytes(4, "little") for each in head)
    os.makedirs(os.path.dirname(cache_from_source(path)), exist_ok=True)
    with open(cache_from_source(path), "wb") as file:
        file.write(head + marshal.dumps(code))
sys.exit(own == 0 and any(os.wait()[1] for _ in range(1, processes)))
"""
"""Writes what ``compileall`` would (PEP 552), without the time that importing it takes."""


class Python(msgspec.Struct, frozen=True):
    """What a step says that its interpreter consists of; it need not be true."""

    executable: str
    stdlib: str
    files: list[str]
    folders: list[str]
    """Of its shared libraries."""


@dataclass(frozen=True, slots=True)
class Compiler:
    """An interpreter, taken out of an image."""

    python: Python
    tree: Tree
    key: str
    """Of all that its containers have, but for the wheel."""

    @staticmethod
    def of(image: Tree, python: Python) -> Compiler:
        """The named files of an image and the links that lead to them, without times. Blocking.

        Raises:
            InvalidError: they cannot be a tree.
        """
        tree = Tree()
        stdlib = os.fsencode(python.stdlib)
        paths = [os.fsencode(each) for each in (python.executable, *python.files)]
        for folder in (stdlib, stdlib + b"/encodings", stdlib + b"/lib-dynload"):
            names = (image.lookup(image.resolve(folder)) or directory()).children
            paths += [folder + b"/" + name for name in names if name.endswith((b".py", b".so"))]
        for path in paths:
            _take(image, path, tree)
        tree = _plain(tree)
        facts = msgspec.json.encode([_SCRIPT, python.executable, python.folders])
        return Compiler(python, tree, blake3(facts + write_index(tree)).hexdigest())

    async def compile(
        self,
        files: Tree,
        folder: str,
        *,
        processes: int,
        turn: contextlib.AbstractAsyncContextManager[None],
        images: ImageStore,
        allocations: Allocations,
        unpacked: UnpackedFiles,
    ) -> Tree:
        """The files with their bytecode, as for a directory; on disk after the next ``CAS.sync``.

        Args:
            turn: is held while the container runs, so that no core waits for what comes after.

        Raises:
            Error: the container cannot be started, fails, or takes too long.
        """
        before = Tree(directory(children={**self.tree.root.children, _WHEEL: files.root}))
        image = await asyncio.to_thread(images.save, before, ImageConfig(), sync=False)
        held = HeldAllocation(id=new_id("bs"), kind="build")
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(allocations.fs.forget_image, image)
            # Not in the host's table: it works for a step that waits, and has that step's place.
            allocation = await stack.enter_async_context(Allocation(allocations, held))
            setup = Setup(layers=[image])
            async with turn:
                container = await allocation.start(
                    setup, _Compiling(held.id, self.python, folder, processes)
                )
                try:
                    async with asyncio.timeout(TIMEOUT_S):
                        ended = await container.wait()
                except builtins.TimeoutError:
                    raise InvalidError(f"compiling took longer than {TIMEOUT_S:.0f} s") from None
            if ended.status != 0 or ended.oom:
                raise InvalidError(f"the image's Python, run by itself, {ended.describe()}")
            await allocation.detach_upper()
            assert allocation.root is not None, held.id
            if not os.path.lexists(allocation.root.upper / _WHEEL.decode()):
                return files  # None of its modules could be compiled.
            written = await unpacked.take(allocation.root.upper, [_WHEEL])
        return await asyncio.to_thread(lambda: with_plain_directories(merge_layer(files, written)))


class _Compiling(Workload):
    def __init__(self, name: str, python: Python, folder: str, processes: int) -> None:
        self._name = name
        self._python = python
        self._arguments = (folder, str(processes))

    async def make_spec(self, root: RootFS, attached: Attached) -> ContainerSpec:
        return ContainerSpec(
            id=self._name,
            rootfs=root.path,
            args=(self._python.executable, "-I", "-S", "-B", "-c", _SCRIPT, *self._arguments),
            env={"LD_LIBRARY_PATH": ":".join(self._python.folders), "LANG": "C.UTF-8"},
            hostname="build",
            network="none",
        )


def _take(image: Tree, path: bytes, tree: Tree) -> None:
    """Put a file of an image into a tree, with every link on the way to it."""
    for _ in range(SYMLINKS_MAX):
        names, node = split(path), image.root
        at = b""
        while names and node.is_dir:
            name = names.pop(0)
            if name not in node.children:
                return
            at, node = at + b"/" + name, node.children[name]
        if not (stat.S_ISLNK(node.mode) or stat.S_ISREG(node.mode)):
            return
        place(tree.root, at, node.replace(mtime_ns=0))
        if not node.target:
            return
        start = b"" if node.target.startswith(b"/") else at.rpartition(b"/")[0]
        path = b"/".join((start, node.target, *names))


def _plain(tree: Tree) -> Tree:
    children = {
        name: _plain(Tree(node)).root if node.is_dir else node
        for name, node in tree.root.children.items()
    }
    return Tree(directory(children=children))
