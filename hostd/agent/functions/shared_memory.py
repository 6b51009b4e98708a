"""Memory for large payloads that clients, the daemon and containers of one host share.

A payload of 100 MB would be copied eight times on its way into a function and back: in and out of
four sockets. Instead, whoever makes it writes it into memory of ours, and a descriptor of that goes
on; whoever opens it maps it. The daemon reads it only to store it or to send it to another host.
``hostd/runner/shared.py`` is the other end, and has the messages.

The memory is files of a tmpfs that is mounted nowhere and made of huge pages: 100 MB are written in
11 ms, into a memfd of small pages in 50 (2 cores, Linux 6.18). They have no names, so nothing stays
behind, and are charged to the control group of whoever writes them.

Whoever holds a descriptor may change the content later. What is hashed and stored is copied before
(``CAS.put_bytes``). Nobody may shorten the file, which would kill a process that reads its mapping:
the kernel refuses that for files marked as append-only.

Concurrency: everything runs on the event loop; a message takes microseconds.
"""

from __future__ import annotations

import asyncio
import fcntl
import mmap
import os
import socket
import struct
from contextlib import suppress
from pathlib import Path

from hostd.errors import InvalidError
from hostd.log import get_logger
from hostd.runner.shared import MESSAGE, is_reference
from hostd.runner.wire import MEMORY_MAGIC, REFERENCE
from hostd.runtime import syscalls
from hostd.shared.limits import PAYLOAD_BYTES_MAX

log = get_logger(__name__)

SOCKET_NAME = "memory.sock"
MAILBOXES_MAX = 4_096
HELD_MAX = 64
"""Files that one client may have asked for and not yet sent."""
_UCRED = struct.Struct("3i")

_ATTRIBUTES = 0x2 | 0x4 | 0x8
"""MOUNT_ATTR_NOSUID, NODEV, NOEXEC."""
_FS_IOC_SETFLAGS, _FS_APPEND_FL = 0x40086602, 0x20


class SharedPayload(mmap.mmap):
    """A payload in shared memory. A memoryview of all of it can be passed on without a copy."""

    memory = -1

    def __del__(self) -> None:
        if self.memory >= 0:
            os.close(self.memory)


class Mailbox:
    """The daemon's end of the socket of a client or runner."""

    def __init__(self, connection: socket.socket) -> None:
        self.connection = connection
        self.held: dict[int, int] = {}
        """Descriptors of what the other end writes, by the numbers that it gave them."""
        self._last = 1

    def ready(self) -> None:
        """Tell the client that its stream ends at this daemon."""
        with suppress(OSError):
            self.connection.send(MESSAGE.pack(0, 0))

    def opened(self, payload: bytes) -> bytes:
        """The payload that a reference means; others as they are.

        Raises:
            InvalidError: the other end did not write it.
        """
        if not is_reference(payload):
            return payload
        _, number, size = REFERENCE.unpack(payload)
        memory = self.held.pop(number, -1)
        if memory < 0 or os.fstat(memory).st_size != size:
            raise InvalidError(f"there is no payload {number} of {size} bytes in shared memory")
        # From now on nobody gets it to write: a second attempt shall see the same arguments.
        readable = os.open(f"/proc/self/fd/{memory}", os.O_RDONLY | os.O_CLOEXEC)
        os.close(memory)
        mapped = SharedPayload(readable, size, access=mmap.ACCESS_READ)
        mapped.memory = readable
        return memoryview(mapped)  # type: ignore[return-value]  # as other large payloads are

    def shared(self, payload: bytes) -> bytes:
        """A reference for a payload that is in shared memory; others as they are."""
        mapped = getattr(payload, "obj", None)  # Of a memoryview.
        if not isinstance(mapped, SharedPayload) or len(mapped) != len(payload):
            return payload
        self._last += 2
        if not self.give(self._last, len(payload), mapped.memory):
            return payload
        return REFERENCE.pack(MEMORY_MAGIC, self._last, len(payload))

    def give(self, number: int, size: int, memory: int) -> bool:
        """Send a descriptor; False when the other end does not take it."""
        descriptors = struct.pack("i", memory)
        rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, descriptors)] if memory >= 0 else []
        try:
            self.connection.sendmsg([MESSAGE.pack(number, size)], rights, socket.MSG_NOSIGNAL)
        except OSError:
            return False
        return True

    def close(self) -> None:
        """Hang up, and give back what was never sent."""
        self.connection.close()
        while self.held:
            os.close(self.held.popitem()[1])


