"""A command in a sandbox: its output is kept, so that it needs no client while it runs."""

from __future__ import annotations

import asyncio
import time

from hostd.agent.entry.journal import Journal
from hostd.agent.entry.spool import Spool
from hostd.model import ProcessInfo
from hostd.runtime import ExecProcess

TIMED_OUT = -1
"""Return code of a command whose own time was over, as Modal has it."""
OVERDUE_S = 0.5


def time_left_s(deadline_s: float) -> float:
    """Until then; what was due while hostd was away gets a moment to show that it has ended."""
    left_s = deadline_s - time.monotonic()
    return left_s if left_s > 0 else OVERDUE_S


class SandboxProcess:
    """One command from its start on. Its sandbox runs ``live`` as a task."""

    def __init__(self, journal: Journal, process: ExecProcess | None) -> None:
        """Without a ``process`` it has ended under an earlier daemon."""
        self.id = journal.command.id
        self.args = journal.command.args
        self.stdout = Spool()
        self.stderr = Spool()
        self.stdout.restore(*journal.read(0))
        self.stderr.restore(*journal.read(1))
        self.returncode: int | None = None
        self._journal = journal
        self._process = process
        self._ended = asyncio.Event()

    @property
    def info(self) -> ProcessInfo:
        """As the API shows it."""
        return ProcessInfo(id=self.id, args=self.args, returncode=self.returncode)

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
            while (piece := await process.read()) is not None:
                stream, data = int(piece[0] == "stderr"), piece[1]
                if self._journal.command.is_piped[stream]:
                    # No await since the read: a restart loses nothing.
                    self._journal.write(stream, data)
                    await (self.stdout, self.stderr)[stream].write(data)
            return await process.wait()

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
