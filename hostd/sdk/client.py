"""A client of a host's API: JSON requests, JSON lines, uploads, WebSockets; TCP or unix socket.

Connections are kept and used again; one that the server closed meanwhile is noticed before it is
used. Errors of the server arrive as the classes of ``hostd.errors``. Safe to share between threads.
A TCP connection is a link (``link/DESIGN.md``), for which a lost network is only a pause.
"""

from __future__ import annotations

import errno
import http.client
import json
import os
import socket
import sys
import threading
from functools import cache, partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Union
from urllib.parse import urlsplit

from hostd import __version__
from hostd.errors import (
    ConnectionError,
    Error,
    InvalidError,
    LinkLostError,
    TimeoutError,
    from_problem,
)
from hostd.sdk import contexts, interrupting, websocket
from hostd.sdk.arguments import refusing
from hostd.sdk.context import is_local
from hostd.sdk.platform.sockets import connect_tcp, connect_unix, is_readable
from hostd.sdk.twin import also_awaited, both
from hostd.sdk.waiting import Wait, as_link, current_deadline_s, finish, readable, send_all, values

if TYPE_CHECKING:
    from collections.abc import Iterator
    from io import BufferedReader
    from typing import IO, Any

    from hostd.sdk.link.dialer import Dialer
    from hostd.sdk.tls import TLS
    from hostd.sdk.waiting import Steps, Stream

DEFAULT_SOCKET = "/run/hostd/hostd.sock"
REQUEST_TIMEOUT_S = 60.0
CONNECT_TIMEOUT_S = 10.0
OPEN_TIMEOUT_S = 90.0
"""For a WebSocket to open. A host gives the SSH server of a busy container 60 s to start."""
REOPEN_TIMEOUT_S = 12.0
"""The same for a caller that tries again, perhaps under another leader."""
LINES_TIMEOUT_S = 3_600.0
"""Between two lines of a stream: a build step may be silent for long."""
UPLOAD_TIMEOUT_S = 600.0
DOWNLOAD_TIMEOUT_S = 300.0
UPLOAD_CHUNK_BYTES = 256 * 1024
BUFFERED_BYTES_MAX = 16 * 1024
"""A body of this size fits into an idle connection's buffer, so sending it does not wait."""
IDLE_CONNECTIONS_MAX = 8
ERROR_BYTES_MAX = 1 << 20
LINE_BYTES_MAX = 64 << 20
PATH_LENGTH_MAX = 8_000
"""With the query; hosts read no longer ones."""
WAIT_S_MAX = 30 * 86_400.0
"""Sockets take no infinite timeout."""
HEARTBEATS_PER_TIMEOUT = 4
"""A timeout limits silence: during long work a host sends ``100 Continue`` as often as asked."""
_REPEATABLE_POSTS = (
    "/api/v1/blobs/missing",
    "/api/v1/builds",
    "/api/v1/builds?local=1",
    "/api/v1/builds?lookup=1",
    "/api/v1/jobs?dry_run=1",
)
"""Like a GET, these do no harm if two hosts get them."""


def _final_status_line(sock: socket.socket, reader: BufferedReader) -> Steps[bytes]:
    """Skip the host's heartbeats. ``http.client`` would block a thread between them."""
    while True:
        yield from readable(sock, reader)
        if not (line := reader.readline(ERROR_BYTES_MAX)).startswith(b"HTTP/1.1 100 "):
            return line
        while reader.readline(ERROR_BYTES_MAX).strip():
            pass


class _Resumed:
    """Gives ``http.client`` the head of a response whose first line has been read."""

    def __init__(self, line: bytes, reader: BufferedReader) -> None:
        self._line = line
        self._reader = reader
        self.close, self.flush = reader.close, int

    def readline(self, limit: int) -> bytes:
        line, self._line = self._line, b""
        return line or self._reader.readline(limit)


