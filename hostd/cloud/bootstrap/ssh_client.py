"""The SSH client that ``hostctl host add`` and the bootstrap of cloud instances share.

The caller decides which machine it trusts, and words the failures for its own users. A machine
whose key is refused gets neither a credential nor a command. All methods but ``close`` block.
"""

from __future__ import annotations

import base64
import hashlib
import logging
import socket
from collections.abc import Callable, Iterable
from pathlib import Path

import paramiko

PORT = 22
CONNECT_TIMEOUT_S = 15.0
FAILURES = (OSError, EOFError, paramiko.SSHException)
"""A connection that cannot be made, or that is lost, raises one of these."""

# paramiko logs a traceback for each connection that ends early; here that is raised as well.
logging.getLogger(__name__).setLevel(logging.CRITICAL)


def fingerprint_of(key: paramiko.PKey) -> str:
    """A key as ssh(1) shows it."""
    digest = hashlib.sha256(key.asbytes()).digest()
    return "SHA256:" + base64.b64encode(digest).decode().rstrip("=")


def _name_of(address: tuple[str, int]) -> str:
    """Return the name of a machine in a file of known hosts."""
    host, port = address
    return host if port == PORT else f"[{host}]:{port}"


def marked(lines: Iterable[str], mark: str) -> list[str]:
    """Return what a script printed after a mark such as ``error`` or ``hint``, line by line."""
    return [line.removeprefix(f"{mark}: ") for line in lines if line.startswith(f"{mark}: ")]


class Client(paramiko.MissingHostKeyPolicy):  # type: ignore[misc]  # paramiko has no types
    """One connection to one machine. Its owner must close it, also after a failed login."""

    def __init__(
        self, check_key: Callable[[paramiko.PKey], None], *, known: Path | None = None
    ) -> None:
        """Prepare the connection.

        Args:
            check_key: gets the key of a machine that is not known, and raises to refuse it.
            known: a file that remembers accepted keys; the user's known_hosts is read with it.
                Without it, no machine is known and none is remembered.
        """
        self._check_key = check_key
        self._known = known
        self._client = paramiko.SSHClient()
        self._client.set_log_channel(__name__)
        self._client.set_missing_host_key_policy(self)

    def expect_key(self, address: tuple[str, int], host_key: str) -> None:
        """Know the machine by this key. Of its several keys, the machine is asked for this one."""
        key = paramiko.hostkeys.HostKeyEntry.from_line(f"machine {host_key}").key
        self._client.get_host_keys().add(_name_of(address), key.get_name(), key)

    def known_fingerprints(self, address: tuple[str, int]) -> list[str]:
        """Return the fingerprints of the keys by which a machine is known already."""
        keys = paramiko.HostKeys()
        for path in (Path("~/.ssh/known_hosts").expanduser(), self._known):
            if self._known is not None and path is not None and path.exists():
                keys.load(str(path))
        return [fingerprint_of(each) for each in (keys.lookup(_name_of(address)) or {}).values()]

    @property
    def host_key(self) -> str:
        """The key that the machine has shown, in OpenSSH's format."""
        key = self._transport().get_remote_server_key()
        return f"{key.get_name()} {key.get_base64()}"

    @property
    def is_open(self) -> bool:
        """Whether the connection has been made, and is not known to have ended."""
        transport = self._client.get_transport()
        return transport is not None and bool(transport.is_active())

    def log_in(
        self,
        user: str,
        address: tuple[str, int],
        *,
        password: str | None = None,
        key: paramiko.PKey | None = None,
        sock: socket.socket | None = None,
        with_own_keys: bool = False,
    ) -> None:
        """Connect, check the machine's key and log in.

        Args:
            key: the first key to offer.
            with_own_keys: then offer the agent's keys, and those in ``~/.ssh``.
            sock: a socket that is already connected to the address.

        Raises:
            paramiko.BadHostKeyException: a known machine has another key.
            paramiko.AuthenticationException: the machine does not let the user in.
        """
        if self._known is not None:
            self._client.load_system_host_keys()
            if self._known.exists():
                self._client.load_host_keys(str(self._known))
        try:
            self._client.connect(
                *address,
                user,
                password,
                pkey=key,
                sock=sock,
                timeout=CONNECT_TIMEOUT_S,
                allow_agent=with_own_keys,
                look_for_keys=with_own_keys,
            )
        except paramiko.BadHostKeyException, paramiko.AuthenticationException:
            raise
        except paramiko.SSHException as error:
            # Without a usable key, paramiko raises no AuthenticationException.
            transport = self._client.get_transport()
            if transport is not None and transport.is_active() and transport.session_id:
                raise paramiko.AuthenticationException(str(error)) from error
            raise
        # paramiko's own waits end only with the connection.
        self._transport().set_keepalive(CONNECT_TIMEOUT_S)

    def login_methods(self, user: str) -> list[str]:
        """After a refused login, return the methods that the machine takes, if it still answers."""
        try:
            self._transport().auth_none(user)  # RFC 4252, section 5.2
        except paramiko.BadAuthenticationType as refusal:
            return list(refusal.allowed_types)
        except FAILURES:
            pass  # sshd hangs up after too many attempts.
        return []

    def missing_host_key(self, client: paramiko.SSHClient, name: str, key: paramiko.PKey) -> None:
        """Check and remember the key of a machine that is not known. paramiko calls this."""
        self._check_key(key)
        if self._known is not None:
            self._known.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            client.get_host_keys().add(name, key.get_name(), key)
            client.save_host_keys(str(self._known))

    def run(
        self,
        command: str,
        stdin: Iterable[bytes],
        output: Callable[[bytes], None],
        *,
        silence_s: float | None = None,
    ) -> int:
        """Run a command, pass on its standard output and error, and return its exit status.

        Raises:
            TimeoutError: the command neither read nor printed for ``silence_s``.
            EOFError: the connection ended before the command did.
        """
        with self._transport().open_session(timeout=CONNECT_TIMEOUT_S) as channel:
            channel.settimeout(silence_s)
            channel.set_combine_stderr(True)
            channel.exec_command(command)
            try:
                for piece in stdin:
                    channel.sendall(piece)
                channel.shutdown_write()
            except OSError:
                # A closed channel means that the command has ended early; its output says why.
                if not channel.closed:
                    raise
            while piece := channel.recv(65_536):
                output(piece)
            channel.status_event.wait(silence_s)
            if channel.exit_status < 0:
                raise EOFError("the connection ended before the command did")
            return int(channel.exit_status)

    def forward(self, address: tuple[str, int], *, timeout_s: float) -> paramiko.Channel:
        """Return a stream to a TCP port, which the machine's sshd dials.

        Raises:
            paramiko.ChannelException: the sshd may not dial it, or nothing listens there.
        """
        origin = ("127.0.0.1", 0)
        return self._transport().open_channel("direct-tcpip", address, origin, timeout=timeout_s)

    def close(self) -> None:
        """End the connection. A call that blocks in another thread then fails."""
        self._client.close()

    def _transport(self) -> paramiko.Transport:
        if (transport := self._client.get_transport()) is None:
            raise EOFError("the connection is closed")
        return transport
