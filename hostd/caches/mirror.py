"""The HTTP server that containers have as their ``HF_ENDPOINT``.

For each file it first asks the hub with the client's own token, so the hub alone decides who gets
what. Only then is the content looked for in the lab. No request can add anything to the cache but
what the daemon has downloaded itself.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator
from dataclasses import dataclass, field
from typing import Final

from aiohttp import web

from hostd.caches.answers import Answers
from hostd.caches.download import TRIES_MAX, Download
from hostd.caches.hub import Answer, Hub, HubFile, file_of, is_file_path
from hostd.caches.link_rules import LinkRules
from hostd.caches.relay import for_client, relay
from hostd.caches.supply import Supply
from hostd.errors import BlobCorruptError, BlobError, ConnectionError, Error, StorageFullError
from hostd.fs.fetching.away import HolderAwayError
from hostd.ids import Digest
from hostd.proxy import cut_off
from hostd.runner.hub_addresses import DOWNLOAD_MARK

HTTP_BYTES_MAX: Final = 50 * 1000**3
"""huggingface_hub gets a larger file only by Xet, the hub's own protocol, so that is not cached."""
INTERIM_EVERY_S, INTERIMS_MAX = 5.0, 90
"""Clients wait 10 s for a byte, and some take no more than 100 interim responses."""
WAIT_S: Final = INTERIM_EVERY_S * INTERIMS_MAX
OFFER_S, OFFERS_MAX = 60.0, 10_000
FORM_BYTES_MAX: Final = 1 << 16
_REPOSITORY: Final = r"/api/(?:models|datasets|spaces|kernels)/[\w.-]+(?:/[\w.-]+)?"
_LISTING: Final = re.compile(
    rf"{_REPOSITORY}(?:/refs|/auth-check|/(?:revision|tree|commits)/.+)?|/v2/.+/manifests/[^/]+",
    re.ASCII,
)
"""The questions that clients ask before they download. llama.cpp asks for refs or a manifest."""
_LISTING_BY_POST: Final = re.compile(rf"{_REPOSITORY}/paths-info/.+", re.ASCII)
_CONDITIONS: Final = ("If-None-Match", "If-Match", "If-Modified-Since", "If-Unmodified-Since")
_PASSED_ON: Final = (
    *("content-disposition", "ratelimit", "ratelimit-policy", "x-hf-warning", "x-linked-etag"),
    *("x-linked-size", "x-request-id"),
)


@dataclass(slots=True)
class _Offer:
    """The version that a client's HEAD was told. Its GET must get it, even if a branch moves."""

    file: HubFile
    answer: Answer
    ends_s: float = 0.0
    is_in_parts: bool = False
    """The client downloads the whole file in ranges, many at a time."""
    download: Download | None = None
    """The client has read from this one."""

    def check_sound(self) -> None:
        """A client that has a part of a damaged download must not add the rest of a sound one."""
        if self.download is not None and isinstance(self.download.error, BlobCorruptError):
            raise self.download.error

    def part_for(self, header: str) -> range | None:
        """Return the bytes of a ``Range`` that belongs to a download of the whole file.

        Whoever reads only parts, as a streamed data set does, wants no whole download. hf_transfer
        is known by its first request, which asks for one byte in order to learn the size.
        """
        self.is_in_parts |= header == "bytes=0-0"
        found = re.fullmatch(r"bytes=(\d{1,15})-(\d{0,15})", header)
        if found is None or (found[2] and not self.is_in_parts):
            return None
        size = self.file.size_bytes
        return range(int(found[1]), min(int(found[2] or size) + 1, size)) or None


