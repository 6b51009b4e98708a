"""The daemon's end of the connection to the lock trap (``trap_program.py``).

The program is started for the first container that needs it. The daemon keeps a copy of each
listener, because all locks of a container fail once its listener is closed. So if the program dies,
another one goes on with them. Everything but ``find`` runs on the event loop.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import os
import shutil
import signal
import socket
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from hostd.linux.kernel import SWITCH_VARIABLE
from hostd.log import get_logger
from hostd.runtime.spawn import Process, Stdio, spawn
from hostd.runtime.volumes.locks import trap_program
from hostd.runtime.volumes.locks.trap_program import MESSAGE_BYTES_MAX, Call, Mode, Verdict

log = get_logger(__name__)

TIMEOUT_S: Final = 20.0
"""The program waits for nothing, so only an overloaded host needs this long."""
SEND_TIMEOUT_S: Final = 2.0
RESTART_PAUSE_S: Final = 0.1


class LockTrap:
    """The lock trap of one run directory."""

    def __init__(self, run_dir: Path) -> None:
        self._directory = run_dir / "locks"
        self.address = self._directory / "oci"
        """OCI runtimes send listeners to this socket."""
        self.files: dict[str, set[bytes]] = {}
        """By volume, the paths that were locked under an earlier daemon."""
        self.is_ready = asyncio.Event()
        """The program tells of each listener from now on, also of one that ends at once."""
        self.has_had_listener = asyncio.Event()
        self._socket: socket.socket | None = None
        self._process: Process | None = None
        self._restart: asyncio.TimerHandle | None = None
        self._listeners: dict[str, int] = {}
        self._on_call: Callable[[Call], None] | None = None
        self._early_calls: list[Call] = []
        self._closing: dict[int, asyncio.Future[Mode]] = {}
        self._serials = itertools.count()

    def find(self) -> None:
        """Connect to the program of an earlier daemon, if one lives, and fill ``files``. Blocks."""
        try:
            connection = self._connect()
            connection.settimeout(TIMEOUT_S)
            while self._process is None:
                data, fds = _receive(connection)
                if (message := json.loads(data))[0] == "ready":
                    self._process = Process(message[1])
                else:
                    self._note(message, fds)
            connection.settimeout(SEND_TIMEOUT_S)
        except OSError, ValueError:  # There is none, or it is ending.
            if self._socket is not None:
                self._socket.close()
                self._socket = None
            shutil.rmtree(self._directory, ignore_errors=True)

    def begin(self) -> None:
        """Read from the program that ``find`` has found."""
        if self._socket is not None:
            self.is_ready.set()
            asyncio.get_running_loop().add_reader(self._socket, self._read)

    def serve(self, on_call: Callable[[Call], None]) -> None:
        """Pass on the calls that wait for an answer, from now on."""
        self._on_call = on_call
        while self._early_calls:
            on_call(self._early_calls.pop(0))

    def ensure(self) -> None:
        """Start the program unless it runs. Raises OSError."""
        if self._socket is not None:
            return
        self._directory.mkdir(mode=0o700, exist_ok=True)
        command = [sys.executable, "-I", "-S", trap_program.__file__, str(self._directory)]
        with (
            _listening(self._directory / "daemon", socket.SOCK_SEQPACKET) as daemons,
            _listening(self.address, socket.SOCK_STREAM) as runtimes,
        ):
            stdio = Stdio(stdin=daemons.fileno(), stdout=runtimes.fileno(), stderr=2)
            env = {"PATH": os.defpath, SWITCH_VARIABLE: os.environ.get(SWITCH_VARIABLE, "")}
            self._process = spawn(command, env=env, stdio=stdio)
            connection = self._connect()
        asyncio.get_running_loop().add_reader(connection, self._read)
        for key, fd in list(self._listeners.items()):
            self._send(["listener", key], [fd])

    def add_mount(self, device: int, volume: str) -> None:
        """Have the locks on an overlay reported under the name of its volume. Raises OSError."""
        link = self._link_of(device)
        self._directory.mkdir(mode=0o700, exist_ok=True)
        link.parent.mkdir(exist_ok=True)
        with contextlib.suppress(FileNotFoundError):
            if os.readlink(link) == volume:
                return
            link.unlink()
        link.symlink_to(volume)

    def remove_mount(self, device: int) -> None:
        """Undo ``add_mount``, before another file system can get that device number."""
        self._link_of(device).unlink(missing_ok=True)

    def remove_other_mounts(self, devices: Sequence[int]) -> None:
        """Remove what an earlier daemon has added, apart from these devices."""
        for link in set(self._directory.glob("mounts/*")).difference(map(self._link_of, devices)):
            link.unlink()

    def answer(self, call: Call, verdict: Verdict, gate: Mode = "") -> None:
        """Decide a call, and let later calls up to the strength of ``gate`` pass unasked."""
        self._send(["answer", call, verdict, gate])

    async def close_gate(self, volume: str, path: bytes) -> Mode:
        """Have all new calls on a file asked. Return the strongest lock that may yet be taken."""
        if self._socket is None and not self._listeners:
            return ""
        serial = next(self._serials)
        self._closing[serial] = asyncio.get_running_loop().create_future()
        try:
            self._send(["close", serial, volume, os.fsdecode(path)])
            async with asyncio.timeout(TIMEOUT_S):
                return await self._closing[serial]
        except TimeoutError:
            return "exclusive"
        finally:
            del self._closing[serial]

    def close_all_gates(self) -> None:
        """Have the next call on each file asked."""
        if self._socket is not None:
            self._send(["close all"])

    def forget(self, volume: str) -> None:
        """Let the program forget the files of a volume whose container has ended."""
        if self._socket is not None:
            self._send(["forget", volume])

    async def close(self) -> None:
        """End the program. All containers must be gone."""
        while self._listeners:
            os.close(self._listeners.popitem()[1])
        if (process := self._end()) is not None:
            with contextlib.suppress(TimeoutError):
                await process.wait(TIMEOUT_S)
        shutil.rmtree(self._directory, ignore_errors=True)

    def _link_of(self, device: int) -> Path:
        return self._directory / "mounts" / f"{os.major(device)}:{os.minor(device)}"

    def _connect(self) -> socket.socket:
        connection = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        try:
            connection.settimeout(SEND_TIMEOUT_S)
            connection.connect(str(self._directory / "daemon"))
        except OSError:
            connection.close()
            raise
        self._socket = connection
        return connection

    def _read(self) -> None:
        assert self._socket is not None
        try:
            data, fds = _receive(self._socket)
        except OSError:
            data, fds = b"", []
        if data:
            self._note(json.loads(data), fds)
        else:
            self._replace()

    def _note(self, message: list[object], fds: list[int]) -> None:
        match message:
            case ["listener", str(key)] if fds:
                self._listeners[key] = fds[0]
                self.has_had_listener.set()
            case ["ready", _]:
                self.is_ready.set()
            case ["ended", str(key)] if key in self._listeners:
                os.close(self._listeners.pop(key))
            case ["file", str(volume), str(path)]:
                self.files.setdefault(volume, set()).add(os.fsencode(path))
            case ["ask", list(fields)]:
                (self._on_call or self._early_calls.append)(Call(*fields))
            case ["closed", int(serial), "" | "shared" | "exclusive" as entering]:
                if (waiter := self._closing.get(serial)) is not None and not waiter.done():
                    waiter.set_result(entering)
            case _:
                pass

    def _send(self, message: list[object], fds: Sequence[int] = ()) -> None:
        for _ in range(2):
            try:
                self.ensure()
                assert self._socket is not None
                socket.send_fds(self._socket, [json.dumps(message).encode()], fds)
            except OSError:
                self._replace()
            else:
                return

    def _replace(self) -> None:
        log.warning("the lock trap is lost, and is started again")
        if (process := self._end()) is not None:
            process.exited()
        self._restart = asyncio.get_running_loop().call_later(RESTART_PAUSE_S, self._start_again)

    def _start_again(self) -> None:
        try:
            self.ensure()
        except OSError:
            self._replace()

    def _end(self) -> Process | None:
        process, self._process = self._process, None
        self.is_ready.clear()
        if process is not None:
            process.signal(signal.SIGKILL)
        if self._restart is not None:
            self._restart.cancel()
        if self._socket is not None:
            asyncio.get_running_loop().remove_reader(self._socket)
            self._socket.close()
            self._socket = None
        for waiter in self._closing.values():
            if not waiter.done():
                waiter.set_result("exclusive")
        return process


def _receive(connection: socket.socket) -> tuple[bytes, list[int]]:
    room = socket.CMSG_LEN(4)
    data, more, _, _ = connection.recvmsg(MESSAGE_BYTES_MAX, room, socket.MSG_CMSG_CLOEXEC)
    return data, [fd for _, _, rights in more for fd in memoryview(rights).cast("i")]


def _listening(path: Path, kind: socket.SocketKind) -> socket.socket:
    listener = socket.socket(socket.AF_UNIX, kind)
    try:
        path.unlink(missing_ok=True)
        listener.bind(str(path))
        listener.listen(socket.SOMAXCONN)
    except OSError:
        listener.close()
        raise
    return listener