class SharedMemory:
    """The memory and everybody who uses it. Without it, payloads travel over sockets."""

    def __init__(self, run_dir: Path) -> None:
        self.path = run_dir / SOCKET_NAME
        self._files = -1
        self._listener: socket.socket | None = None
        self._mailboxes: dict[int, Mailbox] = {}
        """By descriptor."""
        self._runners: dict[int, Mailbox] = {}
        """By process."""
        self._clients: dict[int, Mailbox] = {}
        """By the key that the client drew."""

    def start(self) -> None:
        """Listen, where the kernel has what this needs."""
        try:
            self._files = _huge_files()
            os.close(_new_file(self._files, 1))
        except OSError as error:
            log.info("large payloads are not shared", why=str(error))
            return
        self.path.unlink(missing_ok=True)
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._listener.bind(str(self.path))
        self.path.chmod(0o666)  # User code need not run as root.
        self._listener.listen(128)
        self._listener.setblocking(False)
        asyncio.get_running_loop().add_reader(self._listener, self._accept)

    def close(self) -> None:
        """End it; payloads that somebody has stay."""
        if self._listener is not None:
            asyncio.get_running_loop().remove_reader(self._listener)
            self._listener.close()
            self.path.unlink(missing_ok=True)
        for mailbox in tuple(self._mailboxes.values()):
            self._drop(mailbox)
        if self._files >= 0:
            os.close(self._files)
            self._files = -1

    def show_in(self, directory: Path) -> None:
        """Let a container that sees this directory use the memory."""
        shown = directory / SOCKET_NAME
        with suppress(OSError):
            shown.unlink(missing_ok=True)  # Of an earlier daemon.
            os.link(self.path, shown)

    def of_client(self, key: str) -> Mailbox | None:
        """The mailbox of a client's stream."""
        return self._clients.get(int(key)) if key.isdigit() else None

    def of_runner(self, peer: socket.socket) -> Mailbox | None:
        """The mailbox of the process at the other end of a runner's connection."""
        return self._runners.get(_process_of(peer))

    def _accept(self) -> None:
        assert self._listener is not None, "closed"
        with suppress(OSError):
            connection, _ = self._listener.accept()
            if len(self._mailboxes) >= MAILBOXES_MAX:
                connection.close()
                return
            connection.setblocking(False)
            mailbox = self._mailboxes[connection.fileno()] = Mailbox(connection)
            asyncio.get_running_loop().add_reader(connection, self._greet, mailbox)
            self._greet(mailbox)

    def _greet(self, mailbox: Mailbox) -> None:
        """The first message says whose it is."""
        key = self._receive(mailbox)
        if key is not None:
            if key[0]:
                self._clients[key[0]] = mailbox
            else:
                self._runners[_process_of(mailbox.connection)] = mailbox
            loop = asyncio.get_running_loop()
            loop.add_reader(mailbox.connection, self._answer, mailbox)

    def _answer(self, mailbox: Mailbox) -> None:
        """Somebody wants to write a payload."""
        wanted = self._receive(mailbox)
        if wanted is None:
            return
        number, size = wanted
        memory = -1
        is_new = number not in mailbox.held and len(mailbox.held) < HELD_MAX
        if is_new and 0 < size <= PAYLOAD_BYTES_MAX:
            with suppress(OSError):
                memory = _new_file(self._files, size)
                mailbox.held[number] = memory
        mailbox.give(number, size, memory)

    def _receive(self, mailbox: Mailbox) -> tuple[int, int] | None:
        try:
            data = mailbox.connection.recv(MESSAGE.size)
        except BlockingIOError:
            return None
        except OSError:
            data = b""
        if len(data) != MESSAGE.size:
            self._drop(mailbox)
            return None
        number, size = MESSAGE.unpack(data)
        return number, size

    def _drop(self, mailbox: Mailbox) -> None:
        asyncio.get_running_loop().remove_reader(mailbox.connection)
        self._mailboxes.pop(mailbox.connection.fileno(), None)
        for known in (self._runners, self._clients):
            for key in [key for key, each in known.items() if each is mailbox]:
                del known[key]
        mailbox.close()


def _process_of(peer: socket.socket) -> int:
    process: int = _UCRED.unpack(
        peer.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size)
    )[0]
    return process


def _huge_files() -> int:
    """A descriptor of the root of a new tmpfs that is gone with it."""
    # No limit of its own: a hole that cannot be filled would kill whoever reads it.
    return syscalls.detached_tmpfs({"huge": "always", "size": "0", "mode": "0700"}, _ATTRIBUTES)


def _new_file(directory: int, size: int) -> int:
    """A descriptor of a file without a name; it keeps this size."""
    file = os.open(".", os.O_TMPFILE | os.O_RDWR | os.O_CLOEXEC, 0o600, dir_fd=directory)
    try:
        os.ftruncate(file, size)
        fcntl.ioctl(file, _FS_IOC_SETFLAGS, struct.pack("l", _FS_APPEND_FL))
    except OSError:
        os.close(file)
        raise
    return file
