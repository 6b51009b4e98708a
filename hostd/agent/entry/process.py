"""A command in a sandbox or shell: its output is kept, so that it needs no client while it runs."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable

from hostd.agent.entry.journal import Journal
from hostd.agent.entry.overflow import OverflowSpace
from hostd.agent.entry.spool import Spool
from hostd.model import ProcessInfo
from hostd.runtime import Container, ExecProcess
from hostd.runtime.container import LastingProcess
from hostd.runtime.logs.lines import STREAMS, Recorder
from hostd.runtime.shim import Shim
from hostd.runtime.streams import CHUNK_BYTES

TIMED_OUT = -1
"""Return code of a command whose own time was over, as Modal has it."""
OVERDUE_S = 0.5


def time_left_s(deadline_s: float) -> float:
    """Until then; what was due while hostd was away gets a moment to show that it has ended."""
    left_s = deadline_s - time.monotonic()
    return left_s if left_s > 0 else OVERDUE_S


class LastingCommand:
    """One command from its start on. Its attempt runs ``live`` as a task."""

    def __init__(self, journal: Journal, process: ExecProcess | None) -> None:
        """Without a ``process`` it has ended under an earlier daemon."""
        self.id = journal.command.id
        self.args = journal.command.args
        self.stdout = Spool()
        self.stderr = Spool()
        self.stdout.restore(*journal.read(0))
        self.stderr.restore(*journal.read(1))
        self.returncode: int | None = None
        self.pid = process.pid if process is not None else 0
        self.may_lack_output = journal.was_reading
        """An earlier daemon was killed while a terminal's output was on its way to the journal."""
        self._recorder: Recorder | None = None
        self._journal = journal
        self._process = process
        self._ended = asyncio.Event()

    @property
    def info(self) -> ProcessInfo:
        """As the API shows it."""
        return ProcessInfo(id=self.id, args=self.args, returncode=self.returncode)

    def spool(self, stream: str) -> Spool:
        """Return ``stdout`` or ``stderr`` by its name."""
        return self.stderr if stream == "stderr" else self.stdout

    def overflow_into(self, space: OverflowSpace | None) -> None:
        """Keep on the disk what does not fit the memory."""
        self.stdout.overflow_into(space)
        self.stderr.overflow_into(space)

    def record_in(self, recorder: Recorder) -> None:
        """Copy the output to a log too, beginning with what the recorder has not had yet."""
        self._recorder = recorder
        for stream, lines in recorder.streams.items():
            if missed := self.spool(stream).since(lines.taken_bytes):
                lines.add(missed)
            lines.hand_on_unread()

    def wait_for_reader(self, on_change: Callable[[], None]) -> None:
        """Let the command wait whenever ``Spool.take`` falls behind, so that no output is lost."""
        for spool in (self.stdout, self.stderr):
            spool.keep_until_taken(on_change)

    def stop_waiting(self) -> None:
        """Undo ``wait_for_reader``: the container is being killed."""
        self.stdout.stop_keeping()
        self.stderr.stop_keeping()

    async def live(self) -> None:
        """Gather its output until it ends."""
        journal = self._journal
        returncode = TIMED_OUT if journal.returncode is None else journal.returncode
        try:
            if self._process is not None and journal.returncode is None:
                returncode = await self._gather(self._process)
        except TimeoutError:
            pass
        finally:
            journal.close(returncode)
            if self._recorder is not None:
                self._recorder.close()
            if self._process is not None:
                await asyncio.shield(self._process.close())
            self._process = None
            self.returncode = returncode
            self.stdout.close()
            self.stderr.close()
            self._ended.set()

    async def _gather(self, process: ExecProcess) -> int:
        deadline_s = self._journal.command.deadline_s
        async with asyncio.timeout(None if deadline_s is None else time_left_s(deadline_s)):
            while (piece := await process.read(self._take)) is not None:
                stream, data = STREAMS.index(piece[0]), piece[1]
                if self._journal.command.is_piped[stream]:
                    if self._recorder is not None:
                        self._recorder.streams[piece[0]].add(data)
                    await self.spool(piece[0]).write(data)
                    if self._recorder is not None:
                        await self._recorder.hand_on_paced(piece[0])
            return await process.wait()

    def _take(self, name: str, source: int) -> bytes:
        """Read a piece of output through the journal, unless nobody wants that stream."""
        stream = STREAMS.index(name)
        if self._journal.command.is_piped[stream]:
            return self._journal.take(stream, source)
        return os.read(source, CHUNK_BYTES)

    async def wait(self) -> int:
        """Its return code, once it has ended."""
        await self._ended.wait()
        assert self.returncode is not None, self.id
        return self.returncode

    async def write(self, data: bytes) -> bool:
        """Give it input; False when it reads no more."""
        return self._process is not None and await self._process.write(data)

    async def write_eof(self) -> None:
        """End its input."""
        if self._process is not None:
            await self._process.write_eof()

    def resize(self, rows: int, columns: int) -> None:
        """Set the size of its terminal."""
        if self._process is not None:
            self._process.resize(rows, columns)

    def signal(self, number: int) -> None:
        """Send it a signal."""
        if self._process is not None:
            self._process.signal(number)


def adopt_commands(shim: Shim, container: Container) -> list[LastingCommand]:
    """Take a container out of what the shim had, and return its commands, oldest first."""
    for fd in shim.found.pop(container.id).fds:
        os.close(fd)
    names = [n for n in shim.found if n.startswith(f"{container.id}/pr-") and n.count("/") == 1]
    return [
        LastingCommand(
            Journal(shim.found.pop(name).fds[0]),
            LastingProcess.adopt(shim, f"{name}/process", container),
        )
        for name in names
    ]
