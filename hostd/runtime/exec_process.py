"""A program that was started in a running container, and the streams that it leaves behind."""

from __future__ import annotations

import asyncio
import contextlib
import os
import select
import signal
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from hostd.errors import ConflictError
from hostd.runtime.shim import Held, Shim
from hostd.runtime.spawn import Process
from hostd.runtime.streams import Put, Streams, Take, discard_until_end

KILL_TIMEOUT_S = 30.0
"""For a killed process to end; only one that hangs in the kernel takes longer."""
LINGER_S = 2.0
"""Output counts for so long after a command's exit, as under Docker. A ``tee`` needs a moment."""
START_TIMEOUT_S, START_POLL_S = 30.0, 0.02
"""For the OCI runtime that an earlier daemon has started."""
BACKGROUND = "background"
"""The shim holds the pipes that programs in the background still have below this name."""


class ExecProcess:
    """A program that was started in a running container."""

    def __init__(self, process: Process, streams: Streams) -> None:
        self._process = process
        self._streams = streams
        self.pid = process.pid

    @property
    def has_exited(self) -> bool:
        """Whether the program itself has ended. Its output may not be read yet."""
        return self._process.exited().done()

    async def read(self, take: Take | None = None) -> tuple[str, bytes] | None:
        """The next piece of output and its stream (``stdout``, ``stderr``); None at the end."""
        return await self._streams.read(take)

    def linger(self) -> None:
        """Let ``read`` wait a moment for the children that still have its pipes at its exit."""
        self._streams.linger_s = LINGER_S

    async def write(self, data: bytes, put: Put = os.write) -> bool:
        """Give the program input; False when it reads no more."""
        return await self._streams.write(data, put)

    async def write_eof(self) -> None:
        """End its input."""
        await self._streams.write_eof()

    def resize(self, rows: int, columns: int) -> None:
        """Set the size of its terminal."""
        self._streams.resize(rows, columns)

    def signal(self, number: int) -> None:
        """Send it a signal."""
        self._process.signal(number)

    async def wait(self) -> int:
        """Its exit status, as a shell gives it."""
        code = os.waitstatus_to_exitcode(await asyncio.shield(self._process.exited()))
        return code if code >= 0 else 128 - code

    async def close(self) -> None:
        """Kill it if it runs and give everything back; may be repeated.

        Programs that it has left in the background can go on writing to its pipes.
        """
        had_exited = self.has_exited
        self._process.signal(signal.SIGKILL)
        with contextlib.suppress(TimeoutError):
            await self._process.wait(KILL_TIMEOUT_S)
        # The children of a program that had to be killed shall end at their next write.
        if had_exited and (pipes := self._streams.take_open_pipes()):
            self._keep_open(pipes)
        self._streams.close()

    def _keep_open(self, pipes: Sequence[int]) -> None:
        discard_until_end(pipes, lambda: None)


class LastingProcess(ExecProcess):
    """One that outlives the daemon: the shim is its parent, and has copies of its streams."""

    def __init__(self, process: Process, streams: Streams, shim: Shim, name: str) -> None:
        super().__init__(process, streams)
        self._shim = shim
        self._name = name

    @staticmethod
    def announce(shim: Shim, name: str, outputs: Sequence[int], stdin: int | None) -> None:
        """Give the shim the streams of a process before its start, for ``adopt_starting``."""
        shim.hold(name, outputs)
        if stdin is not None:
            shim.hold(f"{name}/stdin", [stdin])

    @classmethod
    def begun(cls, made: ExecProcess, shim: Shim, name: str) -> LastingProcess:
        """Of one that was announced, and that the shim has just started."""
        shim.hold(name, made._streams.output_fds, pid=made.pid)
        return cls(made._process, made._streams, shim, name)

    @classmethod
    def adopt(cls, shim: Shim, name: str, process: Process) -> LastingProcess:
        """Of an earlier daemon; it may have ended since. ``shim.found`` must have the name."""
        held = shim.found.pop(name)
        stdin = held.fds[0] if len(held.fds) == 1 else None  # A terminal.
        if (pipe := shim.found.pop(f"{name}/stdin", None)) is not None:
            (stdin,) = pipe.fds
        outputs = dict(zip(("stdout", "stderr"), held.fds, strict=False))
        return cls(process, Streams(outputs, stdin, process.exited()), shim, name)

    @classmethod
    async def adopt_starting(cls, shim: Shim, name: str, pid_file: Path) -> LastingProcess | None:
        """Of one that an earlier daemon has only announced. Return None if it never ran.

        Raises:
            ConflictError: it may have run, and cannot be found.
        """
        held = shim.found[name]
        try:
            if (pid := await _started_pid(held, pid_file)) is None:
                return None
            process = Process(pid)
        except (ProcessLookupError, TimeoutError) as error:
            raise ConflictError("the command may have started") from error
        shim.hold(name, held.fds, pid=pid)
        return cls.adopt(shim, name, process)

    async def write_eof(self) -> None:
        """End its input."""
        self._shim.drop(f"{self._name}/stdin")
        await super().write_eof()

    async def close(self) -> None:
        """Kill it if it runs and give everything back; may be repeated."""
        await super().close()
        self._shim.drop(self._name)

    def _keep_open(self, pipes: Sequence[int]) -> None:
        container_id, _, own = self._name.partition("/")
        name = f"{container_id}/{BACKGROUND}/{own}"
        self._shim.hold(name, pipes)
        discard_until_end(pipes, _dropping(self._shim, name))


def adopt_background(shim: Shim, container_id: str) -> None:
    """Go on reading the pipes of the programs that ended commands have left in a container."""
    for name in [n for n in shim.found if n.startswith(f"{container_id}/{BACKGROUND}/")]:
        discard_until_end(shim.found.pop(name).fds, _dropping(shim, name))


def _dropping(shim: Shim, name: str) -> Callable[[], None]:
    return lambda: shim.drop(name)


async def _started_pid(held: Held, pid_file: Path) -> int | None:
    """Wait until the OCI runtime has written its file of the pid, or has ended without one.

    Raises:
        TimeoutError: that cannot be found out.
    """
    if not held.fds:  # A terminal goes from the OCI runtime to the daemon, and was lost with it.
        raise TimeoutError
    poll = select.poll()
    poll.register(held.fds[0], select.POLLHUP)
    deadline_s = time.monotonic() + START_TIMEOUT_S
    while time.monotonic() < deadline_s:
        # The order matters: the OCI runtime has the pipe until after it has written the file.
        has_no_writer = bool(poll.poll(0))
        if (pid := read_pid(pid_file)) or has_no_writer:
            return pid or None
        await asyncio.sleep(START_POLL_S)
    raise TimeoutError


def read_pid(path: Path) -> int:
    """Return the number in a file that an OCI runtime writes, or 0 if it has not done so."""
    try:
        return int(path.read_text())
    except FileNotFoundError, ValueError:
        return 0
