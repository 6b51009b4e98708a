"""Decides whether a borrowed command uses the caller's terminal itself, or one that hostctl relays.

A terminal controls only one session, and the command is in another one. It can still read, write
and set the caller's terminal, which takes no key that it does not ask for. But the kernel does no
job control for it. So a shell, and a command that starts in the background, get a terminal of their
own. hostctl passes keys to it only while the command needs them and is in the foreground.
"""

from __future__ import annotations

import fcntl
import os
import termios
import tty
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from hostd.cli.workspaces.borrowing.launcher import read_proc
from hostd.sdk.platform.console import write_all

SHELLS = ("sh", "ash", "bash", "csh", "dash", "fish", "ksh", "nu", "tcsh", "xonsh", "zsh")
TERMINAL_PROGRAMS = ("cuda-gdb", "gdb", "screen", "script", "su", "tmux", "zellij")
"""These do job control, or start sessions whose /dev/tty must be their own."""
PTS_MAJOR = 136
READ_BYTES = 32 * 1024


def is_interactive_shell(words: Sequence[str]) -> bool:
    """Return whether a command looks like ``bash -l``, or like ``uv run bash``."""
    names = [os.path.basename(word) for word in words if not word.startswith("-")] or [""]
    has_shell_options = any(word in words for word in ("-i", "--rcfile", "--init-file"))
    if names[0] in SHELLS and has_shell_options:
        return True
    return names[-1] in SHELLS or names[0] in TERMINAL_PROGRAMS


class CallersTerminal:
    """The controlling terminal of hostctl."""

    def __init__(self, fd: int, device: int) -> None:
        self.fd = fd
        self.name = f"/dev/pts/{os.minor(device)}"
        self._device = device

    @classmethod
    def find(cls) -> CallersTerminal | None:
        """Return it, unless there is none."""
        device = int(read_proc("self", "stat").rpartition(b")")[2].split()[4])
        if os.major(device) != PTS_MAJOR:
            return None
        try:
            return cls(os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY), device)
        except OSError:  # It has hung up.
            return None

    def is_at(self, fd: int) -> bool:
        """Return whether a descriptor leads to it."""
        return os.isatty(fd) and os.fstat(fd).st_rdev == self._device

    def is_in_foreground(self) -> bool:
        """Return whether its keys are meant for hostctl's process group at present."""
        try:
            return os.tcgetpgrp(self.fd) == os.getpgrp()
        except OSError:
            return False


class RelayedTerminal:
    """A terminal for the command, whose other end hostctl connects to the caller's."""

    def __init__(self, outer: CallersTerminal) -> None:
        self.outer = outer
        self.master, self.slave = os.openpty()
        self._saved_modes: list[Any] | None = None
        self._typed = b""
        os.set_blocking(self.master, False)
        if outer.is_in_foreground():  # Otherwise the modes are those of a shell's line editor.
            termios.tcsetattr(self.slave, termios.TCSANOW, termios.tcgetattr(outer.fd))
        self.resize()

    @property
    def has_keys(self) -> bool:
        """Whether what is typed goes to the command."""
        return self._saved_modes is not None

    def resize(self) -> None:
        """Give it the size of the caller's terminal."""
        with suppress(OSError):
            size = fcntl.ioctl(self.outer.fd, termios.TIOCGWINSZ, bytes(8))
            fcntl.ioctl(self.master, termios.TIOCSWINSZ, size)

    def take_keys(self) -> None:
        """Put the caller's terminal into raw mode."""
        if not self.has_keys:
            self._saved_modes = termios.tcgetattr(self.outer.fd)
            tty.setraw(self.outer.fd, termios.TCSADRAIN)
            self.resize()

    def release_keys(self) -> None:
        """Show what the command has written, and give the caller's terminal its modes back."""
        while self.pass_output():
            pass
        modes, self._saved_modes = self._saved_modes, None
        if modes is not None and self.outer.is_in_foreground():
            with suppress(termios.error):
                termios.tcsetattr(self.outer.fd, termios.TCSADRAIN, modes)

    @property
    def is_full(self) -> bool:
        """Whether typed keys wait for the command to read earlier ones."""
        return bool(self._typed)

    def pass_keys(self) -> None:
        """Pass on the keys that wait, or else read more."""
        try:
            self._typed = self._typed or os.read(self.outer.fd, READ_BYTES)
            if not self._typed:
                raise EOFError
            self._typed = self._typed[os.write(self.master, self._typed) :]
        except BlockingIOError:
            return
        except (EOFError, OSError):  # One of the terminals has hung up.
            self._saved_modes, self._typed = None, b""

    def pass_output(self) -> bool:
        """Show a piece of the command's output, and return whether there was any."""
        try:
            data = os.read(self.master, READ_BYTES)
        except BlockingIOError:  # hostctl keeps the other end open, so this one never ends.
            return False
        if not self.has_keys:  # The caller's terminal adds the carriage returns.
            data = data.replace(b"\r\n", b"\n")
        with suppress(OSError):
            write_all(self.outer.fd, memoryview(data))
        return bool(data)
