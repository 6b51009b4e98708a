"""The commands of one container: their start, their adoption, and how long their results stay.

The shim has these names below the container's id, for the next daemon:

    <command>                  its journal, from before its start until its result is in ``results``
    <command>/process          its streams and its zombie
    <command>/input            its ``SentInput``
    output/<command>/<stream>  an overflow
    results                    the ``ResultFile``
    background/...             the pipes of programs that ended commands have left

A command is written down before it starts, and its id stays known until a client has read its
result. So a request that comes again never starts it a second time.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Sequence
from functools import partial

from hostd.agent.entry.journal import Command, Journal, Ring
from hostd.agent.entry.overflow import Overflow, OverflowSpace
from hostd.agent.entry.process import Commit, LastingCommand, Running
from hostd.agent.entry.results import ResultFile
from hostd.agent.entry.sent_input import SentInput
from hostd.agent.entry.spool import Spool, Tail
from hostd.errors import ConflictError, NotFoundError
from hostd.model import ProcessRequest
from hostd.model.allocations import HeldAllocation
from hostd.runtime import Container, ExecProcess
from hostd.runtime.exec_process import adopt_background
from hostd.runtime.logs.lines import STREAMS
from hostd.runtime.shim import Shim
from hostd.runtime.streams import Pipes

RESULT_BYTES_MAX = 64 << 20
"""The results of one container may fill so much memory. Each fills at least a page."""
READ_KEPT = 256
"""So many results stay after they were read, for a client whose connection broke."""
FREED_BYTES_MIN = 1_024
"""A shorter stream is only freed with its whole result."""


class Commands:
    """The running and the ended commands of one container."""

    def __init__(self, held: HeldAllocation, shim: Shim, space: OverflowSpace | None) -> None:
        self._id = held.id
        self._title = f"{held.kind} {held.id}"
        self._shim = shim
        self._space = space
        self._unfinished: dict[str, LastingCommand] = {}
        """The commands whose ``live`` has not returned."""
        self._ended: dict[str, LastingCommand] = {}
        self._read: dict[str, None] = {}
        """The ids of the ended commands that a client has read whole, in that order."""
        self._main: LastingCommand | None = None
        """The container's own command, once it has ended. Reading frees nothing of it."""
        self._starting: list[Journal] = []
        """An earlier daemon has left these in the middle of their start."""
        self._in_doubt: set[str] = set()
        self._file = ResultFile(shim, f"{held.id}/results")
        self._is_closed = False

    @property
    def running_count(self) -> int:
        """How many commands have no return code yet."""
        return sum(each.returncode is None for each in self._unfinished.values())

    def unfinished(self) -> list[LastingCommand]:
        """Return the commands that run, or whose last output is being read."""
        return list(self._unfinished.values())

    def find(self, command_id: str) -> LastingCommand:
        """Return a command.

        Raises:
            NotFoundError: there is none of this id (any more).
        """
        if (found := self._get(command_id)) is None:
            raise NotFoundError(
                f"{self._title} has no command {command_id:.80} (any more)",
                hint=f"a result is kept until it is read, up to {RESULT_BYTES_MAX >> 20} MiB of"
                " results in one sandbox",
            )
        return found

    def _get(self, command_id: str) -> LastingCommand | None:
        if self._main is not None and self._main.id == command_id:
            return self._main
        return self._unfinished.get(command_id) or self._ended.get(command_id)

    def repeated(self, command_id: str, request: ProcessRequest) -> LastingCommand | None:
        """Return the command that an earlier request with this id has started, if any.

        Raises:
            ConflictError: that was another command, or it is not known whether it has started.
        """
        if command_id in self._in_doubt:
            raise ConflictError(
                f"hostd was restarted while it started this command in {self._title},"
                " and does not know whether it has run",
                hint="look for its effects before you run it again",
            )
        found = self._get(command_id)
        if found is not None and found.command.args != request.args:
            raise ConflictError(f"{self._title} has another command with the id {command_id}")
        return found

    # --- starting and adopting -------------------------------------------------------------------

    async def start(
        self, container: Container, command_id: str, request: ProcessRequest
    ) -> LastingCommand:
        """Start a command; ``live`` must follow. The errors are those of ``Container.exec``."""
        journal = self._new_journal(command_id, request)
        try:
            process = await container.exec(
                request.args,
                env=request.env,
                cwd=request.workdir,
                tty=(request.rows, request.columns) if request.tty else None,
                lasts_as=self._process_name(command_id),
                is_marked=request.timeout_s is not None,
            )
        except BaseException:
            journal.close()
            self._shim.drop(f"{self._id}/{command_id}")
            raise
        # Its time counts from now, because a busy host may have needed long to start it.
        return self._add(container, journal, process, deadline_s=_deadline_s(request))

    def take_first_process(
        self, container: Container, command_id: str, request: ProcessRequest, pipes: Pipes
    ) -> LastingCommand:
        """Make a command of PID 1, which was created with these pipes; ``live`` must follow."""
        journal = self._new_journal(command_id, request)
        process = container.first_process(pipes, self._process_name(command_id))
        return self._add(container, journal, process)

    def adopt(self, container: Container, main_id: str) -> LastingCommand | None:
        """Take over what an earlier daemon has left in the shim, and return the main command.

        ``adopt_starting`` must follow, and then ``live`` for each unfinished command.
        """
        found = self._shim.found
        for fd in found.pop(self._id).fds:
            os.close(fd)
        adopt_background(self._shim, self._id)
        for name in [n for n in found if n.startswith(f"{self._id}/pr-") and n.count("/") == 1]:
            journal = Journal(found.pop(name).fds[0])
            held = found.get(process_name := self._process_name(journal.command.id))
            if held is not None and held.pid:
                self._add(container, journal, container.adopt_process(process_name))
            elif held is not None:
                self._starting.append(journal)
            elif journal.returncode is not None:
                self._add(container, journal, None)
            else:  # It was never started.
                journal.close()
                self._shim.drop(name)
        for result in self._file.adopt():
            if (command := result.command).id not in self._unfinished:
                spools = self._spools(command.id, [Tail(*each) for each in result.streams])
                self._keep(LastingCommand(command, spools, result.returncode))
        return self._unfinished.get(main_id)

    async def adopt_starting(self, container: Container) -> None:
        """Find out which of the commands that an earlier daemon was starting have run."""
        journals, self._starting = self._starting, []
        if journals:
            await asyncio.gather(*(self._adopt_starting(container, each) for each in journals))

    async def _adopt_starting(self, container: Container, journal: Journal) -> None:
        command_id = journal.command.id
        name = self._process_name(command_id)
        try:
            process = await container.adopt_starting(name)
        except ConflictError:
            self._in_doubt.add(command_id)
            process = None
        if process is not None:
            self._add(container, journal, process)
            return
        journal.close()
        for each in (name, f"{name}/stdin"):
            if each in self._shim.found:
                self._shim.forget(each)
        if command_id in self._in_doubt:
            self._shim.hold(name, [])  # The next daemon must doubt it too.
        else:
            self._shim.drop(f"{self._id}/{command_id}")

    def _process_name(self, command_id: str) -> str:
        return f"{self._id}/{command_id}/process"

    def _new_journal(self, command_id: str, request: ProcessRequest) -> Journal:
        command = Command(
            id=command_id,
            args=request.args,
            deadline_s=_deadline_s(request),
            is_piped=(request.stdout == "pipe", request.stderr == "pipe"),
        )
        journal = Journal.new(command)
        self._shim.hold(f"{self._id}/{command_id}", [journal.fd])
        return journal

    def _add(
        self,
        container: Container,
        journal: Journal,
        process: ExecProcess | None,
        *,
        deadline_s: float | None = None,
    ) -> LastingCommand:
        command_id = journal.command.id
        running = Running(
            journal,
            process,
            deadline_s or journal.command.deadline_s,
            SentInput(self._shim, f"{self._id}/{command_id}/input"),
            partial(container.kill_command, self._process_name(command_id)),
        )
        spools = self._spools(command_id, [Ring(journal, 0), Ring(journal, 1)])
        command = self._unfinished[command_id] = LastingCommand(journal.command, spools, running)
        return command

    def _spools(self, command_id: str, memories: Sequence[Ring | Tail]) -> list[Spool]:
        names = [f"{self._id}/output/{command_id}/{stream}" for stream in STREAMS]
        return [
            Spool(memory, None if self._space is None else Overflow(self._space, name))
            for memory, name in zip(memories, names, strict=True)
        ]

    async def live(
        self, container: Container, command: LastingCommand, commit: Commit, *, is_main: bool
    ) -> None:
        """Follow a command to its end, and keep its result."""
        try:
            await command.live(commit, lingers=not is_main)
        finally:
            del self._unfinished[command.id]
            container.forget_command(self._process_name(command.id))
            if is_main:  # The container ends with it, so its journal can stay.
                self._main = command
            else:
                # The order matters: the next daemon must find the journal or the result.
                self._file.put(command.result)
                self._shim.drop(f"{self._id}/{command.id}")
                self._keep(command)

    # --- results ---------------------------------------------------------------------------------

    def _keep(self, command: LastingCommand) -> None:
        self._ended[command.id] = command
        command.on_returncode_read = partial(self._note_read, command)
        for spool in command.spools:
            spool.on_read = partial(self._note_stream_read, command, spool)
            if spool.is_read:
                spool.on_read()
        self._note_read(command)
        if self._file.size_bytes > RESULT_BYTES_MAX:
            self._make_room()

    def _note_read(self, command: LastingCommand) -> None:
        if command.is_read and command.id in self._ended:
            self._read[command.id] = None
            if len(self._read) > READ_KEPT:
                self._forget(self._ended[next(iter(self._read))])

    def _note_stream_read(self, command: LastingCommand, spool: Spool) -> None:
        if self._space is not None and command.id in self._ended:
            free = partial(self._free_stream, command, spool)
            if spool.disk_bytes:
                self._space.read_on_disk.add(spool, spool.disk_bytes, free)
            elif spool.memory_bytes >= FREED_BYTES_MIN:
                self._space.read_in_memory.add(spool, spool.memory_bytes, free)
        self._note_read(command)

    def _free_stream(self, command: LastingCommand, spool: Spool) -> None:
        if spool.has_readers:  # It is noted as read again when they have finished.
            return
        spool.free()
        if not self._is_closed:
            self._file.put(command.result)

    def _make_room(self) -> None:
        """Forget the results that are least likely to be wanted, and of those the oldest."""

        def worth(command: LastingCommand) -> tuple[bool, bool, bool]:
            return not command.is_returncode_read, command.unread_bytes > 0, not command.is_read

        # It frees an eighth more than it must, so that few commands pay for the sorting.
        for command in sorted(self._ended.values(), key=worth):
            if self._file.size_bytes <= RESULT_BYTES_MAX * 7 // 8:
                return
            self._forget(command)

    def _forget(self, command: LastingCommand) -> None:
        self._ended.pop(command.id, None)
        self._read.pop(command.id, None)
        self._file.remove(command.id)
        for spool in command.spools:
            if self._space is not None:
                self._space.read_on_disk.remove(spool)
                self._space.read_in_memory.remove(spool)
            spool.free()

    def has_unread(self) -> bool:
        """Return whether a client may still come for a return code or for output."""
        if self._main is not None and not all(each.is_read for each in self._main.spools):
            return True
        return any(e.unread_bytes or not e.is_returncode_read for e in self._ended.values())

    def kept_bytes(self) -> int:
        """Return the size of all results, in memory and on the disk."""
        spools = [spool for each in self._all_ended() for spool in each.spools]
        return sum(each.memory_bytes + each.disk_bytes + FREED_BYTES_MIN for each in spools)

    def close(self) -> None:
        """Keep nothing more for the next daemon, because the container has ended."""
        self._is_closed = True
        self._file.close()

    def forget_all(self) -> None:
        """Free all results of a container that has ended."""
        for command in self._all_ended():
            self._forget(command)

    def _all_ended(self) -> list[LastingCommand]:
        return [*self._ended.values(), *([] if self._main is None else [self._main])]


def _deadline_s(request: ProcessRequest) -> float | None:
    return None if request.timeout_s is None else time.monotonic() + request.timeout_s
