"""Carries NFS between the network namespace of a client and that of a volume's server.

    relay_program.py client|server DIRECTORY

This program outlives the daemon, and uses only the standard library so that it starts quickly. The
daemon steers it through the JSON file ``orders`` in the directory, and ends it by deleting that.

A client's connection begins with a greeting that names the volume and the container. It goes to the
hosts' port, where the daemon hands the socket to the server, and mutual TLS follows. On the
volume's own host it goes to the server's Unix socket, without TLS.
"""

from __future__ import annotations

import contextlib
import ctypes
import functools
import json
import mmap
import os
import select
import signal
import socket
import ssl
import struct
import sys
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

NFS_ADDRESS = ("127.0.0.1", 2049)
MAGIC, GREETING_BYTES = b"live/1", 128
ORDERS, NAMESPACE, SOCKET, WAITING = "orders", "net", "socket", "waiting"
"""Names in the directory. A client keeps ``waiting`` there while it cannot reach its server."""
HOLD_SOCKET = "hold"
"""The server passes nothing on while the daemon has a connection to this socket."""
HOLD_S_MAX = 120.0
BUFFER_BYTES, RECORD_BYTES = 256 * 1024, 16 * 1024
POLL_S, REDIAL_S, DIAL_S = 0.25, 1.0, 10.0
SILENCE_S = 12
"""A link counts as lost when the other kernel has acknowledged nothing for so long."""
LAST_REFUSALS_S = 120.0
CONNECTIONS = 4
"""Each mount has so many, because one core encrypts less than a fast link carries."""
CONNECTIONS_MAX = 2_048 * CONNECTIONS
_PR_SET_PDEATHSIG, _PR_SET_IO_FLUSHER, _CLONE_NEWNET = 1, 57, 0x4000_0000
_WOULD_BLOCK = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)
_LAST_FRAGMENT = 1 << 31
_SYSTEM_ERROR = struct.pack(">5I", 1, 0, 0, 0, 5)
"""An accepted RPC reply with an empty verifier and the status SYSTEM_ERR (RFC 5531)."""
_COMPOUND_CALL = struct.pack(">5I", 0, 2, 100_003, 4, 1)
"""What follows the id of an RPC call to the procedure COMPOUND of NFS 4."""
_OPEN, _PUTFH, _SEQUENCE = 18, 22, 53
_SEQUENCE_BYTES = 32
_ACCESS_MODES, _WANT_NO_DELEGATION = 0x3, 0x400
_HEAD_BYTES = 1_024
"""An OPEN's access mode lies within so many bytes, also with the longest credentials and handle."""
_WORD = struct.Struct(">I")
_libc = ctypes.CDLL(None, use_errno=True)

Orders = dict[str, Any]


class _Direction:
    """Moves bytes one way between two sockets that do not block."""

    def __init__(self, source: socket.socket, target: socket.socket) -> None:
        # The wrappers of the ssl module cost more than encrypting a small request does.
        self._session = getattr(source, "_sslobj", None)
        self._receive: Callable[[memoryview], int] = source.recv_into
        self._send = session.write if (session := getattr(target, "_sslobj", None)) else target.send
        self._encrypted = target if session else None
        self._buffer = memoryview(bytearray(BUFFER_BYTES))
        self.unsent = self._buffer[:0]

    def move(self) -> None:
        """Send what is left over, or else what has arrived. Raises EOFError at the source's end."""
        try:
            if not self.unsent:
                size = (
                    self._decrypt(self._session) if self._session else self._receive(self._buffer)
                )
                if not size:
                    raise EOFError
                self.unsent = self._buffer[:size]
            if self._encrypted is not None and len(self.unsent) > RECORD_BYTES:
                self._send_corked(self._encrypted)
            while self.unsent:
                self.unsent = self.unsent[self._send(self.unsent) :]
        except _WOULD_BLOCK:
            pass

    def _send_corked(self, target: socket.socket) -> None:
        """Let the kernel join the records, each of which would be a segment of its own."""
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
        try:
            while self.unsent:
                self.unsent = self.unsent[self._send(self.unsent) :]
        finally:
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 0)

    def _decrypt(self, session: Any) -> int:
        """Read whole records only, so that OpenSSL keeps nothing of which poll would not tell."""
        size: int = session.read(RECORD_BYTES, self._buffer)
        last = size
        try:
            while last == RECORD_BYTES and size < BUFFER_BYTES:
                last = session.read(RECORD_BYTES, self._buffer[size:])
                size += last
        except _WOULD_BLOCK:
            pass
        return size