class _Connection(http.client.HTTPConnection):
    """HTTP over a socket that the client connects."""

    auto_open = 0

    def __init__(self, host: str = "localhost", port: int | None = None) -> None:
        super().__init__(host, port)
        self.early_answer: BufferedReader | None = None
        """It came before the end of the request, so the connection cannot be used again."""

    def reuse(self) -> bool:
        """Take an idle connection into use, and return False if it is not fit for that."""
        if (link := as_link(self.sock)) is not None:
            return link.reuse()
        # Readable while nothing was asked: the server has closed it.
        return self.sock is not None and not is_readable(self.sock)

    def render(self, method: str, path: str, body: bytes | None, headers: dict[str, str]) -> bytes:
        """Begin a request before there is a socket, and return the bytes that must be sent."""
        pieces: list[bytes] = []
        self.sock = SimpleNamespace(sendall=pieces.append)
        try:
            self.request(method, path, body, headers)
        finally:
            self.sock = None
        return b"".join(pieces)

    def write(
        self,
        method: str,
        path: str,
        body: Union[bytes, Iterator[bytes], None],
        headers: dict[str, str],
    ) -> Steps[None]:
        """Send a request."""
        if isinstance(body, bytes) and len(body) > BUFFERED_BYTES_MAX:
            self.request(method, path, None, {**headers, "Content-Length": str(len(body))})
            yield from send_all(self.sock, body)
        elif body is None or isinstance(body, bytes):
            self.request(method, path, body, headers)
        else:
            self.stream(method, path, body, headers)

    def stream(
        self, method: str, path: str, body: Iterator[bytes], headers: dict[str, str]
    ) -> None:
        """Send a request with a long body, and stop if the host answers first, as to refuse it."""

        def is_answered() -> bool:
            link = as_link(self.sock)
            if self.early_answer is None and (link.is_ready() if link else is_readable(self.sock)):
                # TLS has messages of its own, so a readable socket need not have an answer.
                reader = self.sock.makefile("rb")
                if Wait(0, self.sock, reader).is_over():
                    self.early_answer = reader
                else:
                    reader.close()
            return self.early_answer is not None

        def checked() -> Iterator[bytes]:
            for piece in filter(None, body):
                if is_answered():
                    raise BrokenPipeError
                yield piece

        try:
            self.request(method, path, checked(), headers)
        except OSError:
            if not is_answered():
                raise

    def answer(self) -> Steps[http.client.HTTPResponse]:
        """Wait for the head of the answer to the request that was sent."""
        self._answering = sock = self.sock
        reader = self.early_answer or sock.makefile("rb")
        try:
            status = yield from _final_status_line(sock, reader)
            opened: Any = SimpleNamespace(makefile=lambda _: _Resumed(status, reader))
            self.response_class = lambda _, **more: http.client.HTTPResponse(opened, **more)  # type: ignore[assignment]  # It is only called.
            response = self.getresponse()
            response.fp = reader
            return response
        except BaseException:
            reader.close()
            raise

    def pieces(self, response: http.client.HTTPResponse) -> Stream[bytes]:
        """Yield the body of the answer as it comes, with a wait before each piece."""
        while not response.isclosed() and response.length != 0:
            if response.chunked and response.chunk_left == 0:
                # The line end after a chunk would look like the beginning of the next one.
                response.fp.read(2)
                response.chunk_left = None
            yield from readable(self._answering, response.fp)
            if not (piece := response.read1(UPLOAD_CHUNK_BYTES)):
                if response.length:
                    raise http.client.IncompleteRead(b"", response.length)
                break
            yield piece
        response.read()  # Nothing is left; the connection learns that it is free.


