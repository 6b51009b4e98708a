"""Asks hostd for the container with the GPUs, and follows it through restarts of daemons."""

from __future__ import annotations

import json
import os
import stat
import time
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from hostd.cli.terminal import BINARY, PAUSE_S, RESUME_S, STDERR, STDOUT, TEXT
from hostd.errors import ConflictError, ConnectionError, DaemonStoppedError, Error, from_problem
from hostd.sdk.client import REOPEN_TIMEOUT_S
from hostd.shared.gpu_run_protocol import GPU_RUN_TICKET

if TYPE_CHECKING:
    from hostd.sdk.client import Client
    from hostd.sdk.websocket import WebSocket

BREAKS = (ConnectionError, DaemonStoppedError, BrokenPipeError, ConnectionResetError)
OTHER_BORROWER = b'"gpu run in '
"""The reason for a wait has these words if another ``gpu run`` has the GPUs."""
PIPELINE_HINT = (
    b"hint: if that gpu run is in the same pipeline, each needs a GPU of its own;"
    b" hostctl gpu run sh -c 'FIRST | SECOND' needs only one\n"
)


class Grant:
    """The shell of one ``gpu run``. One thread at a time may use it."""

    def __init__(self, client: Client, request: dict[str, Any]) -> None:
        self.is_connected = False
        self.is_confirmed = False
        """Whether the present connection has reached the running shell."""
        self.line_end = b"\n"
        self._client = client
        self._request = request
        self._socket: WebSocket | None = None
        self._ticket = ""
        self._shell: dict[str, Any] = {}
        self._read = {"stdout": 0, "stderr": 0}
        self._last_notice = b""
        self._has_hinted = False

    def wait(self, new_command: Callable[[], list[str]]) -> None:
        """Wait in the queue until the launcher has started.

        Args:
            new_command: returns the command of a launcher, and makes all earlier ones end without
                running anything. A request that has broken off may still have started one.

        Raises:
            Error: hostd has refused the request, or has stayed away for too long.
        """
        broke_at_s = None
        while True:
            try:
                env = {**self._request["env"], GPU_RUN_TICKET: self._ticket}
                self._open("resumable=1", {**self._request, "args": new_command(), "env": env})
                while "shell" not in (told := self._next()):
                    if "exit_code" in told:
                        raise ConflictError("the command's container ended before it began")
                    if "ticket" in told:
                        self._ticket = told["ticket"]
                    else:
                        broke_at_s = None
            except BREAKS:
                if broke_at_s is None and not self._ticket:
                    self.say(b"hostd does not answer, so the command waits for up to 5 minutes\n")
                broke_at_s = broke_at_s or time.monotonic()
                if time.monotonic() > broke_at_s + RESUME_S:
                    raise
                time.sleep(PAUSE_S)
            else:
                self._shell = {"id": told["shell"], "key": told["key"]}
                self._read = {"stdout": 0, "stderr": 0}
                return

    def follow(self) -> int | Error:
        """Return the launcher's status once the GPUs are back, or why hostd has ended it.

        The command needs no daemon, so this tries to reach one for as long as hostctl runs.
        """
        while True:
            try:
                if not self.is_connected:
                    self._open("resume=1", {**self._shell, **self._read, "tty": False})
                while "exit_code" not in (told := self._next()):
                    pass
                return int(told["exit_code"])
            except BREAKS:
                self.is_connected = False
                time.sleep(PAUSE_S)
            except Error as error:
                return error

    def say(self, line: bytes) -> None:
        """Write a line of hostd's own to standard error."""
        with suppress(OSError):
            os.write(2, line.replace(b"\n", self.line_end))

    def _open(self, query: str, first: dict[str, Any]) -> None:
        if self._socket is not None:
            self._socket.abort()
        self._socket = self._client.websocket(f"/api/v1/shell?{query}", timeout=REOPEN_TIMEOUT_S)
        self._socket.send([json.dumps(first).encode()], kind=TEXT)
        self.is_connected, self.is_confirmed = True, False

    def _next(self) -> dict[str, Any]:
        """Return the next message of text, or an empty one for any other sign of life."""
        assert self._socket is not None
        if (message := self._socket.receive()) is None:
            self._socket.ping()
            if (message := self._socket.receive()) is None:
                raise ConnectionError("hostd does not answer any more")
        kind, data = message
        if kind == TEXT:
            told: dict[str, Any] = json.loads(bytes(data))
            if "problem" in told:
                raise from_problem(told["problem"])
            self.is_confirmed |= "shell" in told
            return told
        if kind == BINARY and len(data):
            self._show(data[0], bytes(data[1:]))
        return {}

    def _show(self, channel: int, text: bytes) -> None:
        if channel in (STDOUT, STDERR):  # A launcher writes only if it fails.
            self._read["stdout" if channel == STDOUT else "stderr"] += len(text)
        elif text == self._last_notice:  # A new leader gives the reason for the wait again.
            return
        self._last_notice = text
        self.say(text)
        if OTHER_BORROWER in text and not self._has_hinted and _is_in_pipeline():
            self._has_hinted = True
            self.say(PIPELINE_HINT)


def _is_in_pipeline() -> bool:
    for fd in (0, 1):
        with suppress(OSError):  # The caller has closed it.
            if stat.S_ISFIFO(os.fstat(fd).st_mode):
                return True
    return False
