"""Takes a directory that a container has written into the store, as a wheel's files.

The pool lists, hashes and copies the files (``fs/saving/untrusted_files.py``). The daemon only
checks the room, and gives the copies their names.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from hostd.build.python import wheel_files
from hostd.errors import Error, InvalidError
from hostd.fs import ImageStore, Node, Tree, directory
from hostd.fs.batch import Batch
from hostd.fs.chunks import ChunkList
from hostd.fs.durable import storage_errors
from hostd.fs.saving.small_files import remove_copy
from hostd.fs.saving.untrusted_files import Copied, Limits, Listed, copy_files, list_files
from hostd.ids import digest
from hostd.pool.processes import POOL
from hostd.pool.tasks import Lane
from hostd.runtime.finishing import finish_in_thread

LIMITS = Limits(wheel_files.FILES_MAX, wheel_files.BYTES_MAX, wheel_files.DEPTH_MAX)
SMALL = Limits(100, 8 << 20, wheel_files.DEPTH_MAX)
"""A thread of the daemon takes such a directory in less time than a process needs to start."""
FILES_PER_TASK = 1_000
BYTES_PER_TASK = 64 << 20


class UnpackedFiles:
    """Takes the directories of one step, several at once. Use it from the event loop."""

    def __init__(self, images: ImageStore, owner: str) -> None:
        self._images = images
        self._cas = images.cas
        self._lane = Lane("storing wheels", owner)
        self._turns = asyncio.Semaphore(POOL.cores + 1)
        """One task more than the pool has cores keeps it busy while the daemon names copies."""
        self._arriving_bytes = 0

    async def take(
        self, root: Path, top: Sequence[bytes], *, skipped: tuple[bytes, ...] = ()
    ) -> Tree:
        """Return the files of a directory, which are on disk after the next ``CAS.sync``.

        Args:
            root: a directory of the host. No link below it is followed.
            top: the names that lead from there to the directory.
            skipped: the names directly in the directory that end so are left out.

        Raises:
            InvalidError: it cannot be read, is too large, or holds a link or a special file.
            StorageFullError: no space is left.
            TaskLostError: the pool has lost the work.
        """
        try:
            with storage_errors():
                fd = os.open(root, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
                try:
                    return await self._take(fd, top, skipped)
                finally:
                    os.close(fd)
        except OSError as error:
            if isinstance(error, Error):  # Some of hostd's errors are OSErrors too.
                raise
            raise InvalidError(f"its files cannot be read: {error}") from error

    async def _take(self, root: int, top: Sequence[bytes], skipped: tuple[bytes, ...]) -> Tree:
        files = None
        async with self._turns:
            with suppress(InvalidError):  # The second listing names any other reason than size.
                files = await finish_in_thread(partial(list_files, top, skipped, SMALL, root))
            is_small = files is not None
            if files is None:
                files = await self._in_pool(partial(list_files, top, skipped, LIMITS), root)
        copying = (self._copy(root, top, each, is_small=is_small) for each in _groups(files))
        try:
            async with asyncio.TaskGroup() as tasks:
                parts = [tasks.create_task(each) for each in copying]
        except ExceptionGroup as failures:
            raise failures.exceptions[0] from None
        nodes = [node for each in parts for node in each.result()]
        return await asyncio.to_thread(_tree_of, files, nodes)

    async def _in_pool[T](self, call: Callable[[int], T], root: int) -> T:
        return await POOL.run(call, self._lane, descriptors=[root])

    async def _copy(
        self, root: int, top: Sequence[bytes], files: Sequence[Listed], *, is_small: bool
    ) -> list[Node]:
        size = sum(each.size_bytes for each in files)
        paths: list[str] = []
        async with self._turns:
            self._arriving_bytes += size
            try:
                await self._cas.wait_for_room(self._arriving_bytes)
                paths = await asyncio.to_thread(self._scratch_paths, len(files), size)
                copy = partial(copy_files, top, files, paths)
                if is_small:
                    copied = await finish_in_thread(partial(copy, root))
                else:
                    copied = await self._in_pool(copy, root)
                return await finish_in_thread(partial(self._store, files, paths, copied))
            except BaseException:
                await finish_in_thread(partial(_remove_copies, paths))
                raise
            finally:
                self._arriving_bytes -= size

    def _scratch_paths(self, count: int, size: int) -> list[str]:
        scratch = self._cas.directory_for(size).scratch
        return [scratch.name() for _ in range(count)]

    def _store(
        self, files: Sequence[Listed], paths: Sequence[str], copied: Sequence[Copied]
    ) -> list[Node]:
        """Make blobs of those copies whose content the store lacks, and return the files' nodes."""
        nodes = []
        with Batch(self._cas, move=False, sync=False) as batch:
            for file, path, read in zip(files, paths, copied, strict=True):
                name = digest(read.hexdigest)
                if read.copy is not None:
                    batch.adopt_copy(name, os.fsencode(path), read.copy)
                if read.chunk_hashes:
                    self._images.chunks.keep(name, ChunkList(file.size_bytes, read.chunk_hashes))
                nodes.append(
                    wheel_files.file_node(
                        name, file.size_bytes, read.inline, is_executable=read.is_executable
                    )
                )
            batch.commit()
        return nodes


def _groups(files: Sequence[Listed]) -> Iterator[list[Listed]]:
    """Divide files into tasks, so that a large wheel gets several processes."""
    group: list[Listed] = []
    size = 0
    for file in files:
        group.append(file)
        size += file.size_bytes
        if len(group) == FILES_PER_TASK or size >= BYTES_PER_TASK:
            yield group
            group = []
            size = 0
    if group:
        yield group


def _tree_of(files: Sequence[Listed], nodes: Sequence[Node]) -> Tree:
    folders: dict[tuple[bytes, ...], Node] = {(): directory()}

    def folder_at(path: tuple[bytes, ...]) -> Node:
        if path not in folders:
            folders[path] = folder_at(path[:-1]).children[path[-1]] = directory()
        return folders[path]

    for file, node in zip(files, nodes, strict=True):
        folder_at(file.folder).children[file.name] = node
    return wheel_files.with_plain_directories(Tree(folders[()]))


def _remove_copies(paths: Sequence[str]) -> None:
    for path in paths:
        remove_copy(path)