@refusing(
    *("anonymous", "from_access_token", "from_oauth_credentials", "verify"),
    *("get_input_plane_metadata", "get_stub", "is_closed", "stub"),
)
class Client:
    """Talks to one host."""

    def __init__(
        self,
        *,
        socket_path: str | None = None,
        url: str | None = None,
        token: str | None = None,
        ca: str | None = None,
    ) -> None:
        self._socket_path = socket_path
        self._addresses = [] if url is None else [_address(each) for each in url.split(",")]
        """Hosts of one cluster; the first is the one that answered last."""
        self._token = token
        self.was_answered = False
        """Only then can its host have been lost, and is worth waiting for."""
        self.accepts_older_lab = False
        """Only what upgrades or inspects a lab may use one of an earlier release than its own."""
        self._tls: TLS | None = None
        if url is not None and "https:" in url:
            from hostd.sdk.tls import TLS

            if url.count("https:") < len(self._addresses):
                raise InvalidError(
                    f"HOSTD_URL is {url!r}, expected https for all hosts or for none"
                )

            self._tls = TLS(ca)
        self._dialer: Dialer | None = None
        self._idle: list[_Connection] = []
        self._lock = threading.Lock()
        if socket_path is None and url is None:
            self._socket_path = DEFAULT_SOCKET

    @also_awaited
    @classmethod
    def from_credentials(cls, token_id: str = "", token_secret: str = "") -> Client:
        """Return ``from_env()`` for the placeholders that ``import modal`` puts into its variables.

        Raises:
            InvalidError: these are other credentials.
        """
        from hostd.sdk.as_modal import PLACEHOLDER_TOKEN
        from hostd.sdk.modal_names.differences import refusal

        if {token_id, token_secret} != {PLACEHOLDER_TOKEN}:
            raise refusal("Client.from_credentials")
        return cls.from_env()

    @also_awaited
    @classmethod
    def from_env(cls) -> Client:
        """The host that the environment names: HOSTD_URL, else HOSTD_SOCKET, else a context.

        ``HOSTD_CA`` says whom to trust when the address begins with https.

        In a container these lead to its own host, as what that container may do there.
        """
        context = contexts.current() if is_local() else contexts.Context()
        token = os.environ.get("HOSTD_TOKEN") or context.secret()
        url = os.environ.get("HOSTD_URL") or ",".join(context.urls)
        if url:
            return cls(url=url, token=token, ca=os.environ.get("HOSTD_CA") or context.ca)
        return cls(socket_path=os.environ.get("HOSTD_SOCKET") or DEFAULT_SOCKET, token=token)

    @classmethod
    def shared(cls) -> Client:
        """The one client of this process for the host that the environment names now."""
        names = ("HOSTD_TOKEN", "HOSTD_CA", *contexts.VARIABLES)
        # The process: connections must not be shared with a forked child.
        key = (str(os.getpid()), *(os.environ.get(name) for name in names))
        if key not in _shared:
            _shared[key] = cls.from_env()
        return _shared[key]

    @property
    def where(self) -> str:
        """The host as messages name it."""
        if self._addresses:
            scheme = "https" if self._tls is not None else "http"
            return " and ".join(f"{scheme}://{host}:{port}" for host, port in self._addresses)
        return f"unix socket {self._socket_path}"

    @property
    def url(self) -> str:
        """Of the host that answered last; empty for a unix socket."""
        return self.where.partition(" ")[0] if self._addresses else ""

    @property
    def is_of_container(self) -> bool:
        """Whether it speaks with the host of the container that this process runs in."""
        own = os.environ.get("HOSTD_SOCKET", "")
        return "HOSTD_CONTAINER_ID" in os.environ and self._socket_path == own

    @property
    def is_single(self) -> bool:
        """Whether there is only one host to ask."""
        return len(self._addresses) < 2

    def request(
        self,
        method: str,
        path: str,
        body: object = None,
        *,
        timeout: float = REQUEST_TIMEOUT_S,
        key: str = "",
    ) -> Any:
        """One request with a JSON body; the decoded answer. Its attempts share one ``key``.

        Raises:
            Error: what the server's problem document says; ConnectionError when there is no server.
        """
        content = self.request_bytes(method, path, body, timeout=timeout, key=key)
        return json.loads(content) if content else None

    def answer_steps(
        self, method: str, path: str, body: object = None, *, timeout: float = REQUEST_TIMEOUT_S
    ) -> Steps[Any]:
        """``request`` as steps (``waiting.py``), for an answer that may take long."""
        content = yield from self.request_steps(method, path, body, timeout=timeout)
        return json.loads(content) if content else None

    def request_bytes(
        self,
        method: str,
        path: str,
        body: object = None,
        *,
        timeout: float = REQUEST_TIMEOUT_S,
        key: str = "",
    ) -> bytes:
        """``request`` for answers that are not JSON."""
        return finish(self.request_steps(method, path, body, timeout=timeout, key=key))

    def request_steps(
        self,
        method: str,
        path: str,
        body: object = None,
        *,
        timeout: float = REQUEST_TIMEOUT_S,
        key: str = "",
        headers: dict[str, str] | None = None,
    ) -> Steps[bytes]:
        """``request_bytes`` as steps (``waiting.py``), for an answer that may take long."""
        headers = {**_JSON, **(headers or {}), **({"Idempotency-Key": key} if key else {})}
        connection, response = yield from self._send(method, path, _encoded(body), headers, timeout)
        with _Exchange(self, connection, timeout):
            return response.read()

    def lines(
        self,
        method: str,
        path: str,
        body: object = None,
        *,
        timeout: float = LINES_TIMEOUT_S,
    ) -> Iterator[dict[str, Any]]:
        """A request whose answer is JSON lines, given as they come.

        Leaving the iteration closes the connection, which tells the server to stop.
        """
        return values(self.line_steps(method, path, body, timeout=timeout))

    def line_steps(
        self, method: str, path: str, body: object = None, *, timeout: float = LINES_TIMEOUT_S
    ) -> Stream[dict[str, Any]]:
        """``lines`` with the waits between them (``waiting.py``)."""
        connection, response = yield from self._send(method, path, _encoded(body), _JSON, timeout)
        with _Exchange(self, connection, timeout):
            # Not readline: it takes a stream that broke off for one that has ended.
            begun = bytearray()
            for piece in connection.pieces(response):
                if isinstance(piece, Wait):
                    yield piece
                    continue
                begun += piece
                if b"\n" in piece:
                    *whole, begun = begun.split(b"\n")
                    yield from (json.loads(line) for line in whole if line.strip())
                if len(begun) > LINE_BYTES_MAX:
                    raise ConnectionError(f"{self.where} sent a line over {LINE_BYTES_MAX} bytes")
            if begun.strip():
                yield json.loads(begun)

    def chunks(
        self,
        method: str,
        path: str,
        body: bytes | None = None,
        *,
        timeout: float = LINES_TIMEOUT_S,
    ) -> Iterator[bytes]:
        """A request with raw bytes, whose answer is raw bytes, given as they come."""
        return values(self.chunk_steps(method, path, body, timeout=timeout))

    def chunk_steps(
        self, method: str, path: str, body: bytes | None = None, *, timeout: float = LINES_TIMEOUT_S
    ) -> Stream[bytes]:
        """``chunks`` with the waits between them (``waiting.py``)."""
        connection, response = yield from self._send(method, path, body, _BYTES, timeout)
        with _Exchange(self, connection, timeout):
            yield from connection.pieces(response)

    def upload(
        self, path: str, pieces: Iterator[bytes], size: int | None = None, *, method: str = "POST"
    ) -> Any:
        """Send raw bytes, of so many if that is known, which is quicker; the decoded answer."""
        headers = _BYTES if size is None else {**_BYTES, "Content-Length": str(size)}
        connection, response = finish(self._send(method, path, pieces, headers, UPLOAD_TIMEOUT_S))
        with _Exchange(self, connection, UPLOAD_TIMEOUT_S):
            return json.loads(response.read())

    def put_blob(self, digest: str, source: Union[bytes, str]) -> dict[str, Any]:
        """Upload content under its ``sha256:`` digest: bytes, or the path of a file."""
        if isinstance(source, bytes):
            return self._put(digest, source, len(source))
        with open(source, "rb", buffering=0) as file:
            size = os.fstat(file.fileno()).st_size
            return self._put(digest, exactly(file, size), size)

    def get_blob(self, digest: str) -> bytes:
        """The content of a blob."""
        return self.read(f"/api/v1/blobs/{digest}")

    def read(self, path: str) -> bytes:
        """The answer to a GET request, as it is."""
        return self._read_with_header(path, "Content-Type")[0]

    def _read_with_header(self, path: str, header: str) -> tuple[bytes, str | None]:
        connection, response = finish(self._send("GET", path, None, {}, UPLOAD_TIMEOUT_S))
        with _Exchange(self, connection, UPLOAD_TIMEOUT_S):
            return response.read(), response.getheader(header)

    @property
    def memory_path(self) -> str | None:
        """Where a host on this machine shares memory (``hostd/runner/shared.py``)."""
        if self._socket_path is None:
            return None
        return os.path.join(os.path.dirname(self._socket_path), "memory.sock")

    def websocket(self, path: str, *, timeout: float = OPEN_TIMEOUT_S) -> websocket.WebSocket:
        """Open a WebSocket.

        Raises:
            Error: as for ``request``.
        """
        _check_path(path)
        try:
            sock = self._open(path, timeout)
        except OSError as error:
            raise self._unreachable(error) from error
        host = self._addresses[0][0] if self._addresses else "localhost"
        try:
            sock.settimeout(timeout)
            return websocket.connect(sock, host, path, self._headers(self._stated_version()))
        except websocket.HandshakeRefused as refused:
            sock.close()
            raise _problem(refused.status, refused.body) from None
        except socket.timeout as error:
            sock.close()
            raise ConnectionError(
                f"{self.where} did not answer GET {path} in {timeout:g} s",
                hint="the host may be very busy; try again",
            ) from error
        except OSError as error:
            sock.close()
            raise self._unreachable(error) from error
        except BaseException:
            sock.close()
            raise

    @both
    def hello(self) -> None:
        """Make sure that the host answers and knows this client."""
        self.request("GET", "/api/v1/status")

    @also_awaited
    def close(self) -> None:
        """Close the connections that are not in use."""
        with self._lock:
            idle, self._idle = self._idle, []
        for connection in idle:
            connection.close()

    # --- inside -------------------------------------------------------------------------------

    def _put(self, digest: str, body: Union[bytes, Iterator[bytes]], size: int) -> dict[str, Any]:
        headers = {"Content-Type": "application/octet-stream", "Content-Length": str(size)}
        path = f"/api/v1/blobs/{digest}"
        connection, response = finish(self._send("PUT", path, body, headers, UPLOAD_TIMEOUT_S))
        with _Exchange(self, connection, UPLOAD_TIMEOUT_S):
            reply: dict[str, Any] = json.loads(response.read())
        return reply

    def _send(
        self,
        method: str,
        path: str,
        body: Union[bytes, Iterator[bytes], None],
        headers: dict[str, str],
        timeout: float,
    ) -> Steps[tuple[_Connection, http.client.HTTPResponse]]:
        _check_path(path)
        interval_s = min(timeout, REQUEST_TIMEOUT_S) / HEARTBEATS_PER_TIMEOUT
        # A daemon that does not know the header Hostd-Client takes no unit here. So it too refuses
        # the request before it has any effect.
        unit = "" if self.accepts_older_lab else "s"
        headers = {**headers, **self._stated_version(), "Hostd-Heartbeat": f"{interval_s:g}{unit}"}
        connection = self._take()
        try:
            first = b""
            if connection.sock is None:
                if isinstance(body, (bytes, type(None))) and self._goes_first(method, path, body):
                    first = connection.render(method, path, body, self._headers(headers))
                connection.sock = self._open(path, min(timeout, REQUEST_TIMEOUT_S), first)
                # Not over plain TCP: a tunnel accepts connections also when no host is behind it.
                self.was_answered |= self._tls is not None or not self._addresses
            connection.sock.settimeout(min(timeout, WAIT_S_MAX))
            if (linked := as_link(connection.sock)) is not None:
                linked.link.path, linked.link.deadline_s = path, current_deadline_s()
            interrupting.watch(connection.sock)
            if not first:
                yield from connection.write(method, path, body, self._headers(headers))
            response = yield from connection.answer()
            self.was_answered = True
            if (lab_version := response.getheader("Hostd-Version")) != __version__:
                self._refuse_older_lab(lab_version)
            if warning := response.getheader("Hostd-Warning"):
                warn_once(warning)
            if response.status >= 400:
                problem = _problem(response.status, response.read(ERROR_BYTES_MAX))
                problem.daemon_version = lab_version
                raise problem
        except Error:
            connection.close()
            raise
        except socket.timeout as error:
            connection.close()
            raise TimeoutError(
                f"{self.where} did not answer {method} {path} in {timeout:g} s"
            ) from error
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            raise self._unreachable(error) from error
        except BaseException:
            connection.close()
            raise
        return connection, response

    def _stated_version(self) -> dict[str, str]:
        return {} if self.accepts_older_lab else {"Hostd-Client": __version__}

    def _refuse_older_lab(self, lab_version: str | None) -> None:
        """Raise VersionMismatchError if the lab runs an earlier release than this client."""
        if lab_version is None or self.accepts_older_lab:
            return
        from copy import copy

        from hostd.shared import lab_release

        if lab_release.is_newer(__version__, lab_version):
            # Other threads may use this client meanwhile, so a copy asks for the lab's line.
            asker = copy(self)
            asker.accepts_older_lab = True
            ask = partial(asker.request, "GET", "/api/v1/client", timeout=CONNECT_TIMEOUT_S)
            raise lab_release.refusal(lab_version, ask)

    def _headers(self, headers: dict[str, str]) -> dict[str, str]:
        if self._token:
            return {**headers, "Authorization": f"Bearer {self._token}"}
        return headers

    def _goes_first(self, method: str, path: str, body: bytes | None) -> bool:
        """Return whether a request may travel in the handshake of a new link."""
        # A proxy could log the header that holds the request, with the token in it.
        if not (self._token and self._tls is not None and self._tls.is_pinned):
            return False
        is_repeatable = method == "GET" or (method == "POST" and path in _REPEATABLE_POSTS)
        return is_repeatable and len(body or b"") <= BUFFERED_BYTES_MAX

    def _open(self, path: str, timeout_s: float, first: bytes = b"") -> socket.socket:
        """Return a new connection for a request. Over TCP it is a link, if the host has them."""
        if not (self._addresses and self._token):
            return self._connect()
        from hostd.sdk.link.dialer import Dialer

        with self._lock:
            if self._dialer is None or self._dialer.pid != os.getpid():
                self._dialer = Dialer(self)
        return self._dialer.connect(path, timeout_s, first)

    def _connect(self) -> socket.socket:
        if not self._addresses:
            assert self._socket_path is not None
            return connect_unix(self._socket_path, CONNECT_TIMEOUT_S)
        return self._connect_to_any()[0]

    def _connect_to_any(self) -> tuple[socket.socket, tuple[str, int]]:
        failure: OSError | None = None
        for address in tuple(self._addresses):
            try:
                sock = self._connect_to(address, CONNECT_TIMEOUT_S)
            except OSError as error:
                failure = error
                continue
            self._prefer(address)
            return sock, address
        assert failure is not None
        raise failure

    def _connect_to(self, address: tuple[str, int], timeout_s: float) -> socket.socket:
        sock = (connect_tcp if self._tls is None else self._tls.connect)(address, timeout_s)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return sock

    def _prefer(self, address: tuple[str, int]) -> None:
        self._addresses = [address, *(each for each in self._addresses if each != address)]

    def _take(self) -> _Connection:
        with self._lock:
            while self._idle:
                connection = self._idle.pop()
                if connection.reuse():
                    return connection
                connection.close()
        return _Connection(*self._addresses[0]) if self._addresses else _Connection()

    def _give_back(self, connection: _Connection) -> None:
        interrupting.watch(None)
        if (linked := as_link(connection.sock)) is not None:
            linked.rest()
        with self._lock:
            is_usable = connection.sock is not None and connection.early_answer is None
            if is_usable and len(self._idle) < IDLE_CONNECTIONS_MAX:
                self._idle.append(connection)
                return
        connection.close()

    def _unreachable(self, error: Exception) -> ConnectionError:
        if isinstance(error, LinkLostError):
            return LinkLostError(error.text, hint=error.hint, **error.fields)
        reason = getattr(error, "strerror", None) or str(error) or type(error).__name__
        hint = "is the daemon running? HOSTD_URL and HOSTD_SOCKET say where to look"
        if hasattr(error, "verify_code"):  # SSLCertVerificationError, without importing ssl.
            hint = (
                "HOSTD_CA says whom to trust: hostctl host access on a host prints it;"
                " with an invitation, run hostctl login 'LINK'"
            )
        if getattr(error, "errno", None) == errno.EHOSTUNREACH and sys.platform == "darwin":
            hint = (
                "macOS 15 and later answer so until a program may use the local network: allow your"
                " terminal or editor in System Settings > Privacy & Security > Local Network, and"
                " restart it; otherwise check that the host is on"
            )
        if isinstance(error, PermissionError) and not self._addresses:
            reason, hint = _outside_group(reason)
        return ConnectionError(f"hostd at {self.where} cannot be reached: {reason}", hint=hint)


