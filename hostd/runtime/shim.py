"""The daemon's end of the connection to the shim (``shim_program``).

The shim is started when it is first needed. If it dies, what it held does not outlive this daemon,
and another one is started. Everything but ``find`` runs on the event loop.
"""

from __future__ import annotations

import contextlib
import errno
import json
import os
import resource
import signal
import socket
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from hostd.log import get_logger
from hostd.runtime import shim_program
from hostd.runtime.spawn import DEVNULL, Process, Stdio, spawn
from hostd.runtime.streams import wait_readable

log = get_logger(__name__)

TIMEOUT_S = 20.0
"""For the shim to answer or to end; it waits for nothing."""
SEND_TIMEOUT_S = 2.0
"""The event loop waits so long, once, for a shim that is hundreds of messages behind."""
_HIDE = 'mount -t tmpfs none "$0" && exec "$@"'
HIDING = ("unshare", "-m", "--propagation=slave", "sh", "-c", _HIDE)
"""``shim_program.hiding`` as a command. The path and the program follow."""
HELD_CONTAINERS = shim_program.HELD_CONTAINERS
HELD_SECRETS = shim_program.HELD_SECRETS
HELD_FOR_HOST = "host/"
"""Begins the name of what belongs to no container, and is taken over by the part that held it."""


class Held(NamedTuple):
    """What the shim holds under one name; the descriptors are copies."""

    pid: int
    fds: list[int]


class Shim:
    """The shim of one run directory."""

    def __init__(self, run_dir: Path, *, outlive_s: int) -> None:
        self._directory = run_dir / "shim"
        self._outlive_s = outlive_s
        self._socket: socket.socket | None = None
        self._process: Process | None = None
        self._is_ours = False
        """This daemon has started it."""
        self.found: dict[str, Held] = {}
        """Left by an earlier daemon, oldest first; who takes one out closes its descriptors."""
        self.exited_at_us: dict[str, int] = {}
        """By container, when each job has exited that did so while no daemon ran."""

    def find(self) -> None:
        """Connect to the shim of an earlier daemon, if one lives, and fill ``found``; blocking."""
        try:
            with self._address() as address:
                connection = self._connect(address)
            _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
            resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))  # It may hold thousands.
            connection.settimeout(TIMEOUT_S)
            connection.send(b'["list"]')
            while self._process is None:
                data, fds = shim_program.receive(connection)
                name, pid = json.loads(data)
                if name.startswith(shim_program.EXITED):
                    self.exited_at_us[name.removeprefix(shim_program.EXITED)] = pid
                elif name:
                    self.found[name] = Held(pid, fds)
                else:
                    self._process = Process(pid)
            connection.settimeout(SEND_TIMEOUT_S)
        except OSError, ValueError:  # There is none, or it ends.
            self._end()
            for name in list(self.found):
                self.forget(name)

    def forget(self, name: str) -> None:
        """Give up one of ``found``."""
        for fd in self.found.pop(name).fds:
            os.close(fd)
        self.drop(name)

    def hold(self, name: str, fds: Sequence[int], *, pid: int = 0) -> None:
        """Keep copies of descriptors for the next daemon, and the exit status of a command."""
        try:
            self._send(["hold", name, pid], fds)
        except OSError as error:
            log.warning("nothing is kept for the next daemon", name=name, why=str(error))

    def drop(self, name: str) -> None:
        """Undo ``hold`` for this name, and for all that begin with it and a slash."""
        if self._socket is not None:
            with contextlib.suppress(OSError):
                self._send(["drop", name])

    async def spawn(
        self, name: str, args: Sequence[str], env: Mapping[str, str], stdio: Stdio, hidden: str = ""
    ) -> Process:
        """As ``spawn.spawn``, but as the shim's child; ``hold`` or ``drop`` must follow.

        Args:
            hidden: a mount that the program shall not see.

        Raises:
            OSError: it cannot be executed, or the shim does not answer.
        """
        if hidden and self._socket is not None and not self._is_ours:  # It may be too old for that.
            args, hidden = [*HIDING, hidden, *args], ""
        ours, theirs = os.pipe2(os.O_CLOEXEC)
        try:
            more = [hidden] if hidden else []
            self._order(["spawn", name, list(args), dict(env), *more], stdio, theirs)
            await wait_readable([ours], timeout_s=TIMEOUT_S)
            pid = int(os.read(ours, 32) or -errno.EPIPE)
        except TimeoutError as error:
            why = f"hostd's shim did not start it in {TIMEOUT_S:g} s; the host may be overloaded"
            raise TimeoutError(errno.ETIMEDOUT, why) from error
        finally:
            os.close(ours)
        if pid < 0:
            raise OSError(-pid, os.strerror(-pid))
        return Process(pid)

    def _order(self, message: list[object], stdio: Stdio, answer: int) -> None:
        with open(answer, "wb", 0), open(os.devnull, "r+b", 0) as null:
            fds = (stdio.stdin, stdio.stdout, stdio.stderr, answer)
            self._send(message, [null.fileno() if fd == DEVNULL else fd for fd in fds])

    async def close(self) -> None:
        """End the shim; containers must be gone, or about to be swept."""
        for name in list(self.found):
            self.forget(name)
        if (process := self._end()) is not None:
            with contextlib.suppress(TimeoutError):
                await process.wait(TIMEOUT_S)

    def _send(self, message: list[object], fds: Sequence[int] = ()) -> None:
        data = [json.dumps(message).encode()]
        if self._socket is not None:
            try:
                socket.send_fds(self._socket, data, fds)
            except (ConnectionError, TimeoutError) as error:
                log.warning("the shim is lost: sandboxes will end with hostd", why=str(error))
                if (process := self._end()) is not None:
                    process.exited()
            else:
                return
        socket.send_fds(self._begin(), data, fds)

    def _begin(self) -> socket.socket:
        """Start a shim; messages wait in the socket until it reads."""
        command = [sys.executable, "-I", "-S", shim_program.__file__, str(self._outlive_s)]
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
            with self._address() as address:
                Path(address).unlink(missing_ok=True)
                listener.bind(address)
                listener.listen(1)
                connection = self._connect(address)
            stdio = Stdio(stdin=listener.fileno(), stderr=2)
            self._process = spawn(command, env={"PATH": os.defpath}, stdio=stdio)
        self._is_ours = True
        return connection

    def _connect(self, address: str) -> socket.socket:
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._socket.settimeout(SEND_TIMEOUT_S)
        self._socket.connect(address)
        return self._socket

    def _end(self) -> Process | None:
        process, self._process = self._process, None
        if process is not None:
            process.signal(signal.SIGKILL)
        if self._socket is not None:
            self._socket.close()
            self._socket = None
        return process

    @contextlib.contextmanager
    def _address(self) -> Iterator[str]:
        """A short name of the socket, however long the run directory's is; only root gets there."""
        self._directory.mkdir(mode=0o700, exist_ok=True)
        directory = os.open(self._directory, os.O_PATH | os.O_CLOEXEC)
        try:
            yield f"/proc/self/fd/{directory}/socket"
        finally:
            os.close(directory)
