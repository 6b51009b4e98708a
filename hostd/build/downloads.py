"""Files that ADD takes from the web, into the store.

Each build asks the server again, with what is known of the last answer (ETag, date): an unchanged
file is not sent again, and a changed one changes the key of its step.
"""

from __future__ import annotations

import asyncio
import hashlib
import posixpath
from collections import OrderedDict
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from dataclasses import dataclass, replace
from email.utils import parsedate_to_datetime
from urllib.parse import unquote, urlsplit

import aiohttp

from hostd.build.content_coding import coding_of, decoded
from hostd.build.copying import Entry, RemoteSource, Source
from hostd.build.http import REDIRECTS, REDIRECTS_MAX, HTTPClient, joined
from hostd.build.lines import problem
from hostd.build.site import Site
from hostd.errors import RegistryError
from hostd.fs import CAS
from hostd.ids import Digest
from hostd.memory import PIECE_BYTES
from hostd.model.files import TIME_NS_MAX

UNNAMED = "__unnamed__"
"""BuildKit's name for the file of an address without a path."""
KNOWN_MAX = 1_000
"""Addresses whose last answer is remembered."""
FILE_MODE = 0o600
"""Of a downloaded file (Dockerfile reference, "ADD")."""


@dataclass(frozen=True, slots=True)
class _Known:
    digest: Digest
    sha256: str
    size_bytes: int
    etag: str
    modified: str


class Downloads:
    """Fetches addresses; one instance remembers what it saw."""

    def __init__(self, cas: CAS) -> None:
        self._cas = cas
        self._known: OrderedDict[str, _Known] = OrderedDict()

    async def source(self, wanted: RemoteSource, site: Site) -> Source:
        """The file at an address, stored.

        Raises:
            DockerfileError: it cannot be had, or its checksum is another one.
        """
        url = str(wanted.origin)
        line, column = wanted.position
        name = posixpath.basename(unquote(urlsplit(url).path).rstrip("/"))
        if name in ("", ".", "..") or "\0" in name:
            name = UNNAMED
        try:
            async with HTTPClient(site, is_guarded=True) as client:
                found = await self._fetch(client, url, wanted.checksum)
        except RegistryError as error:
            raise problem(error.text, line=line, column=column, hint=error.hint) from error
        if wanted.checksum not in ("", found.sha256):
            text = f"digest mismatch {found.sha256}: {wanted.checksum}"
            raise problem(text, line=line, column=column)
        entry = Entry(
            path="",
            mode=FILE_MODE,
            digest=found.digest,
            size_bytes=found.size_bytes,
            mtime_ns=_time_ns(found.modified),
        )
        return Source(
            name=name, is_directory=False, entries=(entry,), is_download=not wanted.is_unpacked
        )

    async def _fetch(self, client: HTTPClient, url: str, checksum: str) -> _Known:
        known = self._known.get(url)
        if known is not None and self._cas.has(known.digest) and checksum in ("", known.sha256):
            headers = {"If-None-Match": known.etag} if known.etag else {}
            headers |= {"If-Modified-Since": known.modified} if known.modified else {}
            if (await follow(client, url, headers))[1] == 304:
                return known
        answers: list[aiohttp.ClientResponse] = []
        async with aclosing(client.stream(url, opened=answers.append)) as stream:
            found = await self._stored(stream)
        answer = answers[-1]
        # Some servers call the gzip of a .tar.gz an encoding; then a checksum tells what is meant.
        if coding_of(answer) and checksum != found.sha256:
            found = await self._stored(decoded(self._pieces(found.digest), lambda: answer))
        etag, modified = answer.headers.get("ETag", ""), answer.headers.get("Last-Modified", "")
        found = replace(found, etag=etag, modified=modified)
        if etag or modified:
            self._known[url] = found
            while len(self._known) > KNOWN_MAX:
                self._known.popitem(last=False)
        return found

    async def _stored(self, pieces: AsyncIterator[bytes]) -> _Known:
        sha256 = hashlib.sha256()
        with self._cas.writer() as writer:
            async for piece in pieces:
                await asyncio.to_thread(_both(sha256.update, writer.write), piece)
            digest = await asyncio.to_thread(writer.commit)
        return _Known(digest, f"sha256:{sha256.hexdigest()}", writer.size, "", "")

    async def _pieces(self, digest: Digest) -> AsyncIterator[bytes]:
        with await asyncio.to_thread(self._cas.path(digest).open, "rb") as file:
            while piece := await asyncio.to_thread(file.read, PIECE_BYTES):
                yield piece


def _time_ns(last_modified: str) -> int | None:
    """Return the time of a ``Last-Modified`` header, which the file gets as under Docker."""
    try:
        seconds = int(parsedate_to_datetime(last_modified).timestamp())
    except ValueError, OverflowError:
        return None
    return min(max(seconds * 10**9, 0), TIME_NS_MAX)


async def follow(client: HTTPClient, url: str, headers: dict[str, str]) -> tuple[str, int]:
    """The address behind redirects, each of which must be reachable itself; and its status."""
    for _ in range(REDIRECTS_MAX):
        try:
            async with client.once(
                "GET", url, headers={**headers, "Range": "bytes=0-0"}, allow_redirects=False
            ) as answer:
                if answer.status not in REDIRECTS:
                    return url, answer.status
                url = joined(url, answer.headers.get("Location", ""))
        except aiohttp.ClientError, TimeoutError, OSError:
            return url, 0  # The download says what is wrong, after it has tried again.
    raise RegistryError(f"{url[:80]} is redirected too often")


def _both(
    first: Callable[[bytes], object], second: Callable[[bytes], object]
) -> Callable[[bytes], None]:
    def call(piece: bytes) -> None:
        first(piece)
        second(piece)

    return call
