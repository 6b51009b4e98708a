"""Brings the results of attempts into files on the leader, from which a table is computed."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from hostd.errors import BlobCorruptError
from hostd.fs import FileSystem, ImageStore
from hostd.fs.durable import storage_errors
from hostd.ids import ImageId
from hostd.jobs.results import stored, summary
from hostd.jobs.results.stored import Results
from hostd.jobs.results.summary import Head, ResultsFile
from hostd.pool.processes import POOL
from hostd.pool.tasks import Lane
from hostd.runtime.finishing import finish_in_thread
from hostd.store.files.attempt_results import NO_RESULTS

IN_DAEMON_BYTES_MAX: Final = 16 << 20
"""A request summarizes so much in the daemon, and holds as much of running attempts in memory."""
SMALL_BYTES: Final = 4 << 10
"""Results of this size cost less in the daemon than a task of the pool or a file does."""


@dataclass
class ResultsFiles:
    """The files of one request. Those of running attempts are temporary."""

    fs: FileSystem
    images: ImageStore
    timeout_s: float
    """Fetches from other hosts fail when no attempt's results have arrived for so long."""
    until_s: float = field(init=False)
    _temporary: list[Path] = field(default_factory=list)
    _summarized_bytes: int = 0
    _held_bytes: int = 0

    def __post_init__(self) -> None:
        self._note_progress()

    async def of_saved(self, image: ImageId | None) -> ResultsFile:
        """Return the file of stored results, which any host may have. Raises Error or OSError."""
        if image is None or image == NO_RESULTS:
            return ResultsFile(summary.head_of(await stored.load(self.fs, self.images, image), 0))
        summary_path = str(self.images.summary_path(image))
        head = await asyncio.to_thread(self._usable_head, summary_path)
        head = head or await self._summarize(image, summary_path)
        self._note_progress()
        path = str(self.images.cas.path(head.blob)) if head.blob else ""
        return ResultsFile(head, path, summary_path)

    async def of_running(self, results: Results) -> ResultsFile:
        """Return a file with what a host has read so far. Raises StorageFullError or OSError."""
        encoded = msgspec.msgpack.encode(results)
        head = summary.head_of(results, len(encoded))
        if len(encoded) <= SMALL_BYTES or self._held_bytes < IN_DAEMON_BYTES_MAX:
            self._held_bytes += len(encoded)
            return ResultsFile(msgspec.structs.replace(head, encoded=encoded))
        path = Path(self.images.cas.scratch_name())
        self._temporary.append(path)
        with storage_errors():
            await finish_in_thread(partial(path.write_bytes, encoded))
        return ResultsFile(head, str(path))

    async def close(self) -> None:
        """Delete the temporary files."""
        if self._temporary:
            await finish_in_thread(self._delete_temporary)

    def _delete_temporary(self) -> None:
        for path in self._temporary:
            path.unlink(missing_ok=True)

    def _note_progress(self) -> None:
        self.until_s = asyncio.get_running_loop().time() + self.timeout_s

    def _usable_head(self, summary_path: str) -> Head | None:
        head = summary.read_head(summary_path)
        return head if head and (head.blob is None or self.images.cas.has(head.blob)) else None

    async def _summarize(self, image: ImageId, summary_path: str) -> Head:
        cas = self.images.cas
        async with asyncio.timeout_at(self.until_s):
            node = await stored.fetch(self.fs, self.images, image)
        places = (summary_path, cas.scratch_name())
        if node.digest is None:
            work = partial(summary.summarize_inline, node.inline or b"", *places)
        else:
            work = partial(summary.summarize_blob, node.digest, str(cas.path(node.digest)), *places)
        self._summarized_bytes += node.size
        try:
            if node.size <= SMALL_BYTES or self._summarized_bytes <= IN_DAEMON_BYTES_MAX:
                return await asyncio.to_thread(work)
            return await POOL.run(work, Lane("summarizing results"))
        except BlobCorruptError:
            assert node.digest is not None
            await asyncio.to_thread(cas.verify, node.digest)  # The next reading fetches a copy.
            raise
