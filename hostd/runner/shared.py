"""Large payloads in memory that processes of one host share: written once, sent never.

The daemon makes the memory (``hostd/agent/functions/shared_memory.py``) and passes descriptors of it over a
socket beside the one that the payload belongs to; there, a *reference* stands in its place. This is
the end of clients and runners. Standard library, Python 3.8; imported when the first large payload
comes.

    this end -> daemon   number, size             "I want to write so much"
    daemon -> this end   number, size, memory     the answer, or a payload; no memory: send it yourself
    daemon -> this end   0, 0                     the stream is served by this daemon: begin
"""

import _socket
import os
import sys
from _struct import Struct
from _thread import allocate_lock
from _weakrefset import WeakSet
from mmap import ACCESS_COPY, mmap

from hostd.runner.wire import MEMORY_MAGIC, REFERENCE

TYPE_CHECKING = False
if TYPE_CHECKING:  # typing itself would cost milliseconds
    from collections.abc import Sequence
    from typing import Optional

MESSAGE = Struct("<QQ")
WRITE_BYTES = 8 << 20
TIMEOUT_S = 10.0
"""For the daemon to answer; it only makes an empty file."""
MAPPED_MAX = 32
"""Further payloads are copied. An array keeps its mapping, and with it a descriptor of this process
and memory that counts toward the limit of whoever wrote it."""
_DESCRIPTOR_BYTES = 4


def is_reference(payload: "bytes | memoryview") -> bool:
    """Whether it only says where the payload is."""
    return len(payload) == REFERENCE.size and payload[:4] == MEMORY_MAGIC


class Mailbox:
    """One connection to the daemon's memory. Any thread may use it."""

    def __init__(self, path: str, key: int = 0) -> None:
        """Connect; OSError when the daemon has none. The key names it in the stream's request."""
        self._lock = allocate_lock()
        self._arrived: "dict[int, int]" = {}
        self._mapped: "WeakSet[mmap]" = WeakSet()
        self._last = 0
        if not hasattr(_socket, "AF_UNIX"):
            raise OSError("this system has no Unix sockets")
        self._socket = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
        self._socket.settimeout(TIMEOUT_S)
        try:
            self._socket.connect(path)
            self._socket.send(MESSAGE.pack(key, 0))
        except OSError:
            self._socket.close()
            raise
        self._is_ready = not key

    def put(self, parts: "Sequence[bytes | memoryview]") -> "Optional[bytes]":
        """The reference of a payload that was written; None: it must be sent as it is."""
        size = sum(map(len, parts))
        try:
            with self._lock:
                if not self._is_ready and not self._hear_ready():
                    return None
                self._last += 2
                number = self._last
                self._socket.send(MESSAGE.pack(number, size))
                memory = self._take(number)
            if memory < 0:
                return None
            try:
                for part in parts:
                    _write(memory, memoryview(part))
            finally:
                os.close(memory)
        except OSError:
            return None
        return REFERENCE.pack(MEMORY_MAGIC, number, size)

    def get(self, reference: "bytes | memoryview") -> memoryview:
        """The payload, on memory that may be written to; OSError when the daemon is gone."""
        _, number, size = REFERENCE.unpack(reference)
        with self._lock:
            memory = self._take(number)
        if memory < 0:
            raise OSError("the daemon did not share a payload")
        try:
            mapped = mmap(memory, size, access=ACCESS_COPY)
        finally:
            os.close(memory)
        if len(self._mapped) >= MAPPED_MAX:
            with mapped:
                return memoryview(bytearray(mapped))
        self._mapped.add(mapped)
        return memoryview(mapped)

    def close(self) -> None:
        """Hang up; payloads that were taken stay."""
        self._socket.close()

    def _hear_ready(self) -> bool:
        """Whether the stream's daemon has said that it is the one behind this socket."""
        # A follower never says so. Python would wait for the timeout in spite of MSG_DONTWAIT.
        self._socket.settimeout(0)
        try:
            while not self._is_ready:
                self._receive()
        except BlockingIOError:
            return False
        finally:
            self._socket.settimeout(TIMEOUT_S)
        return True

    def _take(self, number: int) -> int:
        """The descriptor with this number; others that come before it are kept."""
        while number not in self._arrived:
            self._receive()
        return self._arrived.pop(number)

    def _receive(self) -> None:
        data, more, _, _ = self._socket.recvmsg(MESSAGE.size, _socket.CMSG_LEN(_DESCRIPTOR_BYTES))
        if len(data) != MESSAGE.size:
            raise OSError("the daemon has hung up")
        number, _ = MESSAGE.unpack(data)
        if number:
            memory = int.from_bytes(more[0][2][:_DESCRIPTOR_BYTES], sys.byteorder) if more else -1
            self._arrived[number] = memory
        else:
            self._is_ready = True


def _write(memory: int, data: memoryview) -> None:
    data = data.cast("B") if data.format != "B" or data.ndim != 1 else data
    while data:
        # In pieces: the kernel holds a lock of the file for each, and Ctrl-C waits for one only.
        data = data[os.write(memory, data[:WRITE_BYTES]) :]
