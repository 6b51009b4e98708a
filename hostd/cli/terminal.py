"""A command elsewhere with its input and output here: pipes, or this terminal in raw mode.

The main thread writes what arrives; a second one reads standard input and sends it.

A shell outlives a daemon that is killed and a change of the leader. The client then connects again,
and says how many bytes it has sent and received.
"""

from __future__ import annotations

import json
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from hostd.cli.settings import is_terminal
from hostd.errors import (
    ConnectionError,
    DaemonStoppedError,
    LinkLostError,
    TimeoutError,
    from_problem,
)
from hostd.sdk.platform.console import is_in_background, standard_input, write_all

if TYPE_CHECKING:
    from hostd.sdk.websocket import WebSocket

TEXT, BINARY, PONG = 1, 2, 10
"""Kinds of messages (RFC 6455)."""
STDIN, STDOUT, STDERR = b"\0", 1, 2
CONTROL_C = b"\3"
RESUME_S, PAUSE_S = 300.0, 0.5
"""How long a client tries to resume a shell, and its pause before each try."""
BROKEN = "the connection to hostd ended before the command did"
READ_BYTES = 32 * 1024


def terminal_request(env: Mapping[str, str]) -> dict[str, object]:
    """What the request says of this terminal, if both its ends are one, and of variables."""
    if not (is_terminal(sys.stdin) and is_terminal(sys.stdout)) or is_in_background():
        return {"tty": False, "env": dict(env)}
    columns, rows = os.get_terminal_size(sys.stdout.fileno())
    known = {"TERM": os.environ.get("TERM", "xterm"), **env}
    return {"tty": True, "rows": rows, "columns": columns, "env": known}


def run_session(
    socket: WebSocket,
    request: dict[str, object],
    reconnect: Callable[[], WebSocket] | None = None,
) -> int:
    """Run what the request asks for until it ends; its exit code.

    Args:
        reconnect: opens a connection on which a shell can be resumed.

    Raises:
        Error: the server refused, or the connection broke.
    """
    socket.send([json.dumps(request).encode()], kind=TEXT)
    link = _Link(socket, has_terminal=bool(request["tty"]))
    with standard_input(link.has_terminal) as events:
        threading.Thread(target=_send_input, args=(link, events), daemon=True).start()
        try:
            while True:
                try:
                    return _write_output(link)
                except ConnectionError as error:
                    if link.is_interrupted:
                        raise KeyboardInterrupt from None
                    if reconnect is None or link.shell is None or isinstance(error, LinkLostError):
                        raise
                link.resume(reconnect)
        finally:
            link.close()


