"""The way from one host of the lab to the daemon of a rented machine, through that machine's sshd.

    this daemon ─▶ a port on this loopback ═══ SSH ═══▶ sshd ─▶ the hosts' port on its loopback

What passes is the hosts' own mutual TLS, so the tunnel adds no trust. Large content has an SSH
connection of its own, because heartbeats would otherwise queue behind it. Everything here runs in
threads, since paramiko blocks.
"""

from __future__ import annotations

import io
import socket
import threading
import time
from contextlib import closing, suppress
from dataclasses import dataclass, field

import paramiko

from hostd.cloud.bootstrap.ssh_client import CONNECT_TIMEOUT_S, FAILURES, Client, fingerprint_of
from hostd.errors import AuthError, ConnectionError, Error
from hostd.peer.bulk import GREETING
from hostd.peer.connection import TCP_NOTSENT_LOWAT
from hostd.peer.joining import PORT, parse_address
from hostd.shared.backoff import backoff_s

DAEMON = ("127.0.0.1", PORT)
"""Where the daemon of a rented machine listens."""
SILENCE_S = 30
"""An SSH connection ends when the machine has acknowledged nothing for this long."""
BACK_OFF_S = (1.0, 10.0)
"""The first and the longest pause between two logins that have failed."""
REFUSED_PAUSE_S = 60.0
"""The pause after a refused key is longer, because machines ban addresses that keep trying."""
FAILURE_PAUSE_S = 1.0
"""Whoever dials a guest tries again at once, so a failure is held back for this long."""
FIRST_BYTE_S = 5.0
STREAMS_MAX = 64
PIECE_BYTES = 64 * 1024
QUEUED_BYTES = 128 * 1024
"""The kernel holds about this much for each socket, so urgent frames wait behind little."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Door:
    """The sshd of a rented machine, and the lab's own key to it."""

    address: str
    account: str
    host_key: str
    private_key: str = field(repr=False)

    def log_in(self) -> Client:
        """Return a new connection, which the caller must close.

        Raises:
            AuthError: the machine has another host key, or does not accept the lab's key.
            ConnectionError: its sshd cannot be reached.
        """
        place = parse_address(self.address)
        client = Client(self._refuse_key)
        client.expect_key(place, self.host_key)
        key = paramiko.Ed25519Key(file_obj=io.StringIO(self.private_key))
        try:
            sock = socket.create_connection(place, CONNECT_TIMEOUT_S)
            try:
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, SILENCE_S * 1000)
                sock.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, QUEUED_BYTES)
                client.log_in(self.account, place, key=key, sock=sock)
            except BaseException:
                client.close()
                sock.close()
                raise
        except paramiko.BadHostKeyException as error:
            self._refuse_key(error.key)
        except paramiko.AuthenticationException as error:
            raise AuthError(
                f"the sshd at {self.address} does not accept the lab's key for {self.account}",
                hint="it must allow PubkeyAuthentication, and read ~/.ssh/authorized_keys",
            ) from error
        except (*FAILURES, UnicodeError) as error:
            why = str(error) or "the connection was closed"
            raise ConnectionError(f"the sshd at {self.address} cannot be reached: {why}") from error
        return client

    def _refuse_key(self, key: paramiko.PKey) -> None:
        raise AuthError(f"the sshd at {self.address} has another host key, {fingerprint_of(key)}")

    def open_stream(self, client: Client) -> paramiko.Channel | None:
        """Return a stream to the machine's daemon, or None if nothing listens there.

        Raises:
            AuthError: the sshd forwards no ports.
            ConnectionError: the SSH connection is lost.
        """
        try:
            return client.forward(DAEMON, timeout_s=2 * SILENCE_S)
        except paramiko.ChannelException as error:
            if error.code == paramiko.OPEN_FAILED_CONNECT_FAILED:
                return None
            raise AuthError(
                f"the sshd at {self.address} does not forward ports for {self.account}",
                hint="set AllowTcpForwarding to yes or local in its sshd_config, and reload it",
            ) from error
        except FAILURES as error:
            raise ConnectionError(f"the connection to {self.address} was lost: {error}") from error

    def check(self) -> None:
        """Raise as ``log_in`` and ``open_stream`` do if no tunnel could be made."""
        with closing(self.log_in()) as client:
            self.open_stream(client)

    def give_up_key(self) -> bool:
        """Have the machine delete the lab's key, and return whether it did.

        The sshd answers every command of this key with the one that deletes it (``steps.py``).
        """
        with suppress(Error, *FAILURES), closing(self.log_in()) as client:
            return client.run("true", (), lambda _: None, silence_s=CONNECT_TIMEOUT_S) == 0
        return False