class Requests(_Direction):
    """Moves the requests of the kernel's client, and makes each OPEN decline a delegation.

    nfsd recalls a delegation only once. If the holder's link is down at that moment, all others
    wait for the file until nfsd revokes the delegation minutes later, and with it the holder's
    locks. Neither a mount nor an export has an option against delegations.
    """

    def __init__(self, source: socket.socket, target: socket.socket) -> None:
        super().__init__(source, target)
        self._source = source
        self._receive = self._receive_requests
        self._incomplete_head = b""
        self._rest_bytes = 0
        """How much is still to come of a request whose head has been passed on."""

    def _receive_requests(self, buffer: memoryview) -> int:
        held = len(self._incomplete_head)
        buffer[:held] = self._incomplete_head
        size = held + self._source.recv_into(buffer[held:])
        if size == held:
            raise EOFError
        start = self._rest_bytes
        while start + 4 <= size:  # Linux sends each request as one fragment, after its length.
            length = _WORD.unpack_from(buffer, start)[0] & ~_LAST_FRAGMENT
            head_end = start + 4 + min(length, _HEAD_BYTES)
            if head_end > size:
                break
            _decline_delegation(buffer[start + 4 : head_end])
            start += 4 + length
        self._incomplete_head = bytes(buffer[start:size])
        self._rest_bytes = max(start - size, 0)
        if not start:
            raise BlockingIOError
        return min(start, size)


def _decline_delegation(request: memoryview) -> None:
    """Set OPEN4_SHARE_ACCESS_WANT_NO_DELEG (RFC 8881, 18.16.3) if the request opens a file.

    Linux begins every such request with the operations SEQUENCE, PUTFH and OPEN.
    """
    if request[4:24] != _COMPOUND_CALL:
        return
    word = _WORD.unpack_from
    try:
        at = _after_opaque(request, 28)  # The credentials, after their flavor.
        at = _after_opaque(request, at + 4)  # The verifier, likewise.
        at = _after_opaque(request, at) + 8  # The tag, the minor version and a count.
        second = at + 4 + _SEQUENCE_BYTES
        if word(request, at)[0] != _SEQUENCE or word(request, second)[0] != _PUTFH:
            return
        third = _after_opaque(request, second + 4)
        if word(request, third)[0] == _OPEN:
            access = word(request, third + 8)[0] & _ACCESS_MODES
            _WORD.pack_into(request, third + 8, access | _WANT_NO_DELEGATION)
    except struct.error:
        pass  # The request has fewer operations.


def _after_opaque(request: memoryview, at: int) -> int:
    """Return the offset after a length and as many bytes, which are padded to whole words."""
    length: int = _WORD.unpack_from(request, at)[0]
    return at + 4 + (length + 3) // 4 * 4


def carry(near: socket.socket, far: socket.socket, outward: type[_Direction] = _Direction) -> None:
    """Pass bytes in both directions until either connection ends."""
    poller, near_fd, far_fd = select.poll(), near.fileno(), far.fileno()
    for each in (near, far):
        each.setblocking(False)
        poller.register(each, select.POLLIN)
    out, back = outward(near, far), _Direction(far, near)
    readers, poll = {near_fd: out.move, far_fd: back.move}, poller.poll
    with contextlib.suppress(OSError, EOFError):
        while True:
            for fd, _ in poll():
                readers[fd]()
            while out.unsent or back.unsent:
                _wait_for_either((near_fd, out, back), (far_fd, back, out))
                out.move()
                back.move()


def _wait_for_either(*ends: tuple[int, _Direction, _Direction]) -> None:
    poller = select.poll()
    for fd, reader, writer in ends:
        wanted = 0 if reader.unsent else select.POLLIN
        poller.register(fd, wanted | (select.POLLOUT if writer.unsent else 0))
    if any(events & (select.POLLERR | select.POLLHUP) for _, events in poller.poll()):
        raise EOFError


def refuse_requests(kernel: socket.socket) -> None:
    """Answer each request with an error, which frees processes that even SIGKILL does not."""
    with contextlib.suppress(OSError, struct.error), kernel.makefile("rb") as stream:
        while True:
            (mark,) = struct.unpack(">I", stream.read(4))
            reply = stream.read(mark & ~_LAST_FRAGMENT)[:4] + _SYSTEM_ERROR
            kernel.sendall(struct.pack(">I", _LAST_FRAGMENT | len(reply)) + reply)


def read_orders() -> Orders:
    """Return the daemon's orders. They are empty when the program must end."""
    try:
        with open(ORDERS, "rb") as file:
            return dict(json.load(file))
    except FileNotFoundError:
        return {}


@contextlib.contextmanager
def _cut_when(is_over: Callable[[], bool], connection: socket.socket) -> Iterator[None]:
    """Shut a connection down if a condition comes true during the block."""
    done = threading.Event()

    def watch() -> None:
        while not done.wait(POLL_S):
            if is_over():
                with contextlib.suppress(OSError):
                    connection.shutdown(socket.SHUT_RDWR)

    watcher = threading.Thread(target=watch, daemon=True)
    watcher.start()
    try:
        yield
    finally:
        done.set()
        watcher.join()


