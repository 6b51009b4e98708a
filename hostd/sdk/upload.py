"""Content that must reach the host: hashed here, uploaded only where it is missing there."""

from __future__ import annotations

import hashlib
import os
import time
from typing import TYPE_CHECKING, Union

from hostd.errors import InvalidError
from hostd.sdk.asking import ask

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hostd.sdk.client import Client
    from hostd.sdk.output import Observer
    from hostd.sdk.source import Entry

READ_BYTES = 1 << 20
ASK_MAX = 50_000
"""Digests in one question for missing ones; the API takes 100,000."""
_hashes: dict[tuple[str, int, int, int], str] = {}
"""Digests of files by path, inode, size and time: notebooks run an app again and again."""
HASHES_MAX = 200_000
SETTLED_NS = 2_000_000_000
"""The coarsest time stamps of common file systems are 2 s apart."""


class Contents:
    """Digests of local content, and where to read it again when the host asks for it."""

    def __init__(self) -> None:
        self._sources: dict[str, Union[str, bytes]] = {}
        self._sizes: dict[str, int] = {}
        self.files: list[str] = []
        """All local files that were described."""

    def describe(self, entries: Iterable[Entry]) -> list[dict[str, object]]:
        """The entries as SourceFile records; their content is noted for upload."""
        return [self._record(entry) for entry in entries]

    def add_bytes(self, data: bytes) -> str:
        """Note a piece of content made here; its digest."""
        digest = f"sha256:{hashlib.sha256(data).hexdigest()}"
        self._sources[digest], self._sizes[digest] = data, len(data)
        return digest

    def add_file(self, path: str) -> str:
        """Note a local file; its digest."""
        digest, size = file_digest(path)
        self._sources[digest], self._sizes[digest] = path, size
        return digest

    def upload(self, client: Client, observer: Observer) -> None:
        """Upload what the host lacks, and forget it.

        Raises:
            InvalidError: a file changed or vanished after it was hashed.
        """
        missing: list[str] = []
        digests = list(self._sources)
        for begin in range(0, len(digests), ASK_MAX):
            asked = digests[begin : begin + ASK_MAX]
            reply = ask(client, "POST", "/api/v1/blobs/missing", {"digests": asked})
            missing += dict.fromkeys(reply["missing"])
        if missing:
            from hostd.sdk.upload_streams import send_all  # 9 ms that only an upload needs

            sources = [(name, self._sources[name], self._sizes[name]) for name in missing]
            send_all(client, sources, observer)
        self._sources.clear()
        self._sizes.clear()

    def _record(self, entry: Entry) -> dict[str, object]:
        record: dict[str, object] = {"path": entry.remote, "kind": entry.kind, "mode": entry.mode}
        if entry.data is not None:
            self.files += [entry.local] if entry.local else []
            record.update(digest=self.add_bytes(entry.data), size_bytes=len(entry.data))
        elif entry.kind == "file":
            digest, size = file_digest(entry.local)
            self._sources[digest], self._sizes[digest] = entry.local, size
            self.files.append(entry.local)
            record.update(digest=digest, size_bytes=size)
        elif entry.kind == "symlink":
            record["target"] = entry.target
        return record


def file_digest(path: str) -> tuple[str, int]:
    """The ``sha256:`` digest of a file and its size; remembered while the file is unchanged.

    Raises:
        InvalidError: it cannot be read.
    """
    try:
        with open(path, "rb", buffering=0) as file:
            status = os.fstat(file.fileno())
            key = (path, status.st_ino, status.st_size, status.st_mtime_ns)
            known = _hashes.get(key)
            if known is not None:
                return known, status.st_size
            sha256 = hashlib.sha256()
            size = 0
            while chunk := file.read(READ_BYTES):
                sha256.update(chunk)
                size += len(chunk)
    except OSError as error:
        raise InvalidError(f"file {path}: {error.strerror}") from error
    digest = f"sha256:{sha256.hexdigest()}"
    # A file that was written just now may change again without a new time stamp.
    is_settled = time.time_ns() - status.st_mtime_ns > SETTLED_NS
    if is_settled and size == status.st_size and len(_hashes) < HASHES_MAX:
        _hashes[key] = digest
    return digest, size