class _Link:
    """The connection that both threads use, and how far each stream has come."""

    def __init__(self, socket: WebSocket, *, has_terminal: bool) -> None:
        self.socket = socket
        self.has_terminal = has_terminal
        self.shell: dict[str, Any] | None = None
        """The id and the key with which the server lets the shell be resumed."""
        self.position = {"stdin": 0, "stdout": 0, "stderr": 0}
        self.is_interrupted = False
        """The user has typed Ctrl-C while the network was away."""
        self._sending = threading.Lock()
        self._is_up = threading.Event()
        self._is_up.set()
        self._is_given_up = threading.Event()
        self._broke_at_s: float | None = None
        self._controls: dict[str, object] = {}
        """The last window size or the end of the input, which a resumed shell may have missed."""

    def send_input(self, data: bytes) -> None:
        """Send input, on the next connection if this one is broken. Keys are dropped meanwhile."""
        if self.has_terminal and CONTROL_C in data and self.socket.is_paused:
            self.is_interrupted = True
            self.socket.abort()
            return
        while not self._is_given_up.is_set():
            if self.has_terminal and not self._is_up.is_set():
                if CONTROL_C in data:
                    self._is_given_up.set()
                return
            self._is_up.wait()
            with self._sending, suppress(OSError):
                if self._is_up.is_set():
                    self.socket.send([STDIN, data])
                    self.position["stdin"] += len(data)
                    return
            self._is_given_up.wait(PAUSE_S)
        raise ConnectionError("the session is over")

    def send_control(self, name: str, value: object) -> None:
        """Send a new window size or the end of the input."""
        with self._sending, suppress(OSError):
            self._controls[name] = value
            if self._is_up.is_set():
                self.socket.send([json.dumps({name: value}).encode()], kind=TEXT)

    def confirm(self, shell: dict[str, Any]) -> None:
        """Note that the shell runs and this connection reaches it."""
        self.shell = {"id": shell["shell"], "key": shell["key"]}
        if self._broke_at_s is not None:  # Otherwise the lock may be held for unread input.
            with self._sending, suppress(OSError):
                self._broke_at_s = None
                self._is_up.set()
                self._say("the shell goes on")
                self.socket.send([json.dumps(self._controls).encode()], kind=TEXT)

    def resume(self, reconnect: Callable[[], WebSocket]) -> None:
        """Ask for the shell on a new connection.

        Raises:
            ConnectionError: the time for that is over, or the user has pressed Ctrl-C.
        """
        self._is_up.clear()
        self.socket.abort()
        if self._broke_at_s is None:
            self._broke_at_s = time.monotonic()
            self._say("the connection to the shell has broken; connecting again (Ctrl-C gives up)")
        while not self._is_given_up.wait(PAUSE_S):
            if time.monotonic() > self._broke_at_s + RESUME_S:
                break
            with self._sending, suppress(OSError, TimeoutError, DaemonStoppedError):
                self.socket.close()
                self.socket = reconnect()
                wanted = {**(self.shell or {}), **self.position, "tty": self.has_terminal}
                self.socket.send([json.dumps(wanted).encode()], kind=TEXT)
                return
        raise ConnectionError(BROKEN, hint="hostctl doctor")

    def close(self) -> None:
        """End the connection, and with it the thread that sends input."""
        self._is_given_up.set()
        if self._sending.acquire(timeout=PAUSE_S):
            self._sending.release()
        else:  # A good-bye would wait behind input that the command has not read.
            self.socket.abort()
        self.socket.close()

    def _say(self, text: str) -> None:
        line = f"\r\nhostd: {text}\r\n" if self.has_terminal else f"hostd: {text}\n"
        write_all(2, memoryview(line.encode()))


def _write_output(link: _Link) -> int:
    was_silent = False
    while True:
        message = _next(link.socket)
        if message is None:
            # Silence is normal; no answer to a ping is not.
            if was_silent:
                raise ConnectionError("hostd does not answer any more")
            was_silent = True
            link.socket.ping()
            continue
        was_silent = False
        kind, data = message
        if kind == BINARY and len(data):
            write_all(1 if data[0] == STDOUT else 2, data[1:])
            if data[0] in (STDOUT, STDERR):
                link.position["stdout" if data[0] == STDOUT else "stderr"] += len(data) - 1
        elif kind == TEXT:
            if "shell" not in (told := json.loads(bytes(data))):
                return _exit_code(told)
            link.confirm(told)


def _next(socket: WebSocket) -> tuple[int, memoryview] | None:
    try:
        return socket.receive()
    except LinkLostError:
        raise
    except ConnectionError as error:
        # Which of the two threads saw it first only decides how the error is worded.
        raise ConnectionError(BROKEN, hint="hostctl doctor") from error


def _exit_code(end: dict[str, Any]) -> int:
    if "problem" in end:
        raise from_problem(end["problem"])
    return int(end["exit_code"])


def _send_input(link: _Link, events: Iterator[bytes | os.terminal_size]) -> None:
    """Send standard input until it ends, and window sizes until the session ends."""
    with suppress(OSError, ConnectionError, ValueError):  # The main thread knows how it ended.
        for event in events:
            if isinstance(event, os.terminal_size):
                link.send_control("resize", [event.lines, event.columns])
            elif event:
                link.send_input(event)
            else:
                link.send_control("eof", True)
