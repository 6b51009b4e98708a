"""Connects the terminal of ``hostctl run`` to the containers that stop at a ``breakpoint()``.

``hostd/runner/debugger.py`` is the other side. Containers take turns, in the order of their stops.
"""

from __future__ import annotations

import codecs
import json
import os
import queue
import sys
import threading
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from hostd.cli.settings import Settings, is_terminal
from hostd.errors import Error, from_problem
from hostd.runner.debugging import WANTS_LINE, announced_command
from hostd.sdk.platform.console import is_in_background

if TYPE_CHECKING:
    from hostd.sdk.websocket import WebSocket

KEYBOARD_BYTES = 4_096


def has_terminal() -> bool:
    """Return whether somebody could type commands for a debugger."""
    return is_terminal(sys.stdin) and is_terminal(sys.stdout) and not is_in_background()


class Debugger:
    """Serves breakpoints in a thread, because the main thread waits for the user's calls."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._stops: queue.SimpleQueue[tuple[str, list[str]]] = queue.SimpleQueue()
        self._thread: threading.Thread | None = None
        self.is_attached = False
        """The terminal belongs to a container, so no progress may be drawn on it."""

    def takes(self, line: Mapping[str, Any]) -> bool:
        """Return whether a log line announces a breakpoint, which is then served in its turn."""
        if line["stream"] != "stderr" or (command := announced_command(line["text"])) is None:
            return False
        self._stops.put((line["container_id"], command))
        if self._thread is None:
            self._thread = threading.Thread(target=self._serve, name="debugger", daemon=True)
            self._thread.start()
        return True

    def _serve(self) -> None:
        from hostd.sdk.api import routes

        while True:
            container_id, command = self._stops.get()
            self.is_attached = True
            _say(f"breakpoint in {container_id}; its timeout keeps running; type c to continue")
            try:
                path = routes.exec_in_container(container_id).path
                socket = self._settings.client().websocket(path)
                try:
                    _converse(socket, command)
                finally:
                    socket.close()
            except (Error, OSError) as error:
                _say(f"the debugger of {container_id} has ended: {error}")
            finally:
                self.is_attached = False


def _converse(socket: WebSocket, command: list[str]) -> None:
    """Run the relay in the container. Show its output, and send a line whenever it wants one."""
    from hostd.cli.terminal import BINARY, STDIN, TEXT

    socket.send([json.dumps({"args": command, "tty": False}).encode()], kind=TEXT)
    decoder = codecs.getincrementaldecoder("utf-8")("replace")
    was_silent = False
    while True:
        if (message := socket.receive()) is None:
            if was_silent:
                raise OSError("hostd does not answer any more")
            was_silent = True
            socket.ping()
            continue
        was_silent = False
        kind, data = message
        if kind == TEXT:
            if "problem" in (end := json.loads(bytes(data))):
                raise from_problem(end["problem"])
            return
        if kind != BINARY:
            continue
        output = bytes(data[1:])
        sys.stdout.write(decoder.decode(output.replace(WANTS_LINE, b"")))
        sys.stdout.flush()
        if WANTS_LINE not in output:
            continue
        # Not sys.stdin: a thread that holds its lock would abort the interpreter's exit.
        if line := os.read(0, KEYBOARD_BYTES):
            socket.send([STDIN, line])
        else:
            socket.send([json.dumps({"eof": True}).encode()], kind=TEXT)


def _say(text: str) -> None:
    print(f"hostd: {text}", file=sys.stderr, flush=True)
