"""The one client for other people's web servers: registries, and what ADD downloads.

Every request uses the site's proxies and certificates, has a limit on silence, and is repeated when
the server is busy (429), ill (5xx) or gone in the middle. A body goes on where it broke off, if the
server can do that; otherwise what is known already is skipped. Addresses are sent as they are
written, since signatures are made over their text.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import re
import ssl
import time
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping
from http import HTTPStatus
from typing import Any
from urllib import request as urllib_request
from urllib.parse import quote, urljoin, urlsplit

import aiohttp
from aiohttp.abc import AbstractResolver, ResolveResult
from aiohttp.resolver import DefaultResolver
from yarl import URL

from hostd.build.content_coding import coding_of, decoded
from hostd.build.site import CA_FILE, Site
from hostd.errors import RegistryError
from hostd.log import get_logger
from hostd.memory import PIECE_BYTES
from hostd.runtime.firewall.firewall import CLOSED_IPV4
from hostd.shared.backoff import backoff_s
from hostd.shared.units import spell_duration

log = get_logger(__name__)

CONNECT_TIMEOUT_S = 15.0
SILENCE_TIMEOUT_S = 30.0
"""A server that says nothing for so long is asked again."""
ANSWER_TIMEOUT_S = 120.0
BODY_BYTES_MAX = 8 << 20
"""Of an answer that is kept in memory; registries allow manifests of 4 MiB."""
ATTEMPTS_MAX = 5
"""In a row without a new byte."""
OUTAGE_S = 600.0
"""A patient download is given up only after so long without a new byte."""
REFUSALS_MAX = 20
"""In a row without a new byte."""
FIRST_PAUSE_S = 0.2
"""Doubled with each attempt."""
PAUSE_MAX_S = 30.0
"""Also of what ``Retry-After`` asks for."""
REDIRECTS_MAX = 10
HEADER_BYTES_MAX = 64 * 1024
"""Of one line of an answer's head: a signed address can be longer than aiohttp's 8 KiB."""
REDIRECTS = frozenset({301, 302, 303, 307, 308})
_CONTENT_RANGE = re.compile(r"bytes (?:(\d+)-\d+|\*)/(?:(\d+)|\*)")
_BUSY = frozenset({408, 429, 500, 502, 503, 504, *range(520, 525)})
"""With 520 to 524, Cloudflare says that the server behind it has not answered properly."""
_CLOSED = [ipaddress.IPv4Network(text) for text in CLOSED_IPV4]
_BROKEN = (aiohttp.ClientError, asyncio.TimeoutError, OSError)
_BROKEN_OR_REFUSED = (*_BROKEN, RegistryError)


def is_reachable_for_steps(address: str, site: Site) -> bool:
    """Whether a build step could reach an address: then ADD may download from there."""
    try:
        ip = ipaddress.IPv4Address(address)
    except ValueError:
        return False
    return address in site.opened or not any(ip in network for network in _CLOSED)


class _Guarded(AbstractResolver):
    """Resolves names to addresses that build steps may reach, too."""

    def __init__(self, is_allowed: Callable[[str], bool]) -> None:
        self._is_allowed = is_allowed
        self._resolver = DefaultResolver()

    async def resolve(self, host: str, port: int = 0, family: Any = 0) -> list[ResolveResult]:
        """The allowed addresses of a host."""
        found = await self._resolver.resolve(host, port, family)
        allowed = [each for each in found if self._is_allowed(each["host"])]
        if not allowed:
            raise OSError(f"{host} has a private address, which builds cannot reach")
        return allowed

    async def close(self) -> None:
        """Free the resolver."""
        await self._resolver.close()


class _Failures:
    """Counts the failures of a download since its last new byte, and decides when it ends."""

    def __init__(self, url: str, on_outage: Callable[[str], None] | None) -> None:
        self.count = 0
        self._url = url
        self._on_outage = on_outage
        self._first_at_s = 0.0

    def add(self, error: Exception, offset: int, status: int, *, has_advanced: bool) -> None:
        """Take one more failure, and raise RegistryError if no attempt shall follow."""
        on_outage, failure, url = self._on_outage, _describe(error), _shown(self._url)
        if isinstance(error, RegistryError):  # Only a silent server of tokens is waited for.
            if on_outage is None or not error.fields.get("is_unavailable"):
                raise error
            failure = error.text
        self.count = 1 if has_advanced else self.count + 1
        if self.count == 1:
            self._first_at_s = time.monotonic()
        if self.count >= ATTEMPTS_MAX:
            left_s = self._first_at_s + OUTAGE_S - time.monotonic()
            is_lasting = isinstance(error, aiohttp.ClientConnectorCertificateError)
            if on_outage is None or left_s <= 0 or is_lasting:
                raise _given_up(f"{url} breaks off after {offset} bytes: {failure}", status)
            on_outage(
                f"waits for the registry at {offset / 1e6:,.1f} MB, for up to"
                f" {spell_duration(left_s)} more: {failure}"
            )
        log.info("download goes on", url=url, offset=offset, failure=failure)


class HTTPClient:
    """A session with the settings of the site; ``async with`` closes it."""

    def __init__(self, site: Site, *, is_guarded: bool = False) -> None:
        self._site = site
        self._is_guarded = is_guarded
        self._proxies = {
            name.lower().removesuffix("_proxy"): value
            for name, value in site.env.items()
            if name.lower().endswith("_proxy") and value
        }
        self._session: aiohttp.ClientSession | None = None

    async def __aenter__(self) -> HTTPClient:
        resolver = _Guarded(self._is_allowed) if self._is_guarded else None
        connector = aiohttp.TCPConnector(ssl=_tls(self._site), resolver=resolver, limit=32)
        timeout = aiohttp.ClientTimeout(
            total=None, sock_connect=CONNECT_TIMEOUT_S, sock_read=SILENCE_TIMEOUT_S
        )
        self._session = aiohttp.ClientSession(
            connector=connector,
            timeout=timeout,
            # Digests and offsets count the bytes of a file, not those of a compressed answer.
            headers={"Accept-Encoding": "identity"},
            auto_decompress=False,
            trust_env=False,
            max_line_size=HEADER_BYTES_MAX,
            max_field_size=HEADER_BYTES_MAX,
        )
        return self

    async def __aexit__(self, *_error: object) -> None:
        if self._session is not None:
            await self._session.close()

    async def addresses(self, url: str) -> list[str]:
        """Where another program may connect for this; none: to a proxy.

        Raises:
            RegistryError: there is no address, or none that builds can reach.
        """
        host = urlsplit(url).hostname or ""
        if self._proxy(url) is not None:
            return []
        resolver = _Guarded(self._is_allowed)
        try:
            return [str(each["host"]) for each in await resolver.resolve(host)]
        except OSError as error:
            raise RegistryError(str(error)) from error
        finally:
            await resolver.close()

    def _is_allowed(self, address: str) -> bool:
        return is_reachable_for_steps(address, self._site)

    def _proxy(self, url: str) -> str | None:
        address = urlsplit(url)
        if urllib_request.proxy_bypass_environment(  # type: ignore[attr-defined]  # absent in typeshed
            address.netloc.rpartition("@")[2], self._proxies
        ) or _is_in_networks(address.hostname or "", self._proxies.get("no", "")):
            return None
        proxy = self._proxies.get(address.scheme) or self._proxies.get("all")
        return proxy if proxy is None or "://" in proxy else f"http://{proxy}"

    @contextlib.asynccontextmanager
    async def once(
        self,
        method: str,
        url: str,
        *,
        headers: Mapping[str, str] | None = None,
        allow_redirects: bool = True,
        **options: Any,
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """One request, one answer, whatever it is.

        Redirects are followed here and not by aiohttp: each address has its own proxy, and must
        pass the guard.
        """
        own = dict(headers or {})
        # A body that is a stream cannot be sent again.
        may_follow = allow_redirects and isinstance(options.get("data", b""), bytes)
        for _ in range(REDIRECTS_MAX + 1):
            async with self._send(method, url, headers=own, **options) as answer:
                location = answer.headers.get("Location")
                if not (may_follow and location and answer.status in REDIRECTS):
                    yield answer
                    return
            before, url = url, joined(url, location)
            options.pop("params", None)
            if _origin(url) != _origin(before):
                own.pop("Authorization", None)
        raise RegistryError(f"{_shown(url)} is redirected too often")

    def _send(
        self, method: str, url: str, **options: Any
    ) -> contextlib.AbstractAsyncContextManager[aiohttp.ClientResponse]:
        assert self._session is not None, "the client is used inside async with"
        try:
            exact = _exact(url)
        except ValueError as error:
            raise RegistryError(f"{url.partition('?')[0][:80]} is no address: {error}") from error
        host = exact.raw_host or ""
        if self._is_guarded and _is_address(host) and not self._is_allowed(host):
            raise RegistryError(f"{host} is a private address, which builds cannot reach")
        return self._session.request(
            method, exact, proxy=self._proxy(url), allow_redirects=False, **options
        )

    async def request(
        self, method: str, url: str, **options: Any
    ) -> tuple[aiohttp.ClientResponse, bytes]:
        """An answer that is neither a busy nor an ill server's, and its body, which is small.

        Raises:
            RegistryError: the server did not answer properly ATTEMPTS_MAX times, or too much.
        """

        async def attempt() -> tuple[aiohttp.ClientResponse, bytes]:
            async with asyncio.timeout(ANSWER_TIMEOUT_S), self.once(method, url, **options) as got:
                return got, await small_body(got)

        return await repeated(attempt, url)

    async def stream(
        self,
        url: str,
        headers: Callable[[], Awaitable[Mapping[str, str]]] | None = None,
        *,
        opened: Callable[[aiohttp.ClientResponse], None] | None = None,
        authorize: Callable[[aiohttp.ClientResponse], Awaitable[bool]] | None = None,
        on_outage: Callable[[str], None] | None = None,
        is_hashed: bool = False,
    ) -> AsyncGenerator[bytes]:
        """A body in pieces; a connection that breaks is made again and goes on where it was.

        Args:
            headers: gives them for each request, since tokens change with time.
            opened: is handed the first proper answer before its body, which comes as it is
                sent: see ``content_coding``.
            authorize: is handed a refusal (401); whether ``headers`` are better ones now.
            on_outage: makes the download patient, and is told why it waits.
            is_hashed: the caller checks the content, so another mirror's ETag or date is no matter.

        Raises:
            RegistryError: the server refuses, does not go on ATTEMPTS_MAX times, or goes on with
                another file.
        """
        offset, refusals = 0, 0
        first: aiohttp.ClientResponse | None = None
        failures = _Failures(url, on_outage)
        while True:
            before, retry_after, status = offset, None, 0
            try:
                async with self._ask_from(
                    url, await headers() if headers else {}, offset
                ) as answer:
                    if answer.status == 401 and authorize is not None:
                        refusals += 1
                        if refusals <= REFUSALS_MAX and await authorize(answer):
                            continue
                    retry_after, status = answer.headers.get("Retry-After"), answer.status
                    if not offset:
                        first = answer
                    assert first is not None, "bytes came with an answer"
                    if not _has_more(answer, first, offset, url, is_hashed=is_hashed):
                        return
                    if opened is not None and not offset:
                        opened(answer)
                    async for piece in _rest(answer, offset):
                        offset += len(piece)
                        yield piece
                    if offset < _span(answer)[1]:
                        raise aiohttp.ClientError("it sends a part only")
                    return
            except _BROKEN_OR_REFUSED as error:
                failures.add(error, offset, status, has_advanced=offset > before)
            # Many tokens expire during an outage.
            refusals = 0 if offset > before or failures.count >= ATTEMPTS_MAX else refusals
            await asyncio.sleep(_pause(failures.count, retry_after))

    def _ask_from(
        self, url: str, headers: Mapping[str, str], offset: int
    ) -> contextlib.AbstractAsyncContextManager[aiohttp.ClientResponse]:
        span = {"Range": f"bytes={offset}-"} if offset else {}
        return self.once("GET", url, headers={**headers, **span})


async def repeated(
    attempt: Callable[[], Awaitable[tuple[aiohttp.ClientResponse, bytes]]], url: str
) -> tuple[aiohttp.ClientResponse, bytes]:
    """The first answer to a request that is neither a busy nor an ill server's.

    Raises:
        RegistryError: none came in ATTEMPTS_MAX attempts.
    """
    failure, retry_after, status = "", None, 0
    for number in range(ATTEMPTS_MAX):
        await asyncio.sleep(_pause(number, retry_after))
        try:
            answer, body = await attempt()
        except _BROKEN as error:
            failure, retry_after, status = _describe(error), None, 0
            continue
        if answer.status not in _BUSY:
            return answer, body
        status, retry_after = answer.status, answer.headers.get("Retry-After")
        failure = f"it answers {status}"
    raise _given_up(f"{_shown(url)} is not available: {failure}", status)


def _given_up(text: str, status: int) -> RegistryError:
    """Return the error for a request whose last attempt got this status, or 0 for no answer."""
    if status != HTTPStatus.TOO_MANY_REQUESTS:
        return RegistryError(text, is_unavailable=True)
    hint = "the server limits the rate of requests: try again later"
    return RegistryError(
        f"{text} (too many requests)", hint=hint, is_rate_limit=True, is_unavailable=True
    )


async def small_body(answer: aiohttp.ClientResponse) -> bytes:
    """All of a body, decoded; RegistryError when it is over BODY_BYTES_MAX."""
    body = bytearray()
    async for piece in decoded(answer.content.iter_chunked(PIECE_BYTES), lambda: answer):
        body += piece
        if len(body) > BODY_BYTES_MAX:
            raise RegistryError(f"{_shown(str(answer.url))} sends over {BODY_BYTES_MAX} bytes")
    return bytes(body)


def joined(url: str, location: str) -> str:
    """Where a redirect leads; RegistryError when that is no address of the web."""
    with contextlib.suppress(ValueError):
        target = urljoin(url, location)
        if _origin(target)[0] in ("http", "https"):
            return target
    raise RegistryError(f"{_shown(url)} is redirected to {location[:80]!r}, which is not http")


def _origin(url: str) -> tuple[str, str | None, int]:
    parts = urlsplit(url)
    return parts.scheme, parts.hostname, parts.port or (443 if parts.scheme == "https" else 80)


def _has_more(
    answer: aiohttp.ClientResponse,
    first: aiohttp.ClientResponse,
    offset: int,
    url: str,
    *,
    is_hashed: bool,
) -> bool:
    """Whether there is a body to read behind an offset; False: the last one broke off at its end.

    Args:
        first: the answer that the bytes before the offset began with.
    """
    if answer.status in _BUSY:
        raise aiohttp.ClientError(f"it answers {answer.status}")
    start, size = _span(answer)
    if answer.status == 416 and offset and {size, _span(first)[1]} <= {-1, offset}:
        return False
    if answer.status not in (200, 206):
        raise RegistryError(f"{_shown(url)} answers {answer.status}")
    if start > offset:
        raise RegistryError(f"{_shown(url)} goes on at byte {start} instead of {offset}")
    if _is_another_file(answer, first) or (not is_hashed and _is_another_version(answer, first)):
        raise RegistryError(f"{_shown(url)} changed while it was downloaded", hint="try again")
    return True


def _span(answer: aiohttp.ClientResponse) -> tuple[int, int]:
    """Where in its file a body begins, and the size of the file; -1 when that is not told."""
    if answer.status == 200:
        return 0, -1 if answer.content_length is None else answer.content_length
    # A server that does not say where it begins is taken to begin where it was asked to.
    asked = answer.request_info.headers.get("Range", "bytes=0-")[len("bytes=") : -1]
    told = _CONTENT_RANGE.fullmatch(answer.headers.get("Content-Range", ""))
    return int((told and told[1]) or asked), int((told and told[2]) or -1)


def _is_another_file(answer: aiohttp.ClientResponse, first: aiohttp.ClientResponse) -> bool:
    sizes = {_span(each)[1] for each in (answer, first)} - {-1}
    return len(sizes) > 1 or coding_of(answer) != coding_of(first)


def _is_another_version(answer: aiohttp.ClientResponse, first: aiohttp.ClientResponse) -> bool:
    name = "ETag" if "ETag" in first.headers else "Last-Modified"
    versions = {each.headers.get(name, "").removeprefix("W/") for each in (answer, first)} - {""}
    return len(versions) > 1


async def _rest(answer: aiohttp.ClientResponse, offset: int) -> AsyncIterator[bytes]:
    """The body behind an offset, whether the server can begin there or not."""
    skipped = offset - _span(answer)[0]
    async for piece in answer.content.iter_chunked(PIECE_BYTES):
        kept = piece[skipped:]
        skipped -= len(piece) - len(kept)
        if kept:
            yield kept


def _pause(attempt: int, retry_after: str | None) -> float:
    asked = float(retry_after) if retry_after and retry_after.isdigit() else 0.0
    return min(PAUSE_MAX_S, max(asked, backoff_s(attempt, 2 * FIRST_PAUSE_S, PAUSE_MAX_S)))


def _describe(error: BaseException) -> str:
    if isinstance(error, asyncio.TimeoutError):
        return f"no answer within {SILENCE_TIMEOUT_S:.0f} s"
    return str(error) or type(error).__name__


def _shown(url: str) -> str:
    """The address without user, password and query."""
    address = urlsplit(url)
    return f"{address.scheme}://{address.netloc.rpartition('@')[2]}{address.path}"


def _exact(url: str) -> URL:
    """An address with what cannot be sent quoted, and all else as it is written."""
    parts = urlsplit(url)
    target = parts.path + (f"?{parts.query}" if parts.query else "")
    quoted = quote(target, safe="%!$&'()*+,/:;=?@[]|", errors="surrogateescape")
    origin = str(URL(f"{parts.scheme}://{parts.netloc}")).rstrip("/")
    return URL(origin + quoted, encoded=True)


def _is_in_networks(host: str, no_proxy: str) -> bool:
    """Whether a host is an address in one of the networks that ``no_proxy`` lists."""
    for entry in no_proxy.split(","):
        with contextlib.suppress(ValueError):
            if ipaddress.ip_address(host) in ipaddress.ip_network(entry.strip(), strict=False):
                return True
    return False


def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def _tls(site: Site) -> ssl.SSLContext:
    context = ssl.create_default_context()
    bundle = site.files.get(CA_FILE)
    if bundle:
        # A bundle that holds something else as well is still a bundle.
        with contextlib.suppress(ssl.SSLError, ValueError):
            context.load_verify_locations(cadata=bundle.decode("utf-8", "replace"))
    return context
