"""Content that must reach the host: hashed here, uploaded only where it is missing there."""

from __future__ import annotations

import hashlib
from contextlib import contextmanager
from typing import TYPE_CHECKING, Union

from hostd.sdk.asking import ask
from hostd.sdk.digests import IN_MEMORY, saved_digests

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from hostd.sdk.client import Client
    from hostd.sdk.output import Observer
    from hostd.sdk.source import Entry
    from hostd.sdk.transfer import Transfer

ASK_MAX = 50_000
"""Digests in one question for missing ones; the API takes 100,000."""


class Contents:
    """Digests of local content, and where to read it again when the host asks for it."""

    def __init__(self) -> None:
        self._sources: dict[str, Union[str, bytes]] = {}
        self._sizes: dict[str, int] = {}
        self._digests = IN_MEMORY
        self.files: list[str] = []
        """All local files that were described."""

    @contextmanager
    def remembering(self, place: str) -> Iterator[None]:
        """Keep the digests of the block's files, which lie at this path, for later commands."""
        try:
            with saved_digests(place) as self._digests:
                yield
        finally:
            self._digests = IN_MEMORY

    def describe(
        self, entries: Iterable[Entry], reading: Transfer | None = None
    ) -> list[dict[str, object]]:
        """The entries as SourceFile records; their content is noted for upload."""
        return [self._record(entry, reading) for entry in entries]

    def add_bytes(self, data: bytes) -> str:
        """Note a piece of content made here; its digest."""
        digest = f"sha256:{hashlib.sha256(data).hexdigest()}"
        self._sources[digest], self._sizes[digest] = data, len(data)
        return digest

    def add_file(self, path: str) -> str:
        """Note a local file; its digest."""
        digest, size = self._digests.of(path)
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

    def _record(self, entry: Entry, reading: Transfer | None) -> dict[str, object]:
        record: dict[str, object] = {"path": entry.remote, "kind": entry.kind, "mode": entry.mode}
        if entry.data is not None:
            self.files += [entry.local] if entry.local else []
            record.update(digest=self.add_bytes(entry.data), size_bytes=len(entry.data))
        elif entry.kind == "file":
            digest, size = self._digests.of(entry.local, reading)
            self._sources[digest], self._sizes[digest] = entry.local, size
            self.files.append(entry.local)
            record.update(digest=digest, size_bytes=size)
        elif entry.kind == "symlink":
            record["target"] = entry.target
        return record
