"""Frames between the daemon and the runner, over a unix stream socket, and the runner's end of it.

A frame is ``u32 length of what follows | u8 kind | u64 token | u8 n | n x u32 length | n fields``,
big-endian. The token names an input and is 0 elsewhere. Fields are bytes; which ones a kind has is
in the table below. There is no pickle, JSON or version negotiation in the frames themselves: HELLO
carries the protocol version and the daemon refuses others.

The daemon's end is ``hostd/agent/functions/runner_link.py``; it trusts nothing. This end trusts the daemon.
"""

TYPE_CHECKING = False
if TYPE_CHECKING:  # typing itself would cost milliseconds
    from collections.abc import Sequence

    from hostd.runner.shared import Mailbox

import _socket  # Clients import this module too, and Windows lacks AF_UNIX.
from _operator import is_
from _socket import SOCK_STREAM, socket
from _struct import Struct

PROTOCOL_VERSION = 1
PAYLOAD_BYTES_MAX = 256 * 2**20
"""The same figure as in hostd/model (a test compares them)."""
FIELDS_MAX = 8
TEXT_BYTES_MAX = 256 * 1024
"""One text field: a message or a traceback; the runner cuts longer ones in the middle."""

# runner -> daemon
HELLO = 1  # times (START), protocol version, "3.11.2", implementation
READY = 2  # times (LOADED)
LOAD_FAILED = 3  # error code, type, message, traceback, hint
OK = 4  # timings, pickled value
YIELD = 5  # timings, pickled value
END = 6  # timings
RAISED = 7  # timings, type and those above it (\0 between), message, traceback, pickled dict or ""
FAILED = 8  # timings, error code, message, hint
BACK = 9  # protocol version, tokens (TOKEN) of inputs that the runner still holds
# daemon -> runner; a daemon that finds a runner from before it sends no LOAD
LOAD = 16  # module, qualname, flags, "major.minor" or empty, serialized, source directory, name, more
INPUT = 17  # payload, call id, input id, method, "1" when the next input is of the same batch
LEAVE = 18  # nothing: answer what you have, then end

FLAG_GENERATOR = 1
"""In the flags of LOAD: the function's values are streamed."""
FLAG_CLASS = 2
"""It is a class; INPUT names the method."""
PARTLY = 2
"""How a web app answers, beside one value (False) and a stream of them (True): it is also given a
function that sends bytes ahead of its end."""
FLAG_BATCH = 4
"""It takes lists: arguments and results of many inputs."""
SERVICE = Struct(">HI")
"""How the field ``more`` of LOAD begins: inputs that run side by side; seconds that the runner goes on
without a daemon, 0: it ends with the connection. The parameters of a class follow, as JSON."""
TOKEN = Struct(">Q")

HEADER = Struct(">IBQB")
HEADER_BYTES = HEADER.size
"""Length, kind, token and the number of fields."""
PREFIX_BYTES = 4
"""What the length does not count: itself."""

START = Struct(">QQ")
"""CLOCK_MONOTONIC in ns: first line of the runner, its modules loaded and about to connect."""
LOADED = Struct(">QQQ")
"""CLOCK_MONOTONIC in ns: LOAD received, function there, enter hooks done."""
TIMINGS = Struct(">QQQ")
"""Microseconds: unpickling the input, running, pickling the result."""
RETIRING = 1 << 63
"""This bit of the last timing says that the runner begins no further inputs."""
DECLINED, GPU_BROKEN = "declined", "gpu_broken"
"""These codes of FAILED say that the input was not begun, and that a neighbour broke its GPU."""

CANCEL_SLOTS = 1024
CANCEL_CELL_BYTES = CANCEL_SLOTS * 8
"""The file ``cancel`` beside the socket: a ring of big-endian u64 tokens that are to be cancelled.

A signal says that the file changed. A frame could lie behind a large input that nobody reads while
user code runs, and a signal alone could hit the input after the one that was meant.

Behind the ring, the file lists the tokens of the generators that are paused.
"""
WITHDRAWN = 1 << 63
"""A token in the ring with this bit is declined unless it has begun, and is never interrupted."""
CANCEL_CELL = Struct(">%dQ" % CANCEL_SLOTS)

LEASE = Struct(">Q")
"""The file ``lease`` beside the socket, of exclusive functions only: CLOCK_MONOTONIC in ns at which
the container must have ended."""

EXIT_SERVER_GONE, EXIT_SERVER_UNHEALTHY = 86, 87
"""The exit statuses of a runner whose user's server has closed its port, or fails its health path."""
EXIT_SERVER_STALLED = 88
"""The exit status of a runner whose model's engine makes no progress."""

ORDER = Struct(">I")
"""To a template (``forking.py``): a child's pid to collect; 0 with a socket: fork."""
DONE = b"\0"
"""Between the daemon and a template's child: a step is done. Anything else tells what has failed."""
NAMESPACES = {
    "mnt": 0x0002_0000,
    "net": 0x4000_0000,
    "ipc": 0x0800_0000,
    "uts": 0x0400_0000,
    "cgroup": 0x0200_0000,
}
"""Those that the child enters, in this order, and their flags for setns(2)."""
REASON_BYTES_MAX = 1_000
REPORT_BYTES_MAX = 16 << 20
"""Of what a template says after DONE when it is loaded: PyTorch's imports look at 1 MB of paths."""
VARIABLES_BYTES_MAX = 64 * 1024

LENGTHS = tuple(Struct(">%dI" % count) for count in range(FIELDS_MAX + 1))

