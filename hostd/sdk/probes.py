"""Probe: when a sandbox counts as ready."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from hostd.errors import (
    ConflictError,
    ContainerStartError,
    InvalidError,
    SandboxTerminatedError,
    TimeoutError,
)
from hostd.sdk.arguments import checked_class
from hostd.sdk.options import number, whole_number
from hostd.sdk.waiting import finish, pause

if TYPE_CHECKING:
    from hostd.sdk.sandbox import Sandbox
    from hostd.sdk.waiting import Steps

INTERVAL_MS_MAX = 60_000
ENDS_WITHIN_S = 2.0
LISTENS = "0A"
"""State of a socket in /proc/net/tcp (TCP_LISTEN)."""


@checked_class
class Probe:
    """Made by ``with_tcp`` or ``with_exec``; ``Sandbox.wait_until_ready`` asks it."""

    def __init__(self, command: tuple[str, ...], port: int | None, interval_ms: float) -> None:
        self._command = command
        self._port = port
        """Something must listen here; None: the command must succeed."""
        self.tcp_port, self.interval_ms = port, interval_ms
        self.exec_argv = command if port is None else None
        self._interval_s = number("interval_ms", interval_ms, 1, INTERVAL_MS_MAX) / 1000

    @staticmethod
    def with_tcp(port: int, *, interval_ms: float = 100) -> Probe:
        """Ready when a server listens on this port. The image needs ``cat``."""
        command = ("cat", "/proc/net/tcp", "/proc/net/tcp6")
        return Probe(command, whole_number("port", port, 1, 65_535), interval_ms)

    @staticmethod
    def with_exec(*command: str, interval_ms: float = 100) -> Probe:
        """Ready when this command succeeds in the sandbox."""
        if not command:
            raise InvalidError(
                "with_exec was given no command", hint='with_exec("test", "-e", "/x")'
            )
        return Probe(command, None, interval_ms)

    def wait(self, sandbox: Sandbox, timeout: float) -> None:
        """Ask until the sandbox is ready; see ``Sandbox.wait_until_ready``."""
        finish(self.wait_steps(sandbox, timeout))

    def wait_steps(self, sandbox: Sandbox, timeout: float) -> Steps[None]:
        """The same as steps (``waiting.py``)."""
        give_up = time.monotonic() + timeout
        while not (yield from self._holds(sandbox)):
            if time.monotonic() > give_up:
                raise TimeoutError(f"sandbox {sandbox.object_id} was not ready in {timeout:g} s")
            yield from pause(self._interval_s)

    def _holds(self, sandbox: Sandbox) -> Steps[bool]:
        try:
            process = sandbox.exec(*self._command)
        except (ConflictError, ContainerStartError):
            # The program is not there, or the sandbox just ends, which is told a moment later.
            if not _ends(sandbox):
                raise
            raise SandboxTerminatedError(
                f"sandbox {sandbox.object_id} ended before it was ready",
                returncode=sandbox.returncode,
            ) from None
        if self._port is None:
            return (yield from process.wait.steps()) == 0
        # Local address and port in hexadecimal, the other side's, the state.
        rows = [line.split() for line in process.stdout.read().splitlines()]
        return any(row[3:4] == [LISTENS] and row[1].endswith(f":{self._port:04X}") for row in rows)


def _ends(sandbox: Sandbox) -> bool:
    give_up = time.monotonic() + ENDS_WITHIN_S
    while sandbox.poll() is None and time.monotonic() < give_up:
        time.sleep(0.05)
    return sandbox.poll() is not None