@cache
def warn_once(text: str) -> None:
    """Print a host's warning, such as that the token will expire, once in this process."""
    if text.isprintable():
        print(f"warning: {text}", file=sys.stderr)  # noqa: T201 - it is for the person


def _outside_group(reason: str) -> tuple[str, str]:
    """Why a host's own socket is closed to this user, and the way in."""
    import getpass

    from hostd.sdk.platform.users import group_members

    try:
        user, members = getpass.getuser(), group_members("hostd")
    except (KeyError, OSError):
        return reason, "the socket is for root and the group hostd; others use hostctl login"
    if user in members:
        return f"{user} joined the group hostd after this login began", "log in again: newgrp hostd"
    hint = (
        f"sudo usermod -aG hostd {user} makes an admin, from the next login on;"
        " others get a token from an admin: hostctl token create --user NAME"
    )
    return f"{user} is not in the group hostd", hint


_shared: dict[tuple[Union[str, None], ...], Client] = {}


class _Exchange:
    """An answer that is being read: afterwards the connection is kept, or closed when it broke."""

    def __init__(self, client: Client, connection: _Connection, timeout: float) -> None:
        self._client = client
        self._connection = connection
        self._timeout = timeout

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if error is None:
            self._client._give_back(self._connection)
            return
        self._connection.close()
        if isinstance(error, socket.timeout):
            raise TimeoutError(
                f"{self._client.where} was silent for {self._timeout:g} s"
            ) from error
        if isinstance(error, (OSError, http.client.HTTPException)) and not isinstance(error, Error):
            raise self._client._unreachable(error) from error