MEMORY_MAGIC = b"\xffhsm"
"""Neither a pickle nor an envelope begins so."""
REFERENCE = Struct("<4sQQ")
"""Magic, number, size: stands in the place of a payload that lies in shared memory (``shared.py``)."""
SHARED_BYTES_MIN = 2 << 20
"""A payload in shared memory takes at least one huge page, so smaller ones go over sockets."""

_BUFFER_BYTES = 64 * 1024


def encode(kind: int, token: int, fields: "Sequence[bytes | memoryview]") -> bytes:
    """The frame without the fields themselves: header and lengths."""
    lengths = [len(field) for field in fields]
    rest = HEADER_BYTES - PREFIX_BYTES + 4 * len(lengths) + sum(lengths)
    return HEADER.pack(rest, kind, token, len(lengths)) + LENGTHS[len(lengths)].pack(*lengths)


class Connection:
    """The runner's end of the socket, blocking.

    Frames that arrive together are kept: the daemon may send the next inputs while one runs.
    """

    def __init__(self, sock: socket, memory: str = "") -> None:
        """``memory``: the daemon's socket for payloads in shared memory."""
        self._socket = sock
        self._memory_path = memory
        self._mailbox = None
        self._buffer = bytearray(_BUFFER_BYTES)
        self._view = memoryview(self._buffer)
        self._start = 0
        self._end = 0

    def fileno(self) -> int:
        """The descriptor, for an event loop to wait on."""
        return self._socket.fileno()

    def renew(self, path: str) -> None:
        """Connect again; what was not received is forgotten.

        Raises:
            OSError: nobody listens there.
        """
        self._start = self._end = 0
        self._socket.close()
        if self._mailbox is not None:
            self._mailbox.close()
            self._mailbox = None
        self._socket = socket(_socket.AF_UNIX, SOCK_STREAM)
        self._socket.connect(path)

    def has_bytes(self) -> bool:
        """Whether a part of a frame is here already, so that waiting for the socket may be wrong."""
        return self._end > self._start

    def send(self, kind: int, token: int, fields: "Sequence[bytes | memoryview]" = ()) -> None:
        """Send one frame, waiting for as long as the daemon does not read."""
        head = encode(kind, token, fields)
        if sum(map(len, fields)) <= _BUFFER_BYTES:
            self._socket.sendall(b"".join((head, *fields)))
            return
        shared = self._shared(fields)
        if shared is not fields:
            return self.send(kind, token, shared)
        self._socket.sendall(head)
        for field in fields:
            for part in getattr(field, "parts", (field,)):  # envelope.Parts
                self._socket.sendall(part)

    def receive(self) -> "tuple[int, int, list[memoryview]] | None":
        """The next ``(kind, token, fields)``, or None when the daemon closed the connection."""
        if not self._fill(HEADER_BYTES):
            return None
        length, kind, token, count = HEADER.unpack_from(self._buffer, self._start)
        total = PREFIX_BYTES + length
        body = self._whole(total)
        if body is None:
            return None
        offset = HEADER_BYTES + 4 * count
        fields = []
        for size in LENGTHS[count].unpack_from(body, HEADER_BYTES):
            fields.append(body[offset : offset + size])
            offset += size
        if total > SHARED_BYTES_MIN:
            self._memory()  # The next one need not be sent.
        elif self._mailbox is not None and kind == INPUT and len(fields[0]) == REFERENCE.size:
            if fields[0][:4] == MEMORY_MAGIC:
                fields[0] = self._mailbox.get(fields[0])
        return kind, token, fields

    def _memory(self) -> "Mailbox | None":
        """Where large payloads are shared with the daemon; made when the first one comes."""
        if self._mailbox is None and self._memory_path:
            from hostd.runner.shared import Mailbox

            try:
                self._mailbox = Mailbox(self._memory_path)
            except OSError:
                self._memory_path = ""
        return self._mailbox

    def _shared(self, fields: "Sequence[bytes | memoryview]") -> "Sequence[bytes | memoryview]":
        """The fields with references for large ones, if the daemon shares memory."""
        if max(map(len, fields)) < SHARED_BYTES_MIN or self._memory() is None:
            return fields
        found = []
        for field in fields:
            reference = None
            if len(field) >= SHARED_BYTES_MIN:
                reference = self._mailbox.put(getattr(field, "parts", (field,)))
            found.append(reference or field)
        return fields if all(map(is_, found, fields)) else found

    def _whole(self, total: int) -> "memoryview | None":
        """The bytes of a whole frame as a view on memory of its own; None at the end of the stream."""
        if total <= _BUFFER_BYTES:
            if not self._fill(total):
                return None
            whole = bytes(self._view[self._start : self._start + total])
            self._start += total
            return memoryview(whole)
        frame = memoryview(bytearray(total))
        have = self._end - self._start
        frame[:have] = self._view[self._start : self._end]
        self._start = self._end = 0
        while have < total:
            count = self._socket.recv_into(frame[have:])
            if count == 0:
                return None
            have += count
        return frame

    def _fill(self, wanted: int) -> bool:
        """Wait until so many bytes are in the buffer; False when the stream ends before."""
        if self._start == self._end:
            self._start = self._end = 0
        elif self._start + wanted > _BUFFER_BYTES:
            rest = bytes(self._view[self._start : self._end])
            self._start, self._end = 0, len(rest)
            self._view[: len(rest)] = rest
        while self._end - self._start < wanted:
            count = self._socket.recv_into(self._view[self._end :])
            if count == 0:
                return False
            self._end += count
        return True


def connect(path: str) -> Connection:
    """Connect to the daemon's socket."""
    sock = socket(_socket.AF_UNIX, SOCK_STREAM)
    sock.connect(path)
    return Connection(sock, path.rpartition("/")[0] + "/memory.sock")
