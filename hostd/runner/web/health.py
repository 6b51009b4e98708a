"""Waits until a user's own server is ready, and ends the container when that server has died."""

from __future__ import annotations

import os
import signal
import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress

from hostd.runner import context, wire

POLL_S = 0.02
USUAL_PATH = "/health"
"""Is asked if no path is named, with HEAD, which has no effects. llama.cpp gives 503 at first."""
USUAL_SILENCE_S = 1.0
"""A server that keeps that request waiting for so long will keep others waiting too."""
WATCH_EVERY_S = 1.0
CLOSED_S = 3.0
"""A port may be closed for so long, as when a server restarts itself."""
PROBE_EVERY_S, PROBE_TIMEOUT_S, PROBE_FAILURES = 5.0, 20.0, 3
"""These govern the probes of a named health path, once the server is ready."""
_NO_ANSWER = 0


class Health:
    """Knows how to ask one server."""

    def __init__(self, port: int, path: str | None) -> None:
        self._port = port
        self._path = path
        self.answered_s = 0.0
        """When the server last sent a part of an answer, on the monotonic clock."""

    def wait_ready(self, timeout_s: float) -> None:
        """Return when the server takes requests.

        Raises:
            TimeoutError: it does not listen in time, or its health path does not agree.
            RuntimeError: no process or thread is left that could listen.
        """
        deadline_s = time.monotonic() + timeout_s
        while True:
            can_listen, left_s = _has_company(), deadline_s - time.monotonic()
            status = self._status(max(left_s, 1.0) if self._path else USUAL_SILENCE_S)
            if status is not None and (200 <= status < 300 if self._path else status != 503):
                return
            if status is None and not can_listen:
                raise RuntimeError(self._not_listening(", and no process of a server is left"))
            if time.monotonic() > deadline_s:
                break
            time.sleep(POLL_S if status is None else 5 * POLL_S)
        more = "startup_timeout= gives it more time"
        if status is None:
            raise TimeoutError(f"{self._not_listening(f' after {timeout_s:g} s')}; {more}")
        if self._path:
            raise TimeoutError(f"{self._describe(status)} after {timeout_s:g} s; {more}")
        _say(f"{self._describe(status)} after {timeout_s:g} s, and gets requests anyway; {more}")

    def _not_listening(self, when: str) -> str:
        return (
            f"nothing listens on port {self._port}{when}: the function must start a server"
            f" that listens on 0.0.0.0:{self._port}, and return"
        )

    def _describe(self, status: int) -> str:
        answer = f"status {status}" if status else "no answer"
        return f"the server on port {self._port} gives {answer} at {self._path or USUAL_PATH}"

    def _status(self, timeout_s: float) -> int | None:
        """Return the status of the health path, or ``_NO_ANSWER``; None if the port is closed."""
        target = f"GET {self._path}" if self._path else f"HEAD {USUAL_PATH}"
        request = f"{target} HTTP/1.1\r\nHost: 127.0.0.1:{self._port}\r\nConnection: close\r\n\r\n"
        try:
            connection = socket.create_connection(("127.0.0.1", self._port), timeout_s)
        except OSError as error:
            return _NO_ANSWER if isinstance(error, socket.timeout) else None
        status = _NO_ANSWER
        with connection, connection.makefile("rb") as answer, suppress(OSError):
            connection.sendall(request.encode())
            code = answer.readline(256).partition(b" ")[2][:3]
            status = int(code) if code.isdigit() else _NO_ANSWER
            # A server logs an error if its client leaves in the middle of the answer.
            connection.settimeout(5 * POLL_S)
            answer.read(64 * 1024)
        return status

    def watch(self, is_working: Callable[[float], bool] = lambda _: False) -> None:
        """Watch the server from now on.

        Args:
            is_working: whether the server has had work since a time, which another watch judges.
                SGLang's health path fails whenever one step of a batch takes 20 seconds.
        """
        start_thread(self._watch_port)
        if self._path:
            status = wire.EXIT_SERVER_UNHEALTHY
            start_thread(lambda: end_container(status, self.wait_unhealthy(is_working)))

    def _watch_port(self) -> None:
        open_s = time.monotonic()
        while True:
            time.sleep(WATCH_EVERY_S)
            if self._is_listening():
                open_s = time.monotonic()
            elif time.monotonic() - open_s >= CLOSED_S:
                end_container(
                    wire.EXIT_SERVER_GONE, f"nothing listens on port {self._port} any more"
                )

    def _is_listening(self) -> bool:
        """Try to bind the port first: unlike a connection, that shows in no server's log."""
        try:
            with socket.socket() as trial:
                trial.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                trial.bind(("127.0.0.1", self._port))
        except OSError:
            return True
        return False

    def wait_unhealthy(self, is_working: Callable[[float], bool]) -> str:
        """Return the reason, once several probes of the health path in a row have failed."""
        failures = 0
        while True:
            time.sleep(PROBE_EVERY_S)
            asked_s, status = time.monotonic(), self._status(PROBE_TIMEOUT_S)
            is_busy = status == _NO_ANSWER and self.answered_s > asked_s
            # A closed port is for the other thread to judge.
            if status is None or is_busy or 200 <= status < 300:
                failures = 0
            elif not is_working(asked_s):
                failures += 1
            if failures >= PROBE_FAILURES:
                return f"{self._describe(status or 0)} repeatedly"


def start_thread(target: Callable[[], None]) -> None:
    """Run a function in a thread that leaves all signals to the runner."""
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        threading.Thread(target=target, name="hostd-health", daemon=True).start()
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _has_company() -> bool:
    """Return whether the container has a thread or process besides the runner and its inits."""
    if len(os.listdir("/proc/self/task")) > 1:
        return True
    # A process that forks and ends between the listing and the look is found in the second round.
    for _ in range(2):
        for pid in set(filter(str.isdigit, os.listdir("/proc"))) - {"1", str(os.getpid())}:
            with suppress(OSError), open(f"/proc/{pid}/stat", "rb") as file:
                name, _, rest = file.read().partition(b"(")[2].rpartition(b") ")
                if name != b"init" and not (rest[:1] == b"Z" and rest.split()[17] == b"1"):
                    return True
    return False


def _say(text: str) -> None:
    with suppress(OSError):
        os.write(2, f"hostd: {text}\n".encode())


def end_container(status: int, reason: str) -> None:
    """End the container as a crash does. The daemon knows the cause by the exit status."""
    if not context.is_ending:  # An exit hook may have stopped the server.
        _say(f"{reason}, so this container ends")
        os._exit(status)
