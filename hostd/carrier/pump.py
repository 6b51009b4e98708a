"""Passes one stream on, in the carrier. This is the code that runs for each token."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from typing import Final, Literal

from hostd.carrier.joints import Joints, id_of
from hostd.carrier.messages import STOPS, Carry, Ended

TAIL_BYTES: Final = 4_096
"""The daemon sends the end of a body. So a client cannot leave before its request has ended."""
_BUFFER: Final = memoryview(bytearray(256 * 1024))
_BUFFERS: Final = (_BUFFER,)


class Pump:
    """Reads from the source only while the sink has taken everything, so it holds one piece."""

    def __init__(
        self,
        order: Carry,
        descriptors: list[int],
        counts: memoryview,
        joints: Joints,
        on_end: Callable[[Ended], None],
    ) -> None:
        self._slot = order.slot
        self._body, self._filter, self._is_chunked, self._stall_s, peer = order.stream
        self._source, self._sink = descriptors
        self._inlet = joints.read_at(id_of(self._source))
        self._outlet = joints.read_at(peer) if peer else joints.written_at(id_of(self._sink))
        self._outlet.is_empty = False
        self._counts = counts
        self._on_end = on_end
        self._unsent = memoryview(b"")
        self._ending: Ended | None = None
        """The report that is due when the sink has taken the rest."""
        self._stall: asyncio.TimerHandle | None = None
        self._loop = asyncio.get_running_loop()
        self._resume()

    def cut(self) -> None:
        """End the stream at once."""
        self._end(Ended(self._slot, "cut"))

    def _resume(self) -> None:
        self._loop.add_reader(self._source, self._read)
        self._inlet.take = self._pass

    def _pause(self) -> None:
        self._loop.remove_reader(self._source)
        self._inlet.take = None

    def _read(self) -> None:
        try:
            size = os.readv(self._source, _BUFFERS)
        except BlockingIOError:
            return
        except OSError:
            size = 0
        self._pass(_BUFFER[:size].tobytes())

    def _pass(self, data: bytes) -> None:
        """Pass on the next bytes of the source. None at all are its end."""
        body = self._body
        try:
            piece = body.decode(data)
        except ValueError:
            self._finish("broken", b"")
            return
        if piece and self._filter is not None:
            piece = self._filter.pass_stream(piece)
            # The counts come first, because the daemon reads them as soon as the client leaves.
            at = 2 * self._slot
            self._counts[at], self._counts[at + 1] = self._filter.counts()
        if self._counts[STOPS + self._slot]:  # A shutdown does not stop what skips its socket.
            self.cut()
        elif body.is_whole or (not data and body.ends_at_close):
            self._finish("whole", piece + self._filter.pass_stream(b"") if self._filter else piece)
        elif not data:
            self._finish("broken", b"")
        elif piece:
            self._send(piece)

    def _finish(self, outcome: Literal["whole", "broken"], piece: bytes) -> None:
        self._ending = Ended(self._slot, outcome, piece[-TAIL_BYTES:])
        if len(piece) > TAIL_BYTES:
            self._send(piece[:-TAIL_BYTES])
        else:
            self._end(self._ending)

    def _send(self, piece: bytes) -> None:
        if self._is_chunked:
            piece = b"%x\r\n%b\r\n" % (len(piece), piece)
        try:
            is_taken = self._outlet.offer(piece, self._sink)
            sent = len(piece) if is_taken else os.write(self._sink, piece)
        except BlockingIOError:
            sent = 0
        except OSError:
            self.cut()
            return
        if sent < len(piece):
            self._unsent = memoryview(piece)[sent:]
            self._pause()
            self._loop.add_writer(self._sink, self._write)
            self._watch_stall()
        elif self._ending is not None:
            self._end(self._ending)

    def _write(self) -> None:
        try:
            self._unsent = self._unsent[os.write(self._sink, self._unsent) :]
        except BlockingIOError:
            return
        except OSError:
            self.cut()
            return
        self._watch_stall()
        if self._unsent:
            return
        if self._ending is not None:
            self._end(self._ending)
        else:
            self._unsent = memoryview(b"")  # An empty view would keep its piece in memory.
            self._loop.remove_writer(self._sink)
            self._resume()

    def _watch_stall(self) -> None:
        """Start the sink's time anew, for as long as something waits for it."""
        if self._stall is not None:
            self._stall.cancel()
            self._stall = None
        if self._unsent and self._stall_s is not None:
            self._stall = self._loop.call_later(self._stall_s, self.cut)

    def _end(self, report: Ended) -> None:
        if self._stall is not None:
            self._stall.cancel()
        self._pause()
        self._loop.remove_writer(self._sink)
        os.close(self._source)
        os.close(self._sink)
        self._on_end(report)
