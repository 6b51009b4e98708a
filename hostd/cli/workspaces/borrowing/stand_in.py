"""Makes hostctl stand in for a borrowed command towards the shell that has started it.

hostctl hands its descriptors and settings to ``launcher.py``. From then on, it passes each signal
on, stops when the command stops, and ends in the way in which the command has ended.
"""

from __future__ import annotations

import os
import resource
import signal
import socket
import sys
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from hostd.cli.workspaces.borrowing import caller, launcher
from hostd.cli.workspaces.borrowing.grant import Grant
from hostd.cli.workspaces.borrowing.launcher import Channel, wait_readable, watch_signals
from hostd.cli.workspaces.borrowing.terminals import (
    CallersTerminal,
    RelayedTerminal,
    is_interactive_shell,
)
from hostd.errors import ConflictError, ContainerStartError, Error
from hostd.shared.gpu_run_protocol import GPU_RUN_TERMINAL

if TYPE_CHECKING:
    from hostd.sdk.client import Client

FAULTS = {signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGSEGV}
OWN_EVENTS = {signal.SIGCHLD, signal.SIGPIPE, signal.SIGXFSZ}
TERMINAL_STOPS = {signal.SIGTTIN, signal.SIGTTOU}
"""These stop hostctl, and the launcher then stops the command."""
PASSED_ON = launcher.CATCHABLE - FAULTS - OWN_EVENTS - TERMINAL_STOPS
POLL_S = 0.05
WITNESS_TIMEOUT_S = 0.5


def run_borrowed(client: Client, request: dict[str, Any], words: Sequence[str]) -> int:
    """Run a command with the request's GPUs, and return its exit code or die of its signal.

    Raises:
        Error: hostd could not start the command, or has ended it.
    """
    numbers = caller.inherited_fds()
    for _ in {0, 1, 2}.difference(numbers):  # No socket may get the number of a closed stream.
        os.open(os.devnull, os.O_RDWR)
    launcher.rename_process("hostctl")
    ignored, blocked = caller.inherited_signals()
    for number in {signal.SIGINT, signal.SIGTERM, signal.SIGHUP}.difference(ignored):
        signal.signal(number, signal.SIG_DFL)  # A shell ends its loop only if hostctl dies of it.
    is_shell, outer = is_interactive_shell(words), CallersTerminal.find()
    variables = caller.inherited_variables()
    variables = caller.with_own_tmux_server(variables, words, is_shell=is_shell)
    asked = caller.for_request(variables)
    order = {
        **caller.inherited_settings(),
        "words": [os.fsencode(word) for word in words],
        "variables": variables,
        "asked": [name.encode() for name in asked],
        "ignored": ignored,
        "blocked": blocked,
    }
    relayed = None
    if outer is not None and outer.is_at(0) and (is_shell or not outer.is_in_foreground()):
        relayed = RelayedTerminal(outer)
    elif outer is not None:
        asked[GPU_RUN_TERMINAL] = outer.name
    grant = Grant(client, {**request, "env": asked, "workdir": "/", "tty": False})
    stand_in = StandIn(grant, relayed, wants_keys=is_shell)
    stand_in.start(order, numbers)
    return _end_like(stand_in.follow())


class _GroupWitness:
    """A child in hostctl's process group, which shows whether a signal was for the whole group."""

    def __init__(self) -> None:
        self._socket, theirs = socket.socketpair()
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, launcher.CATCHABLE)
        self._pid = os.fork()
        if self._pid == 0:
            try:
                os.closerange(0, fd := theirs.fileno())
                for other in map(int, os.listdir("/proc/self/fd")):
                    if other > fd:
                        os.closerange(other, other + 1)
                while asked := theirs.recv(1):
                    theirs.send(b"y" if signal.sigtimedwait(asked, 0) else b"n")
            finally:
                os._exit(0)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        theirs.close()

    def has_got(self, number: int) -> bool:
        """Return whether it has got a signal since the last question about that one."""
        try:
            self._socket.send(bytes([number]))
            if not wait_readable([self._socket.fileno()], WITNESS_TIMEOUT_S):
                os.kill(self._pid, signal.SIGCONT)  # Its group was stopped, and only hostctl woken.
            return self._socket.recv(1) != b"n"
        except OSError:
            return True

    def close(self) -> None:
        """End it."""
        with suppress(OSError):
            os.kill(self._pid, signal.SIGKILL)
            os.waitpid(self._pid, 0)


