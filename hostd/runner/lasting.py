"""A connection that outlives the daemon at its other end.

When the daemon is restarted, upgraded or killed, the function goes on and its answers are kept. The
thread that receives connects to the next daemon, which listens at the same path, and says which
inputs this runner holds: those that run, and those answered since the last input came, whose answers
may have been lost with the old daemon and are sent again. Inputs that were not begun are forgotten:
their callers ask again. A stream ends with the connection that it began on: it would have a gap.
"""

from _thread import allocate_lock
from time import monotonic

from hostd.runner import wire

PAUSE_S = 0.05
"""Between attempts; a refused one takes microseconds."""


class LastingConnection:
    """Has the methods of ``wire.Connection``. One thread receives; any may send."""

    def __init__(self, connection, path, wait_s):
        self._connection = connection
        self._path = path
        self._wait_s = wait_s
        """How long there may be no daemon."""
        self._lock = allocate_lock()
        """Nothing is sent while the connection is replaced."""
        self._running = {}
        """By token, whether the input came from the present daemon."""
        self._answers = {}
        """By token, kind and fields."""
        self.is_lost = False
        self.fileno = connection.fileno
        self.has_bytes = connection.has_bytes

    def send(self, kind, token, fields=()):
        """Send an answer, or keep it for the next daemon.

        Raises:
            OSError: it is a part of a stream whose daemon is gone.
        """
        with self._lock:
            if kind != wire.YIELD:
                self._running.pop(token, None)
                self._answers[token] = kind, fields
            elif not self._running.get(token):
                raise ConnectionResetError("hostd was restarted: nobody reads this stream")
            try:
                self._connection.send(kind, token, fields)
            except OSError:
                self.is_lost = True
                if kind == wire.YIELD:
                    raise

    def receive(self):
        """The next input; None when the container shall end, or the connection ``is_lost``."""
        try:
            frame = None if self.is_lost else self._connection.receive()
        except OSError:  # A payload in shared memory is lost as well.
            frame = None
        if frame is None:
            self.is_lost = True
            return None
        if frame[0] == wire.LEAVE:
            return None
        if not self.is_lost:
            self._answers.clear()  # The daemon has them, and they may be large.
        self._running[frame[1]] = True
        return frame

    def forget_running(self):
        """The inputs without an answer will get none."""
        self._running.clear()

    def connect_again(self, sleep):
        """Find the next daemon; ``sleep`` waits for so many seconds.

        Raises:
            ConnectionResetError: there was none for too long.
        """
        deadline = monotonic() + self._wait_s
        while True:
            try:
                with self._lock:
                    self._connection.renew(self._path)
                    self._introduce()
                return
            except OSError:
                if monotonic() > deadline:
                    raise ConnectionResetError("no daemon came back") from None
            sleep(PAUSE_S)

    def _introduce(self):
        self._running = dict.fromkeys(self._running, False)
        held = b"".join(map(wire.TOKEN.pack, (*self._running, *self._answers)))
        self._connection.send(wire.BACK, 0, (b"%d" % wire.PROTOCOL_VERSION, held))
        for token, (kind, fields) in self._answers.items():
            self._connection.send(kind, token, fields)
        self.is_lost = False
