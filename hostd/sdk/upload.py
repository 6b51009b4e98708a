"""Content that must reach the host: hashed here, uploaded only where it is missing there."""

from __future__ import annotations

import hashlib
import time
from contextlib import contextmanager
from typing import TYPE_CHECKING, Union

from hostd.sdk.asking import ask
from hostd.sdk.transfer import Transfer
from hostd.sdk.transfer.digests import IN_MEMORY, saved_digests
from hostd.sdk.transfer.recent_edits import RecentEdits

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from hostd.sdk.client import Client
    from hostd.sdk.output import Observer
    from hostd.sdk.source import Entry
    from hostd.sdk.transfer.digests import Digests, Hashed
    from hostd.sdk.transfer.upload_streams import Sender

    Source = tuple[str, Union[str, bytes], int]
    """A digest, the content or the path of its file, and its size."""

ASK_MAX = 50_000
"""Digests in one question for missing ones; the API takes 100,000."""
GROUP_BYTES, GROUP_FILES = 16 << 20, 2_000
"""A group is stored as a whole, so this is what an interrupted request loses."""


class Contents:
    """Digests of local content, and where to read it again when the host asks for it."""

    def __init__(self) -> None:
        self._sources: dict[str, Union[str, bytes]] = {}
        self._sizes: dict[str, int] = {}
        self._digests = IN_MEMORY
        self._edits = RecentEdits()
        self.files: list[str] = []
        """All local files that were described."""

    @contextmanager
    def remembering(self, place: str, part: int = 0) -> Iterator[Digests]:
        """Keep the digests of the block's files, which lie at this path, for later commands."""
        outer = self._digests
        try:
            with saved_digests(place, part) as self._digests:
                yield self._digests
        finally:
            self._digests = outer

    def describe(
        self, entries: Iterable[Entry], upload: Upload | None = None
    ) -> list[dict[str, object]]:
        """Return the entries as SourceFile records.

        Their content is noted for ``upload()``, or goes to an upload that is under way.
        """
        return [self._record(entry, upload) for entry in entries]

    def add_bytes(self, data: bytes) -> str:
        """Note a piece of content made here; its digest."""
        digest = f"sha256:{hashlib.sha256(data).hexdigest()}"
        self._sources[digest], self._sizes[digest] = data, len(data)
        self._edits.note(digest, len(data), time.time_ns())
        return digest

    def add_file(self, path: str) -> str:
        """Note a local file; its digest."""
        digest, size, _, _, modified_ns = self._digests.of(path)
        self._edits.note(digest, size, modified_ns)
        self._sources[digest], self._sizes[digest] = path, size
        return digest

    def upload(self, client: Client, observer: Observer) -> None:
        """Upload what the host lacks, and forget it.

        Raises:
            InvalidError: a file changed or vanished after it was hashed.
        """
        with self.uploading(client, observer):
            pass

    @contextmanager
    def uploading(
        self, client: Client, observer: Observer, expected_bytes: int = 0
    ) -> Iterator[Upload]:
        """Yield an upload for ``describe``. When the block ends, the host has all noted content.

        Args:
            expected_bytes: the size of the files that the block will describe, for the progress.
        """
        upload = Upload(client, observer, expected_bytes, self._edits)
        try:
            yield upload
            for digest, content in self._sources.items():
                upload.add_later((digest, content, self._sizes[digest]))
            upload.finish()
        finally:
            upload.close()
        self._sources.clear()
        self._sizes.clear()

    def _record(self, entry: Entry, upload: Upload | None) -> dict[str, object]:
        record: dict[str, object] = {"path": entry.remote, "kind": entry.kind, "mode": entry.mode}
        if entry.data is not None:
            self.files += [entry.local] if entry.local else []
            record.update(digest=self.add_bytes(entry.data), size_bytes=len(entry.data))
        elif entry.kind == "file":
            if upload is None:
                found = self._digests.of(entry.local, None, entry.status)
                self._sources[found.digest] = entry.local
                self._sizes[found.digest] = found.size_bytes
                self.files.append(entry.local)
            else:
                found = self._digests.of(entry.local, upload.showing, entry.status)
                upload.add_file(entry.local, found)
            self._edits.note(found.digest, found.size_bytes, found.modified_ns)
            record["digest"], record["size_bytes"] = found.digest, found.size_bytes
        elif entry.kind == "symlink":
            record["target"] = entry.target
        return record


