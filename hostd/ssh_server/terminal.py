"""A pseudo-terminal of the container with the size and the modes of the client's terminal."""

from __future__ import annotations

import fcntl
import os
import struct
import termios
from collections.abc import Mapping

from hostd.ssh_server.library import asyncssh

_FLAGS = {
    0: "IGNPAR PARMRK INPCK ISTRIP INLCR IGNCR ICRNL IXON IXANY IXOFF IMAXBEL IUTF8",
    1: "OPOST ONLCR OCRNL ONOCR ONLRET",
    3: "ISIG ICANON ECHO ECHOE ECHOK ECHONL NOFLSH TOSTOP IEXTEN ECHOCTL ECHOKE",
}
"""The modes of RFC 4254, section 8, by their place in the result of ``tcgetattr``."""
_CHARACTERS = "VINTR VQUIT VERASE VKILL VEOF VEOL VEOL2 VSTART VSTOP VSUSP VREPRINT VWERASE VLNEXT"
_CHARACTERS_AT = 6
_IUTF8 = 0o40000
"""Python's termios lacks it before 3.13."""
_NO_CHARACTER = 255


def open_terminal(size: tuple[int, ...], modes: Mapping[int, int]) -> tuple[int, int]:
    """Return the master and the slave of a new terminal. Raises OSError."""
    master, slave = os.openpty()
    attributes = termios.tcgetattr(slave)
    for place, names in _FLAGS.items():
        for name in names.split():
            if (is_on := modes.get(getattr(asyncssh, f"PTY_{name}"))) is not None:
                bit = _IUTF8 if name == "IUTF8" else getattr(termios, name)
                attributes[place] = attributes[place] | bit if is_on else attributes[place] & ~bit
    for name in _CHARACTERS.split():
        number = asyncssh.PTY_WERASE if name == "VWERASE" else getattr(asyncssh, f"PTY_{name}")
        if (code := modes.get(number)) is not None:
            character = bytes([code if code < _NO_CHARACTER else 0])
            attributes[_CHARACTERS_AT][getattr(termios, name)] = character
    termios.tcsetattr(slave, termios.TCSANOW, attributes)
    resize(master, size)
    return master, slave


def resize(master: int, size: tuple[int, ...]) -> None:
    """Set a terminal's columns, rows, and width and height in pixels."""
    columns, rows, width, height = (min(each, 0xFFFF) for each in size)
    fcntl.ioctl(master, termios.TIOCSWINSZ, struct.pack("4H", rows, columns, width, height))


def take_terminal() -> None:
    """Make standard input the controlling terminal of this process, which leads a session."""
    fcntl.ioctl(0, termios.TIOCSCTTY, 0)