@dataclass(kw_only=True)
class Mirror:
    """Answers the requests of containers, on the event loop."""

    url: str
    """As containers reach it."""
    hub: Hub
    answers: Answers
    supply: Supply
    rules: LinkRules
    takes_link: Callable[[str, HubFile], bool]
    """Tells whether the container with this address has its cache where a link can be made."""
    link: Callable[[str, HubFile, Digest], Awaitable[None]]
    """Puts a file into the cache of the container with this address, if that can be done."""
    _offers: dict[tuple[str, str, str], _Offer] = field(default_factory=dict)

    async def handle(self, request: web.Request) -> web.StreamResponse:
        """Answer one request."""
        if not request.raw_path.startswith("/") or {".", ".."} & set(request.path.split("/")):
            return refusal(400, "the path must be absolute and free of dot segments")
        path, is_plain = request.rel_url.raw_path, request.query.keys() <= {"download"}
        is_plain = is_plain and not any(name in request.headers for name in _CONDITIONS)
        try:
            await self.hub.open()
            if request.method in ("GET", "HEAD") and is_plain and is_file_path(path):
                serve = self._describe if request.method == "HEAD" else self._send
                response = await serve(request, path)
            elif _asks_for_listing(request, path):
                response = await self._list(request)
            else:
                response = None
            return await relay(request, self.hub, self.url) if response is None else response
        except Error as error:
            return refusal(502, error.text)

    async def _list(self, request: web.Request) -> web.Response:
        headers, form = _credentials(request), b""
        if request.method == "POST":
            headers["Content-Type"], form = request.content_type, await request.read()
        answer = await self.answers.ask(request.raw_path, headers, form)
        if not form and b'"xetHash"' in answer.body:
            body = await asyncio.to_thread(_without_xet, answer.body)
            answer = Answer(answer.status, answer.headers, body)
        return self._repeat(request, answer)

    def _repeat(self, request: web.Request, answer: Answer) -> web.Response:
        asked = self.hub.address(request.raw_path)
        headers = for_client(answer.status, answer.headers.items(), asked, self.hub.url, self.url)
        return web.Response(status=answer.status, headers=headers, body=answer.body)

    async def _describe(self, request: web.Request, path: str) -> web.StreamResponse | None:
        """Answer HEAD, after a large file that the lab has is linked. None: relay the request."""
        client, credentials = request.remote or "", _credentials(request)
        answer = await self.answers.ask(path, credentials)
        if answer.status >= 400:
            return self._repeat(request, answer)
        if (file := _cacheable(path, answer)) is None:
            return None
        with _keeping_alive(request):
            if self.takes_link(client, file) and await self.rules.may_link(file, credentials):
                if DOWNLOAD_MARK in request.headers.get("User-Agent", ""):
                    digest = await self.supply.obtain(file, client, wait_s=WAIT_S, may_follow=False)
                else:  # It may only ask whether the file exists, which must wait for no transfer.
                    digest = await asyncio.to_thread(self.supply.index.use, file.key)
                if digest is not None:
                    await self.link(client, file, digest)
        self._offer(request, offer := _Offer(file, answer))
        return web.StreamResponse(headers=_headers(offer, None))

    def _offer(self, request: web.Request, offer: _Offer) -> None:
        key = _offer_key(request)
        offer.ends_s = time.monotonic() + OFFER_S
        self._offers.pop(key, None)
        self._offers[key] = offer
        while len(self._offers) > OFFERS_MAX:
            del self._offers[next(iter(self._offers))]

    async def _send(self, request: web.Request, path: str) -> web.StreamResponse | None:
        """Answer GET with the file or a part. None: relay the request."""
        offer = self._offers.pop(_offer_key(request), None)
        offer = offer if offer is not None and offer.ends_s > time.monotonic() else None
        part = None
        if "Range" in request.headers:
            if offer is None or (part := offer.part_for(request.headers["Range"])) is None:
                return None
            self._offer(request, offer)  # Its other parts and further tries must not reach the hub.
        elif offer is not None:
            offer = _Offer(offer.file, offer.answer)  # It starts over.
        if offer is None:
            answer = await self.answers.ask(path, _credentials(request))
            if answer.status >= 400:
                return await self._refuse(request, answer)
            if (file := _cacheable(path, answer)) is None:
                return None
            offer = _Offer(file, answer)
        try:
            return await self._deliver(request, offer, part)
        except StorageFullError:
            return None

    async def _refuse(self, request: web.Request, answer: Answer) -> web.StreamResponse:
        """Answer GET after the hub has refused HEAD. Only the hub knows the body of its refusal."""
        if answer.status != 429:
            with contextlib.suppress(ConnectionError):
                return await relay(request, self.hub, self.url)
        return self._repeat(request, answer)

    async def _deliver(
        self, request: web.Request, offer: _Offer, part: range | None
    ) -> web.StreamResponse | None:
        """Send a file, or the hub's refusal of this client's own token. None: relay the request."""
        client, file, credentials = request.remote or "", offer.file, _credentials(request)
        offset = 0 if part is None else part.start
        for _ in range(TRIES_MAX):
            with _keeping_alive(request):
                digest = await self.supply.obtain(file, client, wait_s=WAIT_S, may_follow=True)
            offer.check_sound()
            if digest is not None:
                end = file.size_bytes if part is None else part.stop
                pieces = self.supply.fetcher.stream(digest, file.size_bytes, offset, end)
                try:
                    return await self._stream(request, offer, part, pieces)
                except BlobError, HolderAwayError:
                    continue  # The copy was damaged, and is in quarantine. The hub has the file.
            with self.supply.download(file, credentials) as (download, descriptor):
                offer.download = download
                pieces = download.follow(descriptor, offset)
                try:
                    return await self._stream(request, offer, part, pieces)
                except ConnectionError:
                    if download.refusal is None:
                        raise
                    if download.token == credentials.get("Authorization", ""):
                        self._offer(request, offer)
                        return self._repeat(request, download.refusal)
        return None

    async def _stream(
        self,
        request: web.Request,
        offer: _Offer,
        part: range | None,
        pieces: AsyncGenerator[bytes],
    ) -> web.StreamResponse:
        """Send the pieces. An error before the first is raised, and a later one cuts the reply."""
        response = web.StreamResponse(
            status=200 if part is None else 206, headers=_headers(offer, part)
        )
        async with contextlib.aclosing(pieces):
            with _keeping_alive(request):
                piece = await anext(pieces, b"")
            # huggingface_hub leaves this reply unread when it hands the file to hf_transfer.
            self._offer(request, offer)
            left = offer.file.size_bytes if part is None else len(part)
            try:
                await response.prepare(request)
                while piece:
                    await response.write(piece[:left])
                    left -= min(left, len(piece))
                    piece = await anext(pieces, b"") if left else b""
            except Error, OSError:
                cut_off(request)
            finally:
                if left or offer.is_in_parts:
                    self._offer(request, offer)  # The client will ask for the rest.
                elif self._offers.get(_offer_key(request)) is offer:
                    del self._offers[_offer_key(request)]
        return response