class Upload:
    """Sends new files in groups while the next ones are hashed.

    Content whose digest was remembered is probably on the host. It waits for ``flush``, which asks
    for all of it at once.
    """

    def __init__(
        self, client: Client, observer: Observer, expected_bytes: int, edits: RecentEdits
    ) -> None:
        self._edits = edits
        self._client = client
        self._observer = observer
        self._transfer = Transfer("upload", 0, expected_bytes)
        self._sender: Sender | None = None
        self._seen: set[str] = set()
        self._group: list[Source] = []
        self._group_bytes = 0
        self._later: list[Source] = []

    def add_file(self, path: str, found: Hashed) -> None:
        """Take a file that has just been hashed. Waits while too much is on its way."""
        digest, size, content, was_read, _ = found
        if digest in self._seen:
            self.leave_out(size)
            return
        self._seen.add(digest)
        if not was_read:
            self._later.append((digest, path, size))
            return
        self._group.append((digest, path if content is None else content, size))
        self._group_bytes += size
        if self._group_bytes >= GROUP_BYTES or len(self._group) >= GROUP_FILES:
            group, self._group, self._group_bytes = self._group, [], 0
            self._started().send_missing(group, self._missing)

    def leave_out(self, size_bytes: int) -> None:
        """Take a file that need not be sent out of the progress."""
        self._transfer.expect(size_bytes=-size_bytes)

    def add_later(self, source: Source) -> None:
        """Take content that was noted before the upload began."""
        if source[0] not in self._seen:
            self._seen.add(source[0])
            self._later.append(source)
            self._transfer.expect(size_bytes=source[2])

    @contextmanager
    def showing(self, reading: Transfer) -> Iterator[None]:
        """Show the hashing of a large file in place of the upload."""
        self._observer.transferring(reading)
        yield
        reading.is_done = True
        self._observer.transferring(reading if self._sender is None else self._transfer)

    def flush(self) -> None:
        """Return when the host has everything that was added."""
        rest = [*self._group, *self._later]
        self._group, self._group_bytes, self._later, self._seen = [], 0, [], set()
        for begin in range(0, len(rest), ASK_MAX):
            sources = rest[begin : begin + ASK_MAX]
            # On a Unix socket, a round trip costs less than reading the files again.
            enclosed = self._edits.among(sources) if self._client.url else []
            if missing := self._missing(sources, enclosed):
                self._started().send(missing)
        if self._sender is not None:
            self._sender.wait()

    def finish(self) -> None:
        """Flush, and tell the observer that the upload is done."""
        self.flush()
        if self._sender is not None:
            self._transfer.is_done = True
            self._observer.transferring(self._transfer)

    def close(self) -> None:
        """End the requests that are still under way after an error or Ctrl-C."""
        if self._sender is not None:
            self._sender.close()

    def _missing(self, sources: Sequence[Source], enclosed: Sequence[str] = ()) -> list[Source]:
        """Return those that the host lacks, and take the others out of the progress."""
        asked = {"digests": [each[0] for each in sources]}
        if enclosed:
            asked["enclosed"] = list(enclosed)
        names = set(ask(self._client, "POST", "/api/v1/blobs/missing", asked)["missing"])
        there_bytes = sum(size for digest, _, size in sources if digest not in names)
        self._transfer.expect(files=len(names), size_bytes=-there_bytes)
        return [each for each in sources if each[0] in names]

    def _started(self) -> Sender:
        if self._sender is None:
            from hostd.sdk.transfer.upload_streams import Sender  # Only an upload needs it.

            self._sender = Sender(self._client, self._transfer)
            self._observer.transferring(self._transfer)
        return self._sender
