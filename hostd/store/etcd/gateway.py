"""A client of etcd's JSON gateway (``/v3/…``), which goes on to the next endpoint when one fails.

A request may reach etcd more than once, and after its caller gave up: send only what bears that.
"""

from __future__ import annotations

import builtins
import contextlib
import os
import ssl
import time
from collections.abc import AsyncGenerator
from pathlib import Path

import aiohttp
import msgspec

from hostd.config import StoreConfig
from hostd.errors import (
    AuthError,
    ConfigError,
    ConnectionError,
    Error,
    NotFoundError,
    PayloadTooLargeError,
    StorageFullError,
)

SILENT_S = 1.5
"""An endpoint that says nothing for so long is left: the next must be reached within a lease."""
SLOW_S = 20.0
SLOW_FOR_S = 60.0
"""When all endpoints take a request and stay silent, etcd may be slow: for so long, they are given
twice the time, up to SLOW_S. Otherwise a large request might never get through."""
REQUEST_S = 120.0
WATCH_SILENT_S = 60.0
"""A watch without events is made anew, since its connection may be dead."""
_HEADERS = {"Content-Type": "application/json", "Grpc-Metadata-hasleader": "true"}
"""With the second, a member that has no leader refuses at once."""
_SETTINGS = "is etcd running, and are store.endpoints and the certificates right? hostd doctor"
FULL_HINT = "etcdctl compact, etcdctl defrag --cluster, then etcdctl alarm disarm"
COMPACTION_HINT = (
    "start etcd with --auto-compaction-retention=5m and set store.compacts = false;"
    " or give store.user etcd's role root"
)


class Header(msgspec.Struct, frozen=True):
    """Begins each answer."""

    cluster_id: int = 0
    revision: int = 0


class Pair(msgspec.Struct, frozen=True):
    """A key and its value."""

    key: bytes
    value: bytes = b""
    mod_revision: int = 0
    lease: int = 0


class Answer(msgspec.Struct, frozen=True):
    """The fields that we read of any answer. etcd leaves out those that are zero."""

    header: Header
    kvs: list[Pair] = []
    more: bool = False
    succeeded: bool = False
    lease: int = msgspec.field(default=0, name="ID")
    ttl_s: int = msgspec.field(default=0, name="TTL")
    token: str = ""


class Event(msgspec.Struct, frozen=True):
    """A key was written or deleted."""

    kv: Pair


class Events(msgspec.Struct, frozen=True):
    """One message of a watch."""

    events: list[Event] = []
    canceled: bool = False


class Streamed[T](msgspec.Struct, frozen=True):
    """One line of a streamed answer."""

    result: T | None = None
    error: dict[str, object] = {}


class Gateway:
    """The members of one etcd. Use it from the event loop."""

    def __init__(self, config: StoreConfig) -> None:
        """Read the certificates; ConfigError when they are unusable."""
        self._config = config
        self._endpoints = config.urls
        self._tls_made = _changed_at(config)
        self._tls = _tls_context(config)
        self._password = _password(config)
        self._token = ""
        self._patience = SILENT_S, 0.0  # how long, and until when
        self._watched: aiohttp.ClientResponse | None = None
        self._session = aiohttp.ClientSession(headers=_HEADERS, read_bufsize=2**20)
        self.endpoint = self._endpoints[0]
        """The one that is asked first."""

    async def close(self) -> None:
        """End all connections."""
        await self._session.close()

    def leave(self, endpoint: str) -> None:
        """Ask the next endpoint from now on, unless this one was left already."""
        if endpoint == self.endpoint:
            after = self._endpoints.index(endpoint) + 1
            self.endpoint = self._endpoints[after % len(self._endpoints)]
            if self._watched is not None:
                self._watched.close()
        if (changed := _changed_at(self._config)) != self._tls_made:  # They were renewed.
            with contextlib.suppress(ConfigError):  # Half of them, so far.
                self._tls, self._tls_made = _tls_context(self._config), changed

    async def ask[T](self, path: str, request: object, kind: type[T]) -> T:
        """Put a request to one endpoint after the other, until one answers.

        Raises:
            ConnectionError: none did.
            StorageFullError: etcd is over its quota. A write may have happened nevertheless.
            PayloadTooLargeError: the request is over etcd's limit.
            NotFoundError: the lease or the revision is gone.
            AuthError: etcd does not let this host do it.
        """
        failures: dict[str, ConnectionError] = {}
        for _ in self._endpoints:
            endpoint = self.endpoint
            try:
                return await self.ask_one(endpoint, path, request, kind)
            except ConnectionError as error:
                failures[endpoint] = error
                self.leave(endpoint)
        if all(
            isinstance(each.__cause__, aiohttp.SocketTimeoutError) for each in failures.values()
        ):
            self._patience = min(2 * self._silent_s, SLOW_S), time.monotonic() + SLOW_FOR_S
        text = "; ".join(map(str, failures.values()))
        raise ConnectionError(
            f"etcd does not answer: {text}", hint=next(iter(failures.values())).hint
        )

    @property
    def _silent_s(self) -> float:
        return self._patience[0] if time.monotonic() < self._patience[1] else SILENT_S

    async def ask_one[T](self, endpoint: str, path: str, request: object, kind: type[T]) -> T:
        """``ask`` of this endpoint alone."""
        if self._password and not self._token:
            await self._sign_in(endpoint)
        try:
            return await self._exchange(endpoint, path, request, kind)
        except AuthError:
            if not self._password:
                raise
        await self._sign_in(endpoint)  # Tokens end after minutes, and with their member.
        return await self._exchange(endpoint, path, request, kind)

    async def _sign_in(self, endpoint: str) -> None:
        self._token = ""
        request = {"name": self._config.user, "password": self._password}
        self._token = (await self._exchange(endpoint, "auth/authenticate", request, Answer)).token

    async def _exchange[T](self, endpoint: str, path: str, request: object, kind: type[T]) -> T:
        timeout = aiohttp.ClientTimeout(total=REQUEST_S, connect=SILENT_S, sock_read=self._silent_s)
        try:
            async with await self._post(endpoint, path, request, timeout) as response:
                body = await response.read()
            if response.status != 200:
                raise _refusal(endpoint, response.status, body)
            return msgspec.json.decode(body, type=kind, strict=False)
        except Error:
            raise
        except (aiohttp.ClientError, OSError, msgspec.DecodeError) as error:
            raise _unreachable(endpoint, error) from error

    async def _post(
        self, endpoint: str, path: str, request: object, timeout: aiohttp.ClientTimeout
    ) -> aiohttp.ClientResponse:
        return await self._session.post(
            f"{endpoint}/v3/{path}",
            data=aiohttp.BytesPayload(msgspec.json.encode(request)),
            headers={"Authorization": self._token} if self._token else None,
            ssl=self._tls,
            timeout=timeout,
            allow_redirects=False,
        )

    async def watch(self, key: bytes, end: bytes) -> AsyncGenerator[list[Pair]]:
        """Changes of a range from now on; none at first, when it has begun. May end at any time."""
        request = {"create_request": {"key": key, "range_end": end}}
        timeout = aiohttp.ClientTimeout(connect=SILENT_S, sock_read=WATCH_SILENT_S)
        endpoint, line = self.endpoint, bytearray()
        try:
            async with await self._post(endpoint, "watch", request, timeout) as response:
                self._watched = response
                async for chunk in response.content.iter_any():
                    *ends, rest = chunk.split(b"\n")
                    for piece in ends:
                        told = msgspec.json.decode(
                            line + piece, type=Streamed[Events], strict=False
                        )
                        if told.result is None or told.result.canceled or endpoint != self.endpoint:
                            return
                        line.clear()
                        yield [event.kv for event in told.result.events]
                    line += rest
        except aiohttp.ClientError, OSError, msgspec.DecodeError:
            return  # Requests meet the same fault, and tell it.


