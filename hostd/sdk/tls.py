"""TLS to hosts: whom to trust, and a socket that one thread may read while others write.

``HOSTD_CA`` says whom: the fingerprint of the cluster's CA (``sha256:…``), a file with CA
certificates, or nothing for those that this machine trusts anyway. The CA of a fingerprint is
fetched from the host and counts only if it has that fingerprint; it signs nobody but hosts of its
cluster, so their names need no check.

An ``ssl.SSLSocket`` must not be used by two threads at a time. ``TLSSocket`` waits for the network
outside of the library, and enters it for moments only.
"""

from __future__ import annotations

import hashlib
import os
import socket
import ssl
import threading
from contextlib import suppress
from typing import TYPE_CHECKING

from hostd.errors import ConnectionError, InvalidError
from hostd.sdk.platform.sockets import Socket

if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

PIN = "sha256:"
RECORD_BYTES = 16 * 1024
"""The most that one record holds."""
RECORDS_BYTES = 256 * 1024
"""What is encrypted at a time."""
ANSWER_BYTES_MAX = 64 * 1024


class TLS:
    """How one client checks its hosts."""

    def __init__(self, ca: str | None) -> None:
        """Take the value of ``HOSTD_CA``.

        Raises:
            InvalidError: it is neither a fingerprint nor a file with certificates.
        """
        self._pin = ca.replace(":", "").lower()[6:] if ca and ca.startswith(PIN) else ""
        self._context: ssl.SSLContext | None = None
        if not self._pin:
            try:
                self._context = ssl.create_default_context(cafile=ca or None)
            except OSError as error:
                raise InvalidError(
                    f"HOSTD_CA is {ca!r}, which is no file of certificates: {error}",
                    hint="hostctl host access on a host prints what it must be",
                ) from error

    @property
    def is_pinned(self) -> bool:
        """Whether only the cluster's own hosts are trusted, so that no proxy reads the requests."""
        return bool(self._pin)

    def connect(self, address: tuple[str, int], timeout_s: float) -> TLSSocket:
        """A connection to a host that has proved who it is.

        Raises:
            OSError: it cannot be reached, or could not prove it.
        """
        if self._context is None and (cached := _cached_ca(self._pin)):
            with suppress(ssl.SSLCertVerificationError):  # The host's own CA explains it better.
                sock = _dial(address, timeout_s, context := _trusting(cached))
                self._context = context
                return sock
        if self._context is None:
            certificate = ssl.PEM_cert_to_DER_cert(_offered_ca(address, timeout_s))
            found = hashlib.sha256(certificate).hexdigest()
            if found != self._pin:
                raise ssl.SSLError(
                    0, f"its CA has the fingerprint {PIN}{found}, and HOSTD_CA wants another"
                )
            self._context = _trusting(certificate)
            _cache_ca(found, certificate)
        return _dial(address, timeout_s, self._context)


def _cache_path(pin: str) -> str:
    cache = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    return os.path.join(cache, "hostd", "ca", f"{pin}.der")


def _cached_ca(pin: str) -> bytes:
    """Return the CA certificate with this fingerprint, or nothing. It saves a TLS handshake."""
    with suppress(OSError, ValueError), open(_cache_path(pin), "rb") as file:
        if hashlib.sha256(certificate := file.read(ANSWER_BYTES_MAX)).hexdigest() == pin:
            return certificate
    return b""


def _cache_ca(pin: str, certificate: bytes) -> None:
    with suppress(OSError):  # A missing or torn file only means that the CA is fetched again.
        os.makedirs(os.path.dirname(path := _cache_path(pin)), exist_ok=True)
        with open(path, "wb") as file:
            file.write(certificate)


def _trusting(certificate: bytes) -> ssl.SSLContext:
    context = _context()
    context.load_verify_locations(cadata=certificate)
    context.verify_mode = ssl.CERT_REQUIRED
    return context


