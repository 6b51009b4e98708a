"""A command in a sandbox: its output is kept, so that it needs no client while it runs."""

from __future__ import annotations

import asyncio

from hostd.ids import new_id
from hostd.model import ProcessInfo, ProcessRequest
from hostd.runtime import ExecProcess
from hostd.sandbox.spool import Spool

TIMED_OUT = -1
"""Return code of a command whose own time was over, as Modal has it."""


class SandboxProcess:
    """One command from its start on. Its sandbox runs ``live`` as a task."""

    def __init__(self, request: ProcessRequest, process: ExecProcess) -> None:
        self.id = new_id("pr")
        self.args = request.args
        self.stdout = Spool()
        self.stderr = Spool()
        self.returncode: int | None = None
        self._process = process
        self._timeout_s = request.timeout_s
        self._wanted = {"stdout": request.stdout, "stderr": request.stderr}
        self._ended = asyncio.Event()

    @property
    def info(self) -> ProcessInfo:
        """As the API shows it."""
        return ProcessInfo(id=self.id, args=self.args, returncode=self.returncode)

    async def live(self) -> None:
        """Gather its output until it ends."""
        returncode = TIMED_OUT
        try:
            async with asyncio.timeout(self._timeout_s):
                while (piece := await self._process.read()) is not None:
                    stream, data = piece
                    if self._wanted[stream] == "pipe":
                        await (self.stderr if stream == "stderr" else self.stdout).write(data)
                returncode = await self._process.wait()
        except TimeoutError:
            pass
        finally:
            await asyncio.shield(self._process.close())
            self.returncode = returncode
            self.stdout.close()
            self.stderr.close()
            self._ended.set()

    async def wait(self) -> int:
        """Its return code, once it has ended."""
        await self._ended.wait()
        assert self.returncode is not None, self.id
        return self.returncode

    async def write(self, data: bytes) -> bool:
        """Give it input; False when it reads no more."""
        return self.returncode is None and await self._process.write(data)

    async def write_eof(self) -> None:
        """End its input."""
        if self.returncode is None:
            await self._process.write_eof()

    def resize(self, rows: int, columns: int) -> None:
        """Set the size of its terminal."""
        if self.returncode is None:
            self._process.resize(rows, columns)

    def signal(self, number: int) -> None:
        """Send it a signal."""
        if self.returncode is None:
            self._process.signal(number)
