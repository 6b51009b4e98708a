"""Holds copies of the logs of other hosts' attempts, until those logs are saved in the cluster.

A copy has the same bytes and segments as its log, so its size says all about its progress. Copies
lie in a directory of their own, count toward no bound of this host's logs, and have no entry in the
state. ``saved_logs.py`` saves the copy of a log whose host did not save it, and deletes copies.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Callable, Collection, Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

import msgspec
import zstandard

from hostd.errors import InvalidError, ResourceExhaustedError
from hostd.ids import HostId, is_guest
from hostd.peer import Peers
from hostd.runtime.logs.logstore import WrittenLog
from hostd.runtime.logs.segments import ID, SEGMENT_BYTES_MAX, Piece, SegmentedLog, find_logs
from hostd.store import Store

SERVICE: Final = "logs.keep"
DIRECTORY: Final = "logs/copies"
PIECE_BYTES_MAX: Final = 2 * 2**20
GUEST_SEGMENTS_MAX: Final = 1_000


class Pieces(msgspec.Struct, frozen=True):
    """Has for each container the size that its copy should have, and the compressed next piece."""

    pieces: dict[str, tuple[int, Piece]]


class Sizes(msgspec.Struct, frozen=True):
    """Has the size of each copy. It leaves out the logs of which no copy is wanted."""

    sizes: dict[str, int]


class CopyHolder:
    """The receiving side. One thread of its own changes the copies."""

    def __init__(
        self, data_dir: Path, store: Store, *, bytes_max: int, keep_free_bytes: Callable[[], int]
    ) -> None:
        self._data_dir = data_dir
        self._store = store
        self._guest_bytes_max = 2 * (bytes_max + SEGMENT_BYTES_MAX)
        self._keep_free_bytes = keep_free_bytes
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="log-copies")
        self._copies = {files.path.stem: files for _, files in find_logs(data_dir / DIRECTORY)}
        for files in self._copies.values():
            files.mend()

    def offer(self, peers: Peers) -> None:
        """Take the pieces of other hosts."""
        peers.answer(SERVICE, Pieces, self._take)

    def close(self) -> None:
        """End the thread."""
        self._thread.shutdown(wait=False, cancel_futures=True)

    def containers(self) -> list[str]:
        """Return the containers whose logs have a copy here."""
        return list(self._copies)

    def written(self, containers: Iterable[str]) -> dict[str, WrittenLog]:
        """Return the copies that are here of these containers' logs."""
        found = ((name, self._copies.get(name)) for name in containers)
        return {name: WrittenLog(files, files.size) for name, files in found if files is not None}

    async def delete(self, copies: Collection[WrittenLog]) -> None:
        """Delete those of the copies that have not grown since ``written`` returned them."""

        def delete() -> None:
            for each in copies:
                if each.files.size == each.size:
                    self._copies.pop(each.files.path.stem).delete()

        if copies:
            await asyncio.wrap_future(self._thread.submit(delete))

    async def _take(self, sender: HostId, request: Pieces) -> Sizes:
        pieces = {name: each for name, each in request.pieces.items() if ID.fullmatch(name)}
        if is_guest(sender):
            pieces = {name: pieces[name] for name in await self._placed_on(sender, pieces)}
        return await asyncio.wrap_future(self._thread.submit(self._write, sender, pieces))

    async def _placed_on(self, guest: HostId, names: Collection[str]) -> list[str]:
        """Return the attempts that are a guest's own, since it may write into no other log."""
        attempts = await self._store.jobs.attempts_among(names)
        if len(attempts) < len(names):
            await self._store.barrier()
            attempts = await self._store.jobs.attempts_among(names)
        return [each.container_id for each in attempts if each.host_id == guest]

    def _write(self, sender: HostId, pieces: dict[str, tuple[int, Piece]]) -> Sizes:
        try:
            # A guest's log may use the disk's reserve, because its copy is all that will be left.
            is_short = shutil.disk_usage(self._data_dir).free <= self._keep_free_bytes()
            if is_short and not is_guest(sender):
                raise ResourceExhaustedError("its disk has no room for copies of logs")
            return Sizes({name: self._add(sender, name, *each) for name, each in pieces.items()})
        except OSError as error:
            raise ResourceExhaustedError(f"its disk refuses copies of logs: {error}") from error
        except zstandard.ZstdError as error:
            raise InvalidError(f"a piece of a log is damaged: {error}") from error

    def _add(self, sender: HostId, name: str, expected_size: int, piece: Piece) -> int:
        files = self._copies.get(name) or SegmentedLog(self._data_dir / DIRECTORY / f"{name}.jsonl")
        if files.size != expected_size:
            return files.size
        if not (0 <= piece.lines_before <= piece.segment_offset < 2**53):
            raise InvalidError(f"a piece of the log of {name} has an impossible offset")
        if is_guest(sender) and (
            files.kept_bytes > self._guest_bytes_max or len(files.segments) > GUEST_SEGMENTS_MAX
        ):
            raise InvalidError(f"the log of {name} is far beyond runtime.log_bytes_max")
        with zstandard.ZstdDecompressor().stream_reader(piece.data) as unpacked:
            files.add_piece(piece._replace(data=unpacked.read(PIECE_BYTES_MAX)))
        self._copies[name] = files
        return files.size