_BYTES = {"Content-Type": "application/octet-stream"}
_JSON = {"Content-Type": "application/json", "Accept": "application/json, application/x-ndjson"}


def _address(url: str) -> tuple[str, int]:
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError as error:
        raise InvalidError(f"HOSTD_URL is {url!r}: {error}", hint="https://host:port") from None
    if parts.scheme not in ("http", "https") or not parts.hostname or parts.path not in ("", "/"):
        raise InvalidError(f"HOSTD_URL is {url!r}, expected https://host:port")
    return parts.hostname, port or 7900


def _encoded(body: object) -> bytes | None:
    """A body as JSON, or None when there is none.

    Raises:
        InvalidError: it holds something that JSON has not.
    """
    try:
        return None if body is None else json.dumps(body, allow_nan=False).encode()
    except (TypeError, ValueError) as error:
        raise InvalidError(
            f"the request cannot be written as JSON: {error}",
            hint="one of the arguments is of a type, or a number, that the host cannot be told",
        ) from None


def _check_path(path: str) -> None:
    """Ids and names that none can have end here, not as a connection that breaks.

    Raises:
        InvalidError: it is too long, or not of printable ASCII.
    """
    if len(path) > PATH_LENGTH_MAX or not (path.isascii() and path.isprintable()) or " " in path:
        raise InvalidError(
            f"{path[:80]!r} cannot be asked for, at {len(path)} characters",
            hint=f"an id or name in it has line breaks or the like, or over {PATH_LENGTH_MAX}"
            " characters",
        )


def exactly(file: IO[bytes], size: int) -> Iterator[bytes]:
    """So many bytes of a file, which may grow meanwhile; one that shrank cannot be sent."""
    while size > 0:
        chunk = file.read(min(size, UPLOAD_CHUNK_BYTES))
        if not chunk:
            raise InvalidError(f"file {file.name} changed while it was uploaded: it is shorter")
        size -= len(chunk)
        yield chunk


def _problem(status: int, content: bytes) -> Error:
    """The error that an answer with an error status describes."""
    try:
        problem = json.loads(content)
    except ValueError:
        problem = None
    if isinstance(problem, dict) and "code" in problem:
        return from_problem(problem)
    text = content[:200].decode("utf-8", "replace").strip()
    return Error(f"the server answered with HTTP status {status}: {text or 'no text'}")
