"""Lets a guest that reaches the lab's bucket read from it, which spares the lab's uplink.

A guest never gets the bucket's secret key. It names blobs, and the lab signs an address for each,
which allows reading that one object for a few minutes. Such an address gives no more than
``blob.read`` does. What the bucket lacks or refuses is asked of the lab, and all of it is hashed.
"""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import re
import time
from collections.abc import Callable, Sequence
from http import HTTPStatus
from typing import TYPE_CHECKING, Annotated, Final

import aiohttp
import msgspec
from yarl import URL

from hostd.errors import BlobMissingError, ConnectionError, Error, InvalidError, TimeoutError
from hostd.fs.chunks import BIG_BLOB_MIN
from hostd.fs.fetching.buffers import Buffer
from hostd.fs.sources import BATCH_BLOBS_MAX, Sink, announce_size
from hostd.ids import Digest, HostId, ImageId, is_digest
from hostd.log import get_logger

if TYPE_CHECKING:
    from hostd.peer.peers import Peers

log = get_logger(__name__)

SIGN: Final = "external.sign"
LIFE_S: Final = 300
"""An address is valid for so long."""
CONNECTIONS: Final = 64
CONNECT_S, SILENCE_S = 2.0, 4.0
"""These limits are short, because the lab has the same content."""
PAUSE_S: Final = 300.0
"""A guest asks only the lab for so long after the bucket has failed, or if there is none."""
_NOT_THERE: Final = (HTTPStatus.NOT_FOUND, HTTPStatus.REQUESTED_RANGE_NOT_SATISFIABLE)
_ERROR_CODE: Final = re.compile(rb"<Code>(\w{1,60})</Code>")
_ERROR_BYTES_MAX: Final = 1_024
"""S3 names the code at the beginning of its error. The rest may repeat the signed address."""

Signer = Callable[[Digest, int], str | None]
"""Returns an address of a blob that is valid for so many seconds, or None for a NAS. It blocks."""


class Blobs(msgspec.Struct, frozen=True, array_like=True):
    """The blobs that a guest wants to read."""

    digests: Annotated[list[Digest], msgspec.Meta(max_length=BATCH_BLOBS_MAX)]


class Addresses(msgspec.Struct, frozen=True, array_like=True):
    """One address for each of those blobs, or none if the lab has no bucket."""

    urls: list[str] = []


def offer_addresses(peers: Peers, sign: Signer | None) -> None:
    """In the lab: sign addresses for guests. A lab without a bucket or NAS has no signer."""

    async def answer(_guest: HostId, blobs: Blobs) -> Addresses:
        if not all(map(is_digest, blobs.digests)):
            raise InvalidError("addresses are signed only for blobs")
        if sign is None:
            return Addresses()
        urls = await asyncio.to_thread(lambda: [sign(d, LIFE_S) for d in blobs.digests])
        return Addresses([each for each in urls if each is not None])

    peers.answer(SIGN, Blobs, answer)


