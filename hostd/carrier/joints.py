"""Lets a piece skip a socket pair while the carrier is both its writer and its reader.

A piece skips the pair only if that is empty and its reader is reading. Otherwise it takes the pair,
which therefore keeps the order, and pauses a writer whose reader is slow.
"""

from __future__ import annotations

import fcntl
import os
import socket
import termios
from collections.abc import Callable
from typing import Final
from weakref import WeakValueDictionary

SO_COOKIE: Final = 57
_ZERO: Final = bytes(4)

SocketId = tuple[int, bytes]


def id_of(descriptor: int) -> SocketId | None:
    """Return what names a socket in every process, or None if the kernel has no such name.

    The numbers of inodes wrap around, and older kernels count cookies by network namespace.
    """
    borrowed = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM, 0, descriptor)
    try:
        return os.fstat(descriptor).st_ino, borrowed.getsockopt(socket.SOL_SOCKET, SO_COOKIE, 8)
    except OSError:
        return None
    finally:
        borrowed.detach()


class Joint:
    """One direction of a socket pair."""

    def __init__(self) -> None:
        self.take: Callable[[bytes], None] | None = None
        """The reader sets this for as long as it reads the pair."""
        self.is_empty = False
        """A new writer clears this, because the daemon may have written before it."""

    def offer(self, piece: bytes, descriptor: int) -> bool:
        """Return whether the reader has taken a piece. If not, write it to this descriptor."""
        if (take := self.take) is None:
            self.is_empty = False
        elif self.is_empty or fcntl.ioctl(descriptor, termios.TIOCOUTQ, _ZERO) == _ZERO:
            self.is_empty = True
            take(piece)
            return True
        return False


class Joints:
    """Finds the joint that a writer and a reader have in common."""

    def __init__(self) -> None:
        self._joints: WeakValueDictionary[tuple[str, SocketId], Joint] = WeakValueDictionary()

    def read_at(self, end: SocketId | None) -> Joint:
        """Return the direction that is read at this socket."""
        return Joint() if end is None else self._joints.setdefault(("read", end), Joint())

    def written_at(self, end: SocketId | None) -> Joint:
        """Return the direction that is written at this socket."""
        return Joint() if end is None else self._joints.setdefault(("written", end), Joint())