class _Link:
    """One SSH connection, which is made when a stream needs it."""

    def __init__(self, door: Door) -> None:
        self._door = door
        self._lock = threading.Lock()
        self._client: Client | None = None
        self._closed = threading.Event()
        self._failures = 0
        self._failure = ""
        self._retry_at_s = 0.0

    def open_stream(self) -> paramiko.Channel:
        """Return a stream to the machine's daemon, or raise an Error that says why not."""
        client = self._connected()
        try:
            stream = self._door.open_stream(client)
        except ConnectionError:
            # A connection that was idle during a reboot is only found dead when it is used.
            client.close()
            stream = self._door.open_stream(self._connected())
        if stream is None:
            raise ConnectionError(f"the sshd at {self._door.address} answers, but hostd does not")
        return stream

    def _connected(self) -> Client:
        with self._lock:
            if self._client is not None and self._client.is_open:
                return self._client
            if self._closed.is_set() or time.monotonic() < self._retry_at_s:
                raise ConnectionError(self._failure)
            if self._client is not None:
                self._client.close()
            try:
                self._client = self._door.log_in()
            except Error as error:
                self._failures += 1
                self._failure = error.text
                pause_s = backoff_s(self._failures, *BACK_OFF_S)
                if isinstance(error, AuthError):
                    pause_s = REFUSED_PAUSE_S
                self._retry_at_s = time.monotonic() + pause_s
                raise
            self._failures = 0
            if self._closed.is_set():  # ``close`` does not wait for a login that is under way.
                self._client.close()
            return self._client

    def end_pause(self) -> None:
        """Let the next stream log in, although the last login has failed only just."""
        self._retry_at_s = 0.0

    def close(self) -> None:
        """End the connection with all its streams, and make no other."""
        self._closed.set()
        if (client := self._client) is not None:
            client.close()


class Tunnel:
    """Listens on the loopback, and passes each connection on to a rented machine's daemon."""

    def __init__(self, door: Door) -> None:
        self.door = door
        self.problem = ""
        """Why the last connection was not passed on. It is empty if it was."""
        self._control, self._bulk = _Link(door), _Link(door)
        self._room = threading.BoundedSemaphore(STREAMS_MAX)
        self._closed = threading.Event()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, QUEUED_BYTES)
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, name="hostd-tunnel", daemon=True).start()

    def end_pauses(self) -> None:
        """Try again at once, because the cause of the last failure is known to be gone."""
        self._control.end_pause()
        self._bulk.end_pause()

    def close(self) -> None:
        """Stop listening, and end all connections."""
        self._closed.set()
        _shut(self._listener)
        self._control.close()
        self._bulk.close()

    def _accept(self) -> None:
        with self._listener:
            while not self._closed.is_set():
                try:
                    local, _ = self._listener.accept()
                except OSError:  # The tunnel was closed, or this process lacks descriptors.
                    self._closed.wait(FAILURE_PAUSE_S)
                    continue
                if not self._room.acquire(blocking=False):
                    local.close()
                    continue
                threading.Thread(
                    target=self._serve, args=(local,), name="hostd-tunnel", daemon=True
                ).start()

    def _serve(self, local: socket.socket) -> None:
        # This is the root of a thread. Whoever dialled notices a broken connection by itself.
        with local, suppress(*FAILURES):
            try:
                self._pass_on(local)
            finally:
                self._room.release()

    def _pass_on(self, local: socket.socket) -> None:
        local.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        local.settimeout(FIRST_BYTE_S)
        first = local.recv(1, socket.MSG_PEEK)
        if not first:
            return
        local.settimeout(None)
        link = self._bulk if first == GREETING[:1] else self._control
        try:
            stream = link.open_stream()
        except Error as error:
            self.problem = error.text
            self._closed.wait(FAILURE_PAUSE_S)
            return
        self.problem = ""
        back = threading.Thread(
            target=_copy_back, args=(stream, local), name="hostd-tunnel", daemon=True
        )
        back.start()
        try:
            while piece := local.recv(PIECE_BYTES):
                stream.sendall(piece)
        finally:
            _shut(local)
            with suppress(*FAILURES):
                stream.close()
            back.join()


def _copy_back(stream: paramiko.Channel, local: socket.socket) -> None:
    with suppress(*FAILURES):
        while piece := stream.recv(PIECE_BYTES):
            local.sendall(piece)
    _shut(local)


def _shut(sock: socket.socket) -> None:
    """Wake the threads that wait for a socket."""
    with suppress(OSError):
        sock.shutdown(socket.SHUT_RDWR)
