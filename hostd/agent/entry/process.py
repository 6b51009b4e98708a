"""A command in a sandbox or shell: its output is kept, so that it needs no client while it runs."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial

from hostd.agent.entry.journal import Command, Journal
from hostd.agent.entry.results import Result
from hostd.agent.entry.sent_input import SentInput
from hostd.agent.entry.spool import Spool
from hostd.model import ProcessInfo
from hostd.runtime import ExecProcess
from hostd.runtime.exec_process import KILL_TIMEOUT_S
from hostd.runtime.logs.lines import STREAMS, Recorder
from hostd.runtime.streams import CHUNK_BYTES

TIMED_OUT = -1
"""Return code of a command whose own time was over, as Modal has it."""
OVERDUE_S = 0.5
Commit = Callable[[], Awaitable[str]]
"""Commits the files of a command that has exited, and returns what has gone wrong."""


def time_left_s(deadline_s: float) -> float:
    """Until then; what was due while hostd was away gets a moment to show that it has ended."""
    left_s = deadline_s - time.monotonic()
    return left_s if left_s > 0 else OVERDUE_S


@dataclass(frozen=True, slots=True)
class Running:
    """What a command has only until its end."""

    journal: Journal
    process: ExecProcess | None
    """None: it has ended under an earlier daemon."""
    deadline_s: float | None
    sent_input: SentInput
    kill: Callable[[ExecProcess], Awaitable[None]]
    """Kills the process with all that it has started."""


class LastingCommand:
    """One command from its start on. While it runs, its attempt runs ``live`` as a task."""

    def __init__(self, command: Command, spools: Sequence[Spool], state: Running | int) -> None:
        """``state`` is the return code of a command whose result an earlier daemon has kept."""
        self.command = command
        self.id = command.id
        self.stdout, self.stderr = spools
        self.returncode: int | None = None
        self.is_returncode_read = False
        self.on_returncode_read: Callable[[], None] = lambda: None
        self.pid = 0
        self.may_lack_output = False
        """An earlier daemon was killed while a terminal's output was on its way to the journal."""
        self._recorder: Recorder | None = None
        self._running: Running | None = None
        self._process: ExecProcess | None = None
        self._killing: asyncio.Task[None] | None = None
        self._writing = asyncio.Lock()
        self._ended = asyncio.Event()
        if isinstance(state, Running):
            self._running, self._process = state, state.process
            self.pid = state.process.pid if state.process is not None else 0
            self.may_lack_output = state.journal.was_reading
        else:
            self._end_with(state)

    @property
    def info(self) -> ProcessInfo:
        """As the API shows it."""
        return ProcessInfo(
            id=self.id,
            args=self.command.args,
            returncode=self.returncode,
        )

    @property
    def spools(self) -> tuple[Spool, Spool]:
        """Its stdout and its stderr."""
        return self.stdout, self.stderr

    @property
    def result(self) -> Result:
        """What the next daemon must know of it, once ``live`` has returned."""
        assert self.returncode is not None, self.id
        return Result(self.command, self.returncode, [(e.end, e.since(0)) for e in self.spools])

    @property
    def unread_bytes(self) -> int:
        """The size of the output that is kept for a client who has not read it yet."""
        return sum(e.memory_bytes + e.disk_bytes for e in self.spools if not e.is_read)

    @property
    def is_read(self) -> bool:
        """Whether a client has asked for its return code and for each stream, even an empty one."""
        streams = zip(self.spools, self.command.is_piped, strict=True)
        return self.is_returncode_read and all(e.is_read for e, is_piped in streams if is_piped)

    def read_info(self) -> ProcessInfo:
        """Return ``info`` for a client that asks for its return code."""
        if self.returncode is not None:
            self.is_returncode_read = True
            self.on_returncode_read()
        return self.info

    def spool(self, stream: str) -> Spool:
        """Return ``stdout`` or ``stderr`` by its name."""
        return self.stderr if stream == "stderr" else self.stdout

    def record_in(self, recorder: Recorder) -> None:
        """Copy the output to a log too, beginning with what the recorder has not had yet."""
        self._recorder = recorder
        for stream, lines in recorder.streams.items():
            if missed := self.spool(stream).since(lines.taken_bytes):
                lines.add(missed)
            lines.hand_on_unread()

    def wait_for_reader(self, on_change: Callable[[], None]) -> None:
        """Let the command wait whenever ``Spool.take`` falls behind, so that no output is lost."""
        for spool in self.spools:
            spool.keep_until_taken(on_change)

    def stop_waiting(self) -> None:
        """Let it wait for no reader any more, because it is being killed."""
        for spool in self.spools:
            spool.stop_waiting()

    async def live(self, commit: Commit, *, lingers: bool) -> None:
        """Gather its output until it ends.

        Args:
            commit: is awaited before anybody learns the return code, which it can make a failure.
            lingers: its streams stay open for a moment after its return code is known.
        """
        running, process = self._running, self._process
        assert running is not None, self.id
        returncode = running.journal.returncode
        try:
            if process is not None and returncode is None:
                returncode = await self._run(running, process)
                if problem := await commit():
                    returncode = returncode or 1
                    running.journal.write(STREAMS.index("stderr"), f"{problem}\n".encode())
                    await self.stderr.advance()
                if lingers and returncode != TIMED_OUT:
                    self._end_with(returncode)
                    process.linger()
                    await self._gather(running.journal, process)
            for spool in self.spools:
                await spool.save()
        finally:
            returncode = TIMED_OUT if returncode is None else returncode
            for spool in self.spools:
                spool.close()
            running.journal.close(returncode)
            self._running = self._process = None
            self._end_with(returncode)
            if self._recorder is not None:
                self._recorder.close()
            if process is not None:
                await asyncio.shield(process.close())
            running.sent_input.close()

    def _end_with(self, returncode: int) -> None:
        self.returncode = returncode
        self._ended.set()

    async def _run(self, running: Running, process: ExecProcess) -> int:
        """Gather the output until the process has exited or was killed at its deadline."""
        loop = asyncio.get_running_loop()
        limit = asyncio.timeout(None)
        timer: asyncio.TimerHandle | None = None

        async def kill() -> None:
            self.stop_waiting()
            await running.kill(process)
            if timer is not None:  # Else it has exited. One that hangs in the kernel never does.
                limit.reschedule(loop.time() + KILL_TIMEOUT_S)

        def on_deadline() -> None:
            if self._killing is None and not process.has_exited:
                running.journal.note_timeout()
                self._killing = loop.create_task(kill(), name=f"kill {self.id}")

        if running.deadline_s is not None:
            timer = loop.call_later(time_left_s(running.deadline_s), on_deadline)
        if running.journal.command.is_timed_out:  # An earlier daemon may have killed only a part.
            self._killing = loop.create_task(kill(), name=f"kill {self.id}")
        try:
            async with limit:
                for spool in self.spools:  # An earlier daemon may have filled a ring.
                    await spool.advance()
                await self._gather(running.journal, process)
                returncode = await process.wait()
        except TimeoutError:
            returncode = TIMED_OUT
        finally:
            if timer is not None:
                timer.cancel()
                timer = None
        if self._killing is None:
            return returncode
        await self._killing  # Nothing of it runs any more when a client hears of the timeout.
        return TIMED_OUT

    async def _gather(self, journal: Journal, process: ExecProcess) -> None:
        while (piece := await process.read(partial(self._take, journal))) is not None:
            name, data = piece
            if self.command.is_piped[STREAMS.index(name)]:
                if self._recorder is not None:
                    self._recorder.streams[name].add(data)
                await self.spool(name).advance()
                if self._recorder is not None:
                    await self._recorder.hand_on_paced(name)
            if len(data) == CHUNK_BYTES:  # The pipe may never run empty.
                await asyncio.sleep(0)

    def _take(self, journal: Journal, name: str, source: int) -> bytes:
        """Read a piece of output through the journal, unless nobody wants that stream."""
        stream = STREAMS.index(name)
        if self.command.is_piped[stream]:
            return journal.take(stream, source)
        return os.read(source, CHUNK_BYTES)

    async def wait(self) -> int:
        """Its return code, once it has ended."""
        await self._ended.wait()
        assert self.returncode is not None, self.id
        return self.returncode

    async def write(self, data: bytes, *, key: str = "", place: int = 0) -> bool:
        """Give it input; False when it reads no more.

        Args:
            key: names a request that may come again. The command gets each of its bytes once.
            place: where in that request the bytes begin.

        Raises:
            ConflictError: an earlier daemon was killed in the middle of that request.
        """
        async with self._writing:
            if self._running is None or self._process is None:
                return False
            if not key:
                return await self._process.write(data)
            sent = self._running.sent_input
            known_bytes = max(sent.count_of(key) - place, 0)
            return await self._process.write(data[known_bytes:], partial(sent.write, key))

    async def write_eof(self, *, key: str = "", place: int = 0) -> None:
        """End its input. In a request that may come again, the end counts as one more byte."""
        async with self._writing:
            running, process = self._running, self._process
            if running is None or process is None:
                return
            if key and running.sent_input.count_of(key) > place:
                return
            await process.write_eof()
            if key and self._running is not None:
                running.sent_input.note(key, place + 1)

    def resize(self, rows: int, columns: int) -> None:
        """Set the size of its terminal."""
        if self._process is not None:
            self._process.resize(rows, columns)

    def signal(self, number: int) -> None:
        """Send it a signal."""
        if self._process is not None:
            self._process.signal(number)