class SignedSource:
    """On a guest: the lab's bucket as a ``BlobSource``. A failure counts as "not here"."""

    name = "the lab's bucket"

    def __init__(self, peers: Peers) -> None:
        self._peers = peers
        self._session: aiohttp.ClientSession | None = None
        self._paused_until_s = 0.0
        self.problem = ""
        """Why the last read of the bucket has failed. This is empty if it has not."""

    async def close(self) -> None:
        """End the connections to the bucket."""
        self._paused_until_s = float("inf")
        if self._session is not None:
            await self._session.close()

    async def fetch(
        self, d: Digest, sink: Sink, *, offset: int = 0, length: int | None = None
    ) -> None:
        """Write a blob, or a range of it, to the sink."""
        urls = await self._addresses([d])
        if not urls or not await self._read(urls[0], sink, offset, length):
            raise BlobMissingError(f"{self.name} does not give blob {d}")

    async def fetch_batch(
        self, digests: Sequence[Digest], deliver: Callable[[Digest, bytes], None]
    ) -> None:
        """Deliver the small blobs that the bucket has."""

        async def bring(d: Digest, url: str) -> None:
            buffer = Buffer(d, BIG_BLOB_MIN)
            with contextlib.suppress(Error):
                if await self._read(url, buffer, 0, None):
                    deliver(d, b"".join(buffer.pieces))

        await asyncio.gather(*map(bring, digests, await self._addresses(digests), strict=False))

    async def fetch_manifest(self, image: ImageId) -> bytes:
        """Leave manifests to the lab: an address would cost the same round trip."""
        raise BlobMissingError(f"{self.name} does not give image {image}")

    async def _addresses(self, digests: Sequence[Digest]) -> list[str]:
        if self._is_paused() or not (lab := self._peers.lab):
            return []
        try:
            answer = await self._peers.request(
                lab[0], SIGN, Blobs(list(digests)), Addresses, timeout_s=SILENCE_S
            )
        except ConnectionError, TimeoutError:
            return []  # That says nothing about the bucket.
        except Error as error:
            self._pause(f"the lab signs no address: {error}")
            return []
        if not answer.urls:
            self._pause("")
        return answer.urls

    async def _read(self, url: str, sink: Sink, offset: int, length: int | None) -> bool:
        """Return whether the bucket has sent the bytes."""
        if self._is_paused():
            return False
        is_range = bool(offset or length)
        last = offset + length - 1 if length else ""
        headers = {"Range": f"bytes={offset}-{last}"} if is_range else {}
        expected = HTTPStatus.PARTIAL_CONTENT if is_range else HTTPStatus.OK
        address = URL(url, encoded=True)
        try:
            request = self._client().get(address, headers=headers, allow_redirects=False)
            async with request as answer:
                if answer.status == expected:
                    if length is None and answer.content_length is not None:
                        announce_size(sink, answer.content_length)
                    async for piece in answer.content.iter_any():
                        sink.write(piece)
                elif answer.status not in _NOT_THERE:
                    self._pause(f"{address.host} {await _refusal_in(answer)}")
                if not self._is_paused():
                    self.problem = ""
                return answer.status == expected
        except (aiohttp.ClientError, builtins.TimeoutError) as error:
            self._pause(f"{address.host} {_failure_in(error)}")
        return False

    def _client(self) -> aiohttp.ClientSession:
        if self._session is None:
            self._session = aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(limit=CONNECTIONS),
                timeout=aiohttp.ClientTimeout(sock_connect=CONNECT_S, sock_read=SILENCE_S),
                cookie_jar=aiohttp.DummyCookieJar(),
                auto_decompress=False,
                skip_auto_headers=("Accept-Encoding",),
            )
        return self._session

    def _is_paused(self) -> bool:
        return time.monotonic() < self._paused_until_s

    def _pause(self, problem: str) -> None:
        """Ask only the lab for a while. A lab that has no bucket has no problem."""
        if not self._is_paused():
            why = problem or "the lab has no bucket"
            log.info("content comes through the lab, not from its bucket", why=why)
            self.problem = problem
            self._paused_until_s = time.monotonic() + PAUSE_S


async def _refusal_in(answer: aiohttp.ClientResponse) -> str:
    """Describe an answer by its status and by the code in its body, such as ``AccessDenied``."""
    try:
        body = await answer.content.readexactly(_ERROR_BYTES_MAX)
    except asyncio.IncompleteReadError as short:
        body = short.partial
    code = f" ({found[1].decode()})" if (found := _ERROR_CODE.search(body)) else ""
    return f"answered with status {answer.status}{code}"


def _failure_in(error: Exception) -> str:
    """Describe a failed request without the error's own text, which may hold the signed address."""
    match error:
        case aiohttp.ClientConnectorDNSError():
            return "is a name that the guest cannot resolve"
        case aiohttp.ClientConnectorCertificateError():
            return "has a certificate that the guest does not trust"
        case aiohttp.ClientConnectorError() | aiohttp.ConnectionTimeoutError():
            return "cannot be reached from there"
        case builtins.TimeoutError():
            return f"was silent for {SILENCE_S:.0f} s"
        case _:
            return f"broke its answer off ({type(error).__name__})"