def _changed_at(config: StoreConfig) -> list[int]:
    try:
        files = (config.ca_bundle, config.certificate, config.key)
        return [os.stat(name).st_ctime_ns for name in files if name]
    except OSError:
        return []


def _tls_context(config: StoreConfig) -> ssl.SSLContext:
    key = "store.ca_bundle"
    try:
        context = ssl.create_default_context(cafile=config.ca_bundle or None)
        if config.certificate:
            key = "store.certificate or store.key"
            context.load_cert_chain(config.certificate, config.key or None, password="")
    except OSError as error:
        raise ConfigError(
            f"{key} cannot be used: {error.strerror or error}",
            hint="expected PEM files, the key without a passphrase",
        ) from error
    return context


def _password(config: StoreConfig) -> str:
    try:
        return Path(config.password_file).read_text().rstrip("\r\n") if config.user else ""
    except (OSError, UnicodeDecodeError) as error:
        raise ConfigError(f"store.password_file cannot be read: {error}") from error


def _unreachable(endpoint: str, error: Exception) -> ConnectionError:
    if isinstance(error, aiohttp.ClientConnectorCertificateError):
        return ConnectionError(
            f"{endpoint} is not trusted: {error.certificate_error}",
            hint="etcd's certificate must name that address, and its CA be in store.ca_bundle",
        )
    if isinstance(error, builtins.TimeoutError):
        return ConnectionError(f"{endpoint} is silent", hint=_SETTINGS)
    return ConnectionError(f"{endpoint}: {str(error) or type(error).__name__}", hint=_SETTINGS)


def _refusal(endpoint: str, status: int, body: bytes) -> Error:
    """The error for an answer that is no success; etcd's errors are known by their words."""
    try:
        text = str(msgspec.json.decode(body, type=dict[str, object])["message"])
    except msgspec.DecodeError, KeyError:
        text = body[:200].decode(errors="replace").strip()
    if "database space exceeded" in text:
        return StorageFullError("etcd is over its quota and takes no writes", hint=FULL_HINT)
    if "request is too large" in text or "larger than max" in text:
        return PayloadTooLargeError(f"etcd refuses a request: {text}")
    if "lease not found" in text or "has been compacted" in text:
        return NotFoundError(text)
    if "handshake failed" in text:  # The gateway is a client of its own member.
        hint = "etcd's own certificate must be valid for clients too, and by a CA that etcd trusts"
        return ConnectionError(f"{endpoint}: {text}", hint=hint)
    if status in (401, 403) or any(word in text for word in ("auth", "user name", "CommonName")):
        return AuthError(
            f"etcd refuses this host: {text}",
            hint="with etcd's authentication on, set store.user and store.password_file, give that"
            " user readwrite on store.prefix, and use a certificate without a common name",
        )
    hint = "is it a client URL of etcd, with enable-grpc-gateway?" if status == 404 else _SETTINGS
    return ConnectionError(f"{endpoint}: {text or status}", hint=hint)