@contextlib.contextmanager
def _inside(namespace: int) -> Iterator[None]:
    with open("/proc/thread-self/ns/net", "rb") as home:
        if _libc.setns(namespace, _CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), "the network namespace cannot be entered")
        try:
            yield
        finally:
            _libc.setns(home.fileno(), _CLONE_NEWNET)


def _tls_context(protocol: int, orders: Orders) -> ssl.SSLContext:
    """Read the host's certificate for each connection, since the daemon renews it."""
    authority, certificate, key = orders["tls_files"]
    context = ssl.SSLContext(protocol)
    context.minimum_version, context.verify_mode = ssl.TLSVersion.TLSv1_3, ssl.CERT_REQUIRED
    context.load_verify_locations(authority)
    context.load_cert_chain(certificate, key)
    return context


def _tune(link: socket.socket) -> None:
    link.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in (
        (socket.TCP_NODELAY, 1),
        (socket.TCP_KEEPIDLE, SILENCE_S // 3),
        (socket.TCP_KEEPINTVL, SILENCE_S // 3),
        (socket.TCP_USER_TIMEOUT, SILENCE_S * 1_000),
    ):
        link.setsockopt(socket.IPPROTO_TCP, option, value)


def _fork(listeners: list[socket.socket], work: Callable[[], None], at_parents_end: int) -> int:
    """Do work in a child, which gets a signal when this process ends. Return the child's id."""
    parent = os.getpid()
    if child := os.fork():
        return child
    try:
        _libc.prctl(_PR_SET_PDEATHSIG, *map(ctypes.c_ulong, (at_parents_end, 0, 0, 0)))
        for each in listeners:
            each.close()
        os.close(0)  # It holds the lock by which the daemon sees that the parent lives.
        if os.getppid() == parent:
            work()
    finally:
        os._exit(0)


def _reap(children: set[int]) -> None:
    while children and (pid := os.waitpid(-1, os.WNOHANG)[0]):
        children.discard(pid)


def _unmount() -> None:
    for name in (b"shown", b"nfs"):
        _libc.umount2(name, 2)  # MNT_DETACH


class Client:
    """The end to which the kernel's NFS client of one container connects, several times at once.

    Each connection gets a process, and so can use a core.
    """

    def __init__(self, namespace: int) -> None:
        self._namespace = namespace
        self._is_terminated = mmap.mmap(-1, 1)
        """The children share this byte."""
        self._children: set[int] = set()
        with _inside(namespace):
            self._listener = socket.create_server(NFS_ADDRESS)
        self._listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        signal.signal(signal.SIGTERM, self._terminate)

    def run(self) -> None:
        """Serve until the orders are gone and the kernel has let go of the mount."""
        while self._orders():
            self._accept()
        until_s = time.monotonic() + LAST_REFUSALS_S
        while self._is_mounted() and time.monotonic() < until_s:
            self._accept()

    def _accept(self) -> None:
        _reap(self._children)
        if select.select([self._listener], [], [], POLL_S)[0]:
            with self._listener.accept()[0] as kernel:
                serve = functools.partial(self._serve, kernel)
                self._children.add(_fork([self._listener], serve, signal.SIGKILL))

    def _terminate(self, *_: object) -> None:
        """Let go of the mount, because the machine shuts down and no daemon has done it."""
        self._is_terminated[0] = 1
        # An unmount may send requests, for which this process must go on accepting.
        self._children.add(_fork([self._listener], _unmount, signal.SIGKILL))

    def _orders(self) -> Orders:
        return {} if self._is_terminated[0] else read_orders()

    def _refuses(self) -> bool:
        return bool(self._orders().get("refuses", True))

    def _is_mounted(self) -> bool:
        with (
            contextlib.suppress(FileNotFoundError),
            _inside(self._namespace),
            open("/proc/thread-self/net/nfsfs/servers", "rb") as servers,
        ):
            return len(servers.readlines()) > 1
        return False

    def _serve(self, kernel: socket.socket) -> None:
        signal.signal(signal.SIGTERM, signal.SIG_IGN)  # The parent's unmount needs its answers.
        if (server := self._reach()) is None:
            with _cut_when(lambda: not self._refuses(), kernel):
                refuse_requests(kernel)
        else:
            with server, _cut_when(self._refuses, kernel):
                carry(kernel, server, Requests)

    def _reach(self) -> socket.socket | None:
        """Dial until the server answers. If we hung up, the kernel would redial without a pause."""
        while not (orders := self._orders()).get("refuses", True):
            try:
                server = self._dial(orders)
            except OSError as error:
                with contextlib.suppress(OSError), open(WAITING, "w") as file:
                    file.write(error.strerror or str(error))
                time.sleep(REDIAL_S)
            else:
                with contextlib.suppress(FileNotFoundError):
                    os.unlink(WAITING)
                return server
        return None

    def _dial(self, orders: Orders) -> socket.socket:
        greeting = b" ".join((MAGIC, orders["volume"].encode(), orders["container"].encode()))
        with contextlib.ExitStack() as undo:
            if orders["server_name"]:
                name, _, port = orders["address"].rpartition(":")
                link = undo.enter_context(socket.create_connection((name.strip("[]"), port), 3))
                _tune(link)
            else:
                link = undo.enter_context(connect_to_server(orders["address"]))
            link.settimeout(DIAL_S)
            link.sendall(greeting.ljust(GREETING_BYTES))
            if orders["server_name"]:
                context = _tls_context(ssl.PROTOCOL_TLS_CLIENT, orders)
                link = undo.enter_context(
                    context.wrap_socket(link, server_hostname=orders["server_name"])
                )
            if not link.recv(1):
                raise OSError("the volume is not served to this container")
            undo.pop_all()
        return link


def connect_to_server(directory: str, name: str = SOCKET) -> socket.socket:
    """Connect without blocking to a server on this host, however long its directory's path is."""
    fd = os.open(directory, os.O_PATH)
    link = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    try:
        link.connect(f"/proc/self/fd/{fd}/{name}")
    except OSError:
        link.close()
        raise
    finally:
        os.close(fd)
    return link


def _listen(name: str) -> socket.socket:
    with contextlib.suppress(FileNotFoundError):
        os.unlink(name)
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(name)
    listener.listen(CONNECTIONS_MAX)
    return listener


class Server:
    """The end that connects to nfsd. Each connection gets a process, and so can use a core."""

    def __init__(self, namespace: int) -> None:
        self._namespace = namespace
        self._listener, self._holds = _listen(SOCKET), _listen(HOLD_SOCKET)
        self._children: set[int] = set()

    def run(self) -> None:
        """Serve until the orders are gone."""
        listeners = [self._listener, self._holds]
        while read_orders():
            _reap(self._children)
            for ready in select.select(listeners, [], [], POLL_S)[0]:
                with contextlib.suppress(OSError), ready.accept()[0] as local:
                    if ready is self._holds:
                        self._hold(local)
                    elif len(self._children) < CONNECTIONS_MAX:
                        # A child goes on without its parent, also one that is killed in a hold.
                        serve = functools.partial(self._serve, local)
                        self._children.add(_fork(listeners, serve, signal.SIGCONT))
        for _ in self._children:
            os.wait()

    def _hold(self, daemon: socket.socket) -> None:
        """Stop all connections, say so, and let them go on when the daemon hangs up."""
        try:
            for pid in self._children:
                os.kill(pid, signal.SIGSTOP)
            for pid in self._children:
                os.waitid(os.P_PID, pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
            daemon.sendall(b"\n")
            select.select([daemon], [], [], HOLD_S_MAX + DIAL_S)
        finally:
            for pid in self._children:
                os.kill(pid, signal.SIGCONT)

    def _serve(self, link: socket.socket) -> None:
        link.settimeout(DIAL_S)
        greeting, handed, *_ = socket.recv_fds(link, GREETING_BYTES, 1)
        orders, container = read_orders(), greeting.decode().split()[2]
        host_name = orders["clients"][container]
        if handed:
            link = socket.socket(fileno=handed[0])
            link.settimeout(DIAL_S)
            _tune(link)
            link = _tls_context(ssl.PROTOCOL_TLS_SERVER, orders).wrap_socket(link, server_side=True)
            certificate: Any = link.getpeercert()
            if ("DNS", host_name) not in certificate["subjectAltName"]:
                return
        with _inside(self._namespace):
            nfsd = socket.create_connection(NFS_ADDRESS, DIAL_S)
        nfsd.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        link.sendall(b"\n")
        with _cut_when(lambda: container not in read_orders().get("clients", ()), nfsd):
            carry(nfsd, link)


def main(role: str, directory: str) -> None:
    """Run one end, and print a line when it listens."""
    os.chdir(directory)
    # The kernel frees memory by writing pages through us, so we must never wait for that ourselves.
    _libc.prctl(_PR_SET_IO_FLUSHER, *map(ctypes.c_ulong, (1, 0, 0, 0)))
    end = (Client if role == "client" else Server)(os.open(NAMESPACE, os.O_RDONLY))
    os.write(1, b"\n")
    end.run()


if __name__ == "__main__":
    main(*sys.argv[1:])