def _context() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def _dial(address: tuple[str, int], timeout_s: float, context: ssl.SSLContext) -> TLSSocket:
    plain = socket.create_connection(address, timeout_s)
    try:
        return TLSSocket(plain, context, address[0])
    except BaseException:
        plain.close()
        raise


def _offered_ca(address: tuple[str, int], timeout_s: float) -> str:
    """The CA certificate that a host shows to anybody; worth nothing until it is checked."""
    with _dial(address, timeout_s, _context()) as sock:
        sock.sendall(b"GET /ca.crt HTTP/1.0\r\nHost: hostd\r\n\r\n")
        answer = b""
        while len(answer) < ANSWER_BYTES_MAX and (more := sock.recv(ANSWER_BYTES_MAX)):
            answer += more
    head, _, body = answer.partition(b"\r\n\r\n")
    if b" 200 " not in head[:16]:
        raise ssl.SSLError(
            0, "it has a certificate of its site and no fingerprint: HOSTD_CA must be empty"
        )
    return body.decode("ascii", "replace")


class TLSSocket(Socket):
    """A connected socket whose bytes are encrypted on the way. One thread may read at a time."""

    def __init__(self, plain: socket.socket, context: ssl.SSLContext, host: str) -> None:
        """Take over a connected socket and shake hands."""
        timeout_s = plain.gettimeout()
        super().__init__(plain.family, plain.type, plain.proto, plain.detach())
        self.settimeout(timeout_s)
        self._received, self._sent = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._received, self._sent, server_hostname=host)
        self._state = threading.Lock()
        """Held while the library works, never while somebody waits."""
        self._wire = threading.Lock()
        """Records must arrive in the order in which they were made."""
        try:
            self._wait_for(self._tls.do_handshake, answers=True)
            self._write_out()
        except BaseException:
            self.close()
            raise

    def recv(self, size: int, _flags: int = 0) -> bytes:
        """As of any socket."""
        return self._wait_for(lambda: self._tls.read(size)) or b""

    def recv_into(self, buffer: Any, size: int = 0, _flags: int = 0) -> int:
        """As of any socket."""
        return self._wait_for(lambda: self._tls.read(size or len(buffer), buffer)) or 0

    def send(self, data: Any, _flags: int = 0) -> int:
        """As of any socket."""
        with self._wire:
            with self._state:
                count = self._tls.write(memoryview(data)[:RECORDS_BYTES]) if len(data) else 0
            self._write_out()
        return count

    def sendall(self, data: Any, _flags: int = 0) -> None:
        """As of any socket."""
        view = memoryview(data).cast("B")
        while view:
            view = view[self.send(view) :]

    def encrypt(self, data: bytes) -> bytes:
        """Return the records for data. The caller does the I/O and the locking itself."""
        view = memoryview(data)
        while view:
            view = view[self._tls.write(view) :]
        return self._sent.read()

    def decrypt(self, records: bytes) -> bytes:
        """Take what the caller has received, and return the data of all complete records."""
        self._received.write(records)
        pieces = []
        try:
            while self._received.pending and (piece := self._tls.read(RECORD_BYTES)):
                pieces.append(piece)
        except (ssl.SSLWantReadError, ssl.SSLZeroReturnError):
            pass  # The rest of a record is on its way, or the connection is about to end.
        return b"".join(pieces)

    def _wait_for(self, act: Callable[[], Any], *, answers: bool = False) -> Any:
        """What the library says when enough has arrived; None at the end of the connection."""
        while True:
            with self._state:
                try:
                    return act()
                except ssl.SSLWantReadError:
                    pass
                except (ssl.SSLZeroReturnError, ssl.SSLEOFError):
                    if answers:
                        raise ConnectionError("the host hung up during the TLS handshake") from None
                    return None
            if answers:
                self._write_out()
            data = super().recv(RECORDS_BYTES)
            with self._state:
                if data:
                    self._received.write(data)
                else:
                    self._received.write_eof()

    def _write_out(self) -> None:
        with self._state:
            view = memoryview(self._sent.read())
        while view:
            view = view[super().send(view) :]
