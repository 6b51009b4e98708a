"""Reads one version of a volume through any number of requests.

The first request asks for a lease on the newest version, and the later ones name that version. If
the lease cannot be written to the state, the version may be dropped meanwhile. The reader then
warns, and goes on with the newest.
"""

from __future__ import annotations

import warnings
from typing import TYPE_CHECKING
from urllib.parse import quote

from hostd.errors import InvalidError, NotFoundError
from hostd.sdk.api import API, routes
from hostd.sdk.api.replies import VolumeFile, VolumeFileList
from hostd.sdk.asking import repeat

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from typing import TypeVar

    from hostd.sdk.volumes import Volume

    T = TypeVar("T")

LIST_TIMEOUT_S = 300.0


class VolumeReader:
    """One version of a volume. Its methods raise NotFoundError for a path that it lacks."""

    def __init__(
        self,
        volume: Volume,
        version: int | None = None,
        warn: Callable[[str], object] = warnings.warn,
    ) -> None:
        """Without a ``version``, the first request chooses the newest."""
        self.volume = volume
        self.version = version
        """None until it is chosen; 0 makes each request read the newest."""
        self._warn = warn
        self._may_move_on = False

    def request(self, send: Callable[[str], T]) -> T:
        """Call ``send`` with the part of a query that names the version."""
        try:
            return send(f"lease=1&version={self.version or ''}")
        except NotFoundError as error:
            if "path" in error.fields or not (self._may_move_on and self.version):
                raise
        self._warn(
            f"version {self.version} of volume {self.volume.name} was dropped while it was read,"
            " so the result may mix versions"
        )
        self.version = 0
        return self.request(send)

    def page(
        self, path: str, *, recursive: bool = False, limit: int = 0, cursor: str = ""
    ) -> tuple[list[VolumeFile], str]:
        """Return a part of a listing, and the cursor of the next."""
        api = API(self.volume._client, LIST_TIMEOUT_S)

        def send(_: str) -> VolumeFileList:
            request = routes.list_volume_files(
                self.volume.object_id,
                path=path,
                limit=limit,
                cursor=cursor,
                recursive=recursive,
                lease=True,
                version=self.version or None,
            )
            return api.call(request, retry=True)

        found = self.request(send)
        if not self._settle(found["leased_version"]):
            found = self.request(send)
        return found["items"], found["next_cursor"] or ""

    def file_at(self, path: str) -> VolumeFile | None:
        """Return the record of the regular file that a path leads to, or None for anything else."""
        items, cursor = self.page(path, limit=1)
        return None if cursor or not self.is_file(path, items) else items[0]

    def is_file(self, path: str, items: list[VolumeFile]) -> bool:
        """Tell a file's listing from that of a directory, which may hold just one file."""
        if [each["type"] for each in items] != ["file"]:
            return False
        try:
            return items[0]["path"] == path.strip("/") or self.read(path, 0, 0) == b""
        except InvalidError:
            return False

    def followed(self, item: VolumeFile) -> VolumeFile:
        """Return a record of a listing, with the facts of the file if it is a link to one."""
        try:
            file = self.file_at(item["path"]) if item["type"] == "symlink" else None
        except (NotFoundError, InvalidError):  # The link dangles or loops.
            return item
        return item if file is None else {**file, "path": item["path"]}

    def read(self, path: str, offset: int, length: int) -> bytes:
        """Return some bytes of a file. A whole file in one answer does not choose the version."""
        query = f"path={quote(path, safe='')}&offset={offset}&length={length}"
        client, route = self.volume._client, self.volume._path(f"content?{query}")

        def send(version: str) -> tuple[bytes, str | None]:
            url = f"{route}&{version}"
            return repeat(client, lambda: client._read_with_header(url, "Hostd-Leased-Version"))

        data, leased = self.request(send)
        is_whole = offset == 0 and len(data) < length
        if not is_whole and not self._settle(int(leased) if leased else None):
            data, _ = self.request(send)
        return data

    def pieces(self, path: str) -> Iterator[bytes]:
        """Yield the content of a file."""
        from hostd.sdk.volumes import CHUNK_BYTES

        offset = 0
        while piece := self.read(path, offset, CHUNK_BYTES):
            yield piece
            if len(piece) < CHUNK_BYTES:
                return
            offset += len(piece)

    def _settle(self, leased: int | None) -> bool:
        """Choose the version after an answer, and return whether the answer is of that version."""
        if self.version is None:
            self.version = leased
        if self.version is not None:
            return True
        versions = self.volume.versions()
        self.version, self._may_move_on = versions[0].number if versions else 0, True
        return False