def refusal(status: int, text: str) -> web.Response:
    """Return an error in the form whose text huggingface_hub shows."""
    message = f"hostd's cache of models: {text}"
    header = message.encode("ascii", "backslashreplace").decode()
    headers = {"X-Error-Message": re.sub(r"[^ -~]", " ", header)}
    return web.json_response({"error": message}, status=status, headers=headers)


def _asks_for_listing(request: web.Request, path: str) -> bool:
    if request.method == "POST" and 0 < (request.content_length or 0) <= FORM_BYTES_MAX:
        return _LISTING_BY_POST.fullmatch(path) is not None
    return request.method == "GET" and _LISTING.fullmatch(path) is not None


def _credentials(request: web.Request) -> dict[str, str]:
    """Return the only headers that go to the hub with a question whose answer is remembered."""
    names = ("Authorization", "User-Agent")
    return {name: request.headers[name] for name in names if name in request.headers}


def _offer_key(request: web.Request) -> tuple[str, str, str]:
    return request.remote or "", request.headers.get("Authorization", ""), request.rel_url.raw_path


def _cacheable(path: str, answer: Answer) -> HubFile | None:
    file = file_of(path, answer)
    return file if file is not None and file.size_bytes <= HTTP_BYTES_MAX else None


def _headers(offer: _Offer, part: range | None) -> dict[str, str]:
    """Describe a file without the hub's headers for Xet, with which a client would pass us by."""
    file, size, theirs = offer.file, offer.file.size_bytes, offer.answer.headers
    kind = theirs.get("content-type") if offer.answer.status == 200 else None
    return {
        **{name: theirs[name] for name in _PASSED_ON if name in theirs},
        "Accept-Ranges": "bytes",
        "Content-Length": str(size if part is None else len(part)),
        "Content-Type": kind or "application/octet-stream",
        "ETag": f'"{file.etag}"',
        "X-Repo-Commit": file.commit,
        **({"Content-Range": f"bytes {part[0]}-{part[-1]}/{size}"} if part else {}),
    }


def _without_xet(listing: bytes) -> bytes:
    """Take the Xet hashes out of a listing: a client that knows one sends no HEAD for the file."""
    try:
        entries = json.loads(listing)
        for entry in entries:
            if entry.get("size", 0) <= HTTP_BYTES_MAX:
                entry.pop("xetHash", None)
    except ValueError, TypeError, AttributeError:  # It is no list of files.
        return listing
    return json.dumps(entries).encode()


@contextlib.contextmanager
def _keeping_alive(request: web.Request) -> Iterator[None]:
    """Send ``100 Continue`` now and then while the block runs, so that the client goes on waiting.

    Clients skip interim responses (RFC 9110, 15.2), and their timeouts apply to each read.
    """
    timer: asyncio.TimerHandle
    loop, sent = asyncio.get_running_loop(), 0

    def send() -> None:
        nonlocal timer, sent
        sent += 1
        if request.transport is not None and request.version >= (1, 1) and sent <= INTERIMS_MAX:
            request.transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")
            timer = loop.call_later(INTERIM_EVERY_S, send)

    timer = loop.call_later(INTERIM_EVERY_S, send)
    try:
        yield
    finally:
        timer.cancel()
