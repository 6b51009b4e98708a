"""Fetches the files of a job or a volume in streams: of each a line of JSON, then its bytes."""

from __future__ import annotations

import json
from contextlib import closing
from typing import TYPE_CHECKING

from hostd.errors import ConnectionError, InvalidError
from hostd.sdk.asking import repeat
from hostd.sdk.client import DOWNLOAD_TIMEOUT_S
from hostd.sdk.transfer import Transfer
from hostd.sdk.transfer.download_target import LARGE_BYTES, RemoteFile

if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any

    from hostd.sdk.client import Client
    from hostd.sdk.output import Observer
    from hostd.sdk.transfer.download_target import Target

BATCH_FILES = 20_000


def fetch_files(
    client: Client,
    route: str,
    wanted: dict[str, RemoteFile],
    target: Target,
    observer: Observer,
    part_of: Transfer | None = None,
) -> list[str]:
    """Write files, given by their paths in the cluster, and return those that are gone there.

    Args:
        part_of: a larger transfer that counts these files too. The caller reports its end.
    """
    if not wanted:
        return []
    transfer = part_of or Transfer("download", 0, 0)
    transfer.expect(files=len(wanted), size_bytes=sum(each.size_bytes for each in wanted.values()))
    observer.transferring(transfer)
    download, gone = _Download(client, route, wanted, target, transfer), []
    begun = [p for p, e in wanted.items() if e.size_bytes > LARGE_BYTES and target.kept_bytes(e)]
    paths = [*begun, *sorted(wanted.keys() - begun)]
    for start in range(0, len(paths), BATCH_FILES):
        gone += download.fetch(paths[start : start + BATCH_FILES])
    if part_of is None:
        transfer.is_done = True
        observer.transferring(transfer)
    return gone


class _Download:
    """Asks for files until they are there, through broken connections."""

    def __init__(
        self,
        client: Client,
        route: str,
        wanted: dict[str, RemoteFile],
        target: Target,
        transfer: Transfer,
    ) -> None:
        self._client = client
        self._route = route
        self._wanted = wanted
        self._target = target
        self._transfer = transfer

    def fetch(self, paths: list[str]) -> list[str]:
        """Write these files, and return those that the host has left out."""
        left = set(paths)
        large = [path for path in paths if self._wanted[path].size_bytes > LARGE_BYTES]

        def attempt() -> None:
            for path in large:
                if path in left and (offset := self._target.kept_bytes(self._wanted[path])):
                    self._ask([path], left, offset)
            if left:
                self._ask(sorted(left), left, 0)

        repeat(self._client, attempt, progress=lambda: self._transfer.moved_bytes)
        return sorted(left)

    def _ask(self, paths: list[str], left: set[str], offset: int) -> None:
        separator = "&" if "?" in self._route else "?"
        route = f"{self._route}{separator}offset={offset}" if offset else self._route
        body = json.dumps({"paths": paths}).encode()
        chunks: Any = self._client.chunks("POST", route, body, timeout=DOWNLOAD_TIMEOUT_S)
        with closing(chunks):
            stream = _Stream(chunks)
            while line := stream.line():
                record = json.loads(line)
                if (path := record["path"]) not in left:
                    raise InvalidError(
                        f"{self._client.where} sent {path!r}, which nobody asked for"
                    )
                listed = self._wanted[path]
                facts = record["size_bytes"], record["mtime_ns"], record["mode"]
                each = self._wanted[path] = RemoteFile(
                    listed.path, "file", *facts, "", record.get("tag", "")
                )
                if record.get("offset") and not self._target.has_beginning(each):
                    return  # It has changed, so the beginning that is here is of no use.
                self._write(each, stream, record.get("offset", 0))
                left.remove(path)

    def _write(self, each: RemoteFile, stream: _Stream, offset: int) -> None:
        transfer = self._transfer
        before = transfer.done_bytes

        def counted() -> Iterator[bytes]:
            for piece in stream.take(each.size_bytes - offset):
                transfer.add(len(piece))
                yield piece

        transfer.add(offset, has_moved=False)
        try:
            self._target.write(each, counted(), offset)
        except BaseException:
            transfer.add(before - transfer.done_bytes, has_moved=False)
            raise


class _Stream:
    """Lines and runs of bytes, out of an answer's pieces."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks
        self._data = bytearray()

    def line(self) -> bytes:
        """Empty at the end."""
        while (end := self._data.find(b"\n")) < 0:
            if not self._data and not self._fill(may_end=True):
                return b""
            if b"\n" not in self._data:
                self._fill()
        return b"".join(self.take(end + 1))

    def take(self, count: int) -> Iterator[bytes]:
        """So many bytes."""
        while count:
            if not self._data:
                self._fill()
            piece = bytes(self._data[:count])
            del self._data[:count]
            count -= len(piece)
            yield piece

    def _fill(self, *, may_end: bool = False) -> bool:
        piece = next(self._chunks, b"")
        if not piece and not may_end:
            raise ConnectionError("the host's answer ends in the middle of a file")
        self._data += piece
        return bool(piece)