class StandIn:
    """hostctl's side of one command."""

    _channel: Channel
    _follower: threading.Thread
    _signals: int

    def __init__(self, grant: Grant, terminal: RelayedTerminal | None, *, wants_keys: bool) -> None:
        self._grant = grant
        self._witness = _GroupWitness()  # It is forked before there is a second thread.
        self._terminal = terminal
        self._wants_keys = wants_keys
        self._listener: socket.socket | None = None
        self._outcome: int | Error | None = None
        """What hostd has said about the container's end."""

    def start(self, order: dict[str, Any], numbers: list[int]) -> None:
        """Wait for the GPUs, and hand the command over with the descriptors of these numbers."""
        terminal, fds = self._terminal, numbers
        if terminal is not None:
            fds = [terminal.slave if terminal.outer.is_at(fd) else fd for fd in numbers]
            fds.insert(0, terminal.slave)
        fds = [os.open("/proc/self/cwd", os.O_PATH), *fds]
        order = {**order, "numbers": numbers, "has_terminal": terminal is not None}
        while not self._hand_over(order, fds):
            self._follower.join(launcher.HANDOVER_TIMEOUT_S)
            if isinstance(self._outcome, Error):
                if self._outcome.fields.get("is_client_gone"):  # It was suspended in the queue.
                    continue
                raise self._outcome
            if self._outcome != launcher.NO_HANDOVER:
                raise ContainerStartError(
                    f"{sys.executable} could not start the command in the container with the GPUs"
                )
        # Whoever is at the other end of a pipe must notice when the command closes it.
        null = os.open(os.devnull, os.O_RDWR)
        for fd in set(numbers) - {2}:
            os.dup2(null, fd)

    def _new_launcher(self) -> list[str]:
        if self._listener is not None:
            self._listener.close()
        address = f"hostd-gpu-run-{os.urandom(12).hex()}"
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(f"\0{address}")
        self._listener.listen()
        return [sys.executable, "-I", "-S", launcher.__file__, address]

    def _hand_over(self, order: dict[str, Any], fds: list[int]) -> bool:
        """Return whether a launcher has taken the command. If not, it has not run it."""
        self._grant.wait(self._new_launcher)
        self._outcome = None
        self._follower = threading.Thread(target=self._follow_grant, daemon=True)
        self._follower.start()
        if not self._accept() or wait_readable([self._channel.socket.fileno()], 0):
            return False  # The launcher has failed, or has given up.
        for number in PASSED_ON:  # These are from the time in the queue.
            self._witness.has_got(number)
        self._signals = watch_signals(PASSED_ON)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, PASSED_ON)
        self._channel.send("run", {**order, "is_in_foreground": self._take_keys()})
        with suppress(OSError):  # ``follow`` finds that it is gone.
            self._channel.send_fds(fds)
        return True

    def _accept(self) -> bool:
        assert self._listener is not None
        deadline_s = time.monotonic() + launcher.HANDOVER_TIMEOUT_S
        with self._listener as listener:
            while self._follower.is_alive() and time.monotonic() < deadline_s:
                if wait_readable([listener.fileno()], POLL_S):
                    self._channel = Channel(listener.accept()[0])
                    if self._channel.peer_uid in (0, os.geteuid()):
                        return True
                    self._channel.socket.close()
        return False

    def follow(self) -> int:
        """Return the exit code, or the negative number of a signal, once the GPUs are back."""
        try:
            message = self._serve()
            code = message[1] if message[0] == "ended" else None
            if code is not None and code >= 0 and message[2]:
                self._grant.say(
                    b"hostd: the command has ended, so the programs that it has left running are"
                    b" ended too (%d); wait for them to keep the GPU\n" % message[2]
                )
            while self._follower.is_alive() and self._grant.is_connected:
                self._follower.join(POLL_S)
                self._release_keys()  # This shows the last output of those programs.
        finally:
            self._witness.close()
            self._release_keys()
        # After a break, hostd may know no more than that the container has ended.
        if isinstance(self._outcome, Error) and (code is None or self._grant.is_confirmed):
            raise self._outcome
        if code is None:
            raise ConflictError("the command was ended, because its launcher was killed")
        return int(code)

    def _follow_grant(self) -> None:
        self._outcome = self._grant.follow()

    def _serve(self) -> tuple[Any, ...]:
        """Pass signals, keys and output on, and return the launcher's last message."""
        link, terminal = self._channel.socket.fileno(), self._terminal
        while True:
            fds, timeout_s = [self._signals, link], None
            if terminal is not None:
                fds.append(terminal.master)
                if terminal.is_full:
                    timeout_s = POLL_S
                elif terminal.has_keys:
                    fds.append(terminal.outer.fd)
            ready = wait_readable(fds, timeout_s)
            if self._signals in ready:
                for number in os.read(self._signals, 4096):
                    self._pass_on(number)
            if terminal is not None:
                terminal.pass_output()
                if terminal.is_full or terminal.outer.fd in ready:
                    terminal.pass_keys()
            if link in ready:
                message = self._channel.receive()
                if message[0] != "stopped":
                    self._release_keys()
                    return message
                self._on_stop(message[1])

    def _pass_on(self, number: int) -> None:
        is_for_group = self._witness.has_got(number)
        if number == signal.SIGWINCH and self._terminal is not None:
            self._terminal.resize()
        else:
            self._channel.send("signal", number, is_for_group)

    def _on_stop(self, number: int) -> None:
        """Stop as the command has, unless it only waits for keys that hostctl can give it."""
        asks_for_keys = number in TERMINAL_STOPS
        self._wants_keys |= asks_for_keys
        if not (asks_for_keys and self._take_keys()):
            self._release_keys()
            _raise_unhandled(number)
            self._witness.has_got(signal.SIGCONT)
            if not self._take_keys() and asks_for_keys:
                wait_readable([self._signals], launcher.LOOK_EVERY_S)  # It will stop again at once.
        if self._terminal is not None and self._terminal.has_keys:
            self._channel.send("foreground")
        self._channel.send("signal", int(signal.SIGCONT), True)

    def _take_keys(self) -> bool:
        terminal = self._terminal
        if terminal is None or not (self._wants_keys and terminal.outer.is_in_foreground()):
            return False
        terminal.take_keys()
        self._grant.line_end = b"\r\n"
        return True

    def _release_keys(self) -> None:
        if self._terminal is not None:
            self._terminal.release_keys()
        self._grant.line_end = b"\n"


def _raise_unhandled(number: int) -> None:
    """Let a signal have its default effect on hostctl, and catch no SIGCONT that follows it."""
    numbers = launcher.CATCHABLE & {number, signal.SIGCONT}
    handlers = {each: signal.signal(each, signal.SIG_DFL) for each in numbers}
    signal.pthread_sigmask(signal.SIG_UNBLOCK, numbers)
    signal.raise_signal(number)
    for each, handler in handlers.items():
        signal.signal(each, handler)


def _end_like(code: int) -> int:
    if code >= 0:
        return code
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    _raise_unhandled(-code)
    return 128 - code
