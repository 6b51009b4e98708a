"""An attempt in whose container clients run commands: the common part of sandboxes and shells.

The container's init only waits. Every command, the attempt's own included, is a child of the shim,
and its output is kept in a journal. So commands need no client and no daemon while they run.

A new attempt starts only when its creator claims it. So a row that outlives the creator's request,
because a daemon was killed in between, runs nothing that nobody waits for, and nothing twice.
"""

from __future__ import annotations

import asyncio
import builtins
import signal
import time
from abc import abstractmethod
from collections.abc import Coroutine, Sequence
from dataclasses import dataclass
from dataclasses import replace as replace_fields
from typing import Any

import msgspec
from msgspec.structs import replace

from hostd.agent.attempt import Attempt, HostParts
from hostd.agent.entry.commands import Commands
from hostd.agent.entry.overflow import OverflowSpace
from hostd.agent.entry.process import LastingCommand, time_left_s
from hostd.agent.saved_state import SavedContainer
from hostd.clock import scaled
from hostd.errors import ConflictError, Error, ResourceExhaustedError, unforeseen
from hostd.ids import new_id
from hostd.model import ProcessRequest
from hostd.model.allocations import HeldAllocation
from hostd.model.jobs import JobOutcome
from hostd.runtime import Container
from hostd.runtime.rules.ending import signal_group
from hostd.runtime.saving.pending import NO_LEADER, problem_of
from hostd.store.work.job_records import JobAttemptRow
from hostd.store.work.jobs import AttemptEnd

TIMED_OUT, TERMINATED = 124, 137
"""The return codes of an attempt that did not end by itself."""
PROCESSES_MAX = 256
"""So many commands may run at a time in one container."""
CLAIM_TIMEOUT_S = max(scaled(60.0), 20.0)
"""A new attempt ends if its creator does not ask for it within this time."""
RESTARTED = "hostd was restarted"
CREATOR_LEFT = "the client went while it started"


@dataclass(frozen=True, slots=True)
class Ending:
    """Why an attempt has ended."""

    returncode: int
    reason: str
    outcome: JobOutcome = "failed"
    is_exit: bool = False
    """Its own command has ended by itself."""


LEADER_WAIT_S = 300.0
"""A command that has written to a volume fails if the lab has had no leader for so long."""
LEADER_PAUSE_S = 0.25


class InteractiveAttempt(Attempt):
    """Runs commands in a container until the first reason to end comes."""

    has_inputs = True
    """Each command begins with the newest files of its volumes, and ends with their commit."""

    def __init__(
        self,
        parts: HostParts,
        held: HeldAllocation,
        saved: SavedContainer | None,
        *,
        overflow_space: OverflowSpace | None = None,
    ) -> None:
        """With ``saved``, an earlier daemon has started the container.

        Without an ``overflow_space``, only the end of a long output is kept.
        """
        super().__init__(parts, held)
        self.title = f"{held.kind} {held.id}"
        self.container: Container | None = None
        self.main: LastingCommand | None = None
        """The attempt's own command, if it has one. Its end is the attempt's."""
        self.commands = Commands(held, parts.allocations.runtime.shim, overflow_space)
        self.started = asyncio.Event()
        """Is set when the attempt runs, or when it is clear that it never will."""
        self.news = asyncio.Event()
        """Is set at the start and at the end, and by whoever else has news for a client."""
        self.failure: Error | None = None
        """Why it could not be started."""
        self.ending: Ending | None = None
        self.deadline_s: float | None = None
        """When its time limit ends it, on the monotonic clock."""
        self.changing = asyncio.Lock()
        """Is held by whoever adds to what the end must remove; the end waits for it."""
        self.grace_s = parts.config.runtime.stop_grace_s
        self._end_signal: int = signal.SIGTERM
        self._saved = saved
        self._shim = parts.allocations.runtime.shim
        self._has_ended = asyncio.Event()
        self._is_claimed = asyncio.Event()
        self._creators = 0
        """The requests that wait for its start. A repeated one may overlap with the first."""
        self._starting: asyncio.Timeout | None = None
        self._unattended: asyncio.TimerHandle | None = None
        self._tasks: asyncio.TaskGroup | None = None
        self._starts: dict[str, asyncio.Future[LastingCommand | Exception]] = {}
        """The outcomes of the commands that are being started, by their ids."""

    # --- what a kind supplies --------------------------------------------------------------------

    @abstractmethod
    async def _open_container(self) -> Container:
        """Start the container; or adopt that of an earlier daemon, and call ``adopt_commands``."""

    @abstractmethod
    def _main_request(self) -> ProcessRequest | None:
        """Return the attempt's own command."""

    @abstractmethod
    def _time_limit(self) -> tuple[float, str] | None:
        """Return how long the attempt may run, and the reason with which it ends after that."""

    @abstractmethod
    def _save(self) -> None:
        """Write down what the next daemon must know."""

    @abstractmethod
    def notify(self, text: str) -> None:
        """Tell the owner something about the attempt's start or its surroundings."""

    def _on_main(self, main: LastingCommand) -> None:
        """Prepare for the output of the attempt's own command, before any of it is read."""

    def _helpers(self) -> Sequence[Coroutine[Any, Any, None]]:
        """Return what runs beside the commands, and is cancelled at the end."""
        return ()

    async def _finish(self) -> str:
        """Save what must outlast the attempt while its root is mounted; return what went wrong."""
        return ""

    async def _follow(self, main: LastingCommand) -> None:
        self.end_with_main(await main.wait())

    # --- for clients and the agent ---------------------------------------------------------------

    def end(
        self, returncode: int, reason: str, outcome: JobOutcome = "failed", *, is_exit: bool = False
    ) -> None:
        """Let the attempt end; the first reason counts."""
        if self.ending is None:
            self.ending = Ending(returncode, reason, outcome, is_exit)
            self._has_ended.set()
            self.news.set()
            if self._starting is not None:
                self._starting.reschedule(0)

    def end_with_main(self, status: int) -> None:
        """Let the attempt end because its own command has, unless its host has killed that."""
        if self.container is None or self.container.shortage is None:  # Else ``_watch`` says why.
            self.end(status, "its command ended", "failed" if status else "succeeded", is_exit=True)

    def stop(self, outcome: JobOutcome, reason: str, *, within_s: float | None = None) -> None:
        """Signal its programs, and kill them after the grace period. Later orders can hasten it."""
        if within_s is not None and within_s < self.grace_s:
            self.grace_s = within_s
            if self.ending is not None and self.container is not None:
                asyncio.get_running_loop().call_later(within_s, self.container.kill)
        self.end(TERMINATED, reason, outcome)

    def signal_main(self, number: int) -> None:
        """Pass a client's signal on to the attempt's own command, unless it is being ended."""
        if self.container is None or self.main is None or self.ending is not None:
            return
        if number in (signal.SIGUSR1, signal.SIGUSR2):  # They would kill the command's workers.
            self.main.signal(number)
        elif not signal_group(self.container, self.main.pid, number):
            self._end_signal = number
            self.end_with_main(128 + number)

    def changed(self) -> None:
        """Save the state again, because something is different that the next daemon must know."""
        if self.started.is_set() and self.ending is None:
            self._save()

    def running(self) -> Container:
        """Return the container.

        Raises:
            ConflictError: the attempt has ended.
        """
        if self.container is None or self.ending is not None:
            raise ConflictError(f"{self.title} has ended")
        return self.container

    def claim(self) -> None:
        """Let a new attempt start: its creator has come for it."""
        self._is_claimed.set()
        self._expect_client(None)

    async def wait_started(self, *, may_return: bool = False) -> None:
        """Claim the attempt and wait for its start. If the creator leaves, the attempt ends.

        Args:
            may_return: the creator repeats a request that was cut off.

        Raises:
            Error: why it could not be started.
        """
        self.claim()
        self._creators += 1
        try:
            await self.started.wait()
        except asyncio.CancelledError:
            if self._creators == 1 and may_return and self.container is not None:
                self.expect_creator()  # Its command may run already, and must not run twice.
            elif self._creators == 1:
                self.end(TERMINATED, CREATOR_LEFT, "cancelled")
            raise
        finally:
            self._creators -= 1
        if self.failure is not None:
            await self.gone.wait()  # Its name and its resources are free when the creator hears.
            raise self.failure

    async def exec(self, request: ProcessRequest) -> LastingCommand:
        """Start a command, or return the one that has the request's id.

        The start goes on if the client leaves, because the client may come back with the same id.

        Raises:
            ConflictError: the attempt has ended, or the id cannot be used.
            ResourceExhaustedError: PROCESSES_MAX commands run.
            ContainerStartError: there is no such program.
        """
        process_id = request.id or new_id("pr")
        if (known := self.commands.repeated(process_id, request)) is not None:
            return known
        if process_id not in self._starts:
            self.running()
            if self._tasks is None:
                raise ConflictError(f"{self.title} is still starting")
            if self.commands.running_count + len(self._starts) >= PROCESSES_MAX:
                raise ResourceExhaustedError(f"{self.title} runs {PROCESSES_MAX} commands already")
            self._tasks.create_task(self._run_command(process_id, request), name=process_id)
            self._starts[process_id] = asyncio.get_running_loop().create_future()
        outcome = await asyncio.shield(self._starts[process_id])
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    def process(self, process_id: str) -> LastingCommand:
        """Return one of its commands; ``main`` is its own.

        Raises:
            NotFoundError: there is none of this id (any more).
        """
        if process_id == "main" and self.main is not None:
            return self.main
        return self.commands.find(process_id)

    def has_unread_results(self) -> bool:
        """Return whether a client may still come for a result, although the attempt has ended."""
        return False

    # --- volumes ---------------------------------------------------------------------------------

    async def catch_up(self) -> None:
        """Show the container all that has been committed, before it does something for a client.

        Raises:
            Error: a volume's newest files cannot be shown.
        """
        if self.has_inputs and (attachments := self._parts.allocations.attachments) is not None:
            await attachments.catch_up(self.id)

    async def settle(self) -> None:
        """Commit what the container has written, before a client learns that it is written.

        Raises:
            Error: a volume cannot be committed, or another writer was first.
        """
        if self.has_inputs and (attachments := self._parts.allocations.attachments) is not None:
            await attachments.settle(self.id)

    async def _problem_of_commit(self) -> str:
        """Settle after a command, and return what has gone wrong. An ending attempt skips that."""
        until_s = time.monotonic() + LEADER_WAIT_S
        while self.ending is None:
            try:
                await self.settle()
            except (Error, OSError) as error:
                if not isinstance(error, NO_LEADER) or time.monotonic() > until_s:
                    return f"hostd: {problem_of(error)}"
                await asyncio.sleep(LEADER_PAUSE_S)
            else:
                break
        return ""

    # --- commands --------------------------------------------------------------------------------

    def adopt_commands(self, container: Container, main_id: str) -> None:
        """Take over the commands of an earlier daemon from the shim."""
        self.main = self.commands.adopt(container, main_id)
        if main_id and self.main is None:
            self.end(TERMINATED, "its command was lost while hostd was away", "lost")

    async def _run_command(self, process_id: str, request: ProcessRequest) -> None:
        outcome: LastingCommand | Exception = ConflictError(f"{self.title} has ended")
        try:
            await self.catch_up()
            outcome = await self.commands.start(self.running(), process_id, request)
        except Exception as error:  # noqa: BLE001 - the request raises it, and the attempt goes on
            if self.ending is None:
                outcome = error
        finally:
            self._starts.pop(process_id).set_result(outcome)
        if isinstance(outcome, LastingCommand):
            assert self.container is not None, self.id
            await self.commands.live(
                self.container, outcome, self._problem_of_commit, is_main=False
            )

    # --- its life --------------------------------------------------------------------------------

    def _expect_client(self, within_s: float | None) -> None:
        """End the attempt after this time, unless this is called again; None sets no limit."""
        if self._unattended is not None:
            self._unattended.cancel()
        self._unattended = None
        if within_s is not None and self.ending is None:
            reason = f"no client has asked for it in {within_s:g} s"
            self._unattended = asyncio.get_running_loop().call_later(
                within_s, self.end, TERMINATED, reason, "cancelled"
            )

    def expect_creator(self) -> None:
        """End a new attempt unless it is claimed soon: its creator's leader may be lost."""
        self._expect_client(CLAIM_TIMEOUT_S)

    async def _run(self) -> AttemptEnd:
        problem = ""
        try:
            async with self.allocation:
                try:
                    await self._serve(await self._open())
                finally:
                    self._shim.drop(self.id)  # PID 1 does not end while a command is a zombie.
                    self.commands.close()
                    problem = await self._finish()
        except* (Error, OSError) as group:
            error = _first(group, self.allocation.held.kind)
            self.end(TERMINATED, error.text)
            if not self.started.is_set():
                self.failure = error
        finally:
            self.end(TERMINATED, "it could not be started")
            if not self.started.is_set() and self.failure is None:
                self.failure = ConflictError(f"{self.title} could not be started")
            self.started.set()
            self.news.set()
            self._expect_client(None)
        ending = self.ending
        assert ending is not None, self.id
        if uncommitted := self.allocation.uncommitted:
            problem = "; ".join(filter(None, (problem, *uncommitted)))
            if ending.outcome == "succeeded":
                ending = self.ending = replace_fields(ending, returncode=1, outcome="failed")
        # A command that has failed is told from a container that has failed by its exit status.
        status = None if ending.outcome == "failed" and not ending.is_exit else ending.returncode
        reason = "; ".join(filter(None, (ending.reason, problem)))
        return replace(self._ended(ending.outcome, reason), exit_status=status)

    async def _open(self) -> Container:
        if self._saved is not None:
            return await self._adopt_or_end(self._saved)
        try:
            if self.ending is None:
                async with asyncio.timeout(None) as self._starting:
                    await self._is_claimed.wait()
                    return await self._open_container()
        except builtins.TimeoutError:
            if self.ending is None:
                raise
        finally:
            self._starting = None
        raise ConflictError(f"{self.title} has ended: {self.ending.reason}")

    async def _adopt_or_end(self, saved: SavedContainer) -> Container:
        self.allocation.adopt_roots(saved.roots)
        if self._parts.allocations.runtime.has(self.id) and self.id in self._shim.found:
            return await self._open_container()
        await self.allocation.discard(saved.container)
        self.end(TERMINATED, RESTARTED, "lost")
        raise ConflictError(f"{self.title} has ended: {RESTARTED}")

    async def _serve(self, container: Container) -> None:
        """Run the attempt's command, and the others, until something ends it."""
        self.container = container
        await self.commands.adopt_starting(container)
        async with asyncio.TaskGroup() as self._tasks:
            first = self.commands.unfinished()
            helpers = [self._tasks.create_task(each) for each in self._helpers()]
            if (limit := self._time_limit()) is not None:
                self.deadline_s = self.deadline_s or time.monotonic() + limit[0]
                helpers.append(self._tasks.create_task(self._end_at(self.deadline_s, limit[1])))
            self._tasks.create_task(self._watch(container))
            request = self._main_request()
            if request is not None and self.main is None and self.ending is None:
                self.main = await self.commands.start(container, new_id("pr"), request)
                first.append(self.main)
            if self.main is not None:
                self._on_main(self.main)
                self._tasks.create_task(self._follow(self.main))
            for process in first:
                living = self.commands.live(
                    container, process, self._problem_of_commit, is_main=process is self.main
                )
                self._tasks.create_task(living, name=process.id)
            if self.main is not None and self.main.may_lack_output:
                self.notify(
                    "hostd was killed while it read the output, so some may be missing here"
                )
            self.started.set()
            self.news.set()
            self.changed()
            if self._saved is None:
                self._parts.reports.begun(self.id, self._parts.clock.wall_us())
            await self._has_ended.wait()
            for process in self.commands.unfinished():
                process.stop_waiting()
            await self._end_programs()
            for helper in helpers:
                helper.cancel()
        async with self.changing:
            return

    async def _end_programs(self) -> None:
        assert self.container is not None, self.id
        await self.container.stop(grace_s=self.grace_s, number=self._end_signal)

    async def _end_at(self, deadline_s: float, reason: str) -> None:
        await asyncio.sleep(time_left_s(deadline_s))
        self.end(TIMED_OUT, reason, "timed_out")

    async def _watch(self, container: Container) -> None:
        """When an init ends that only waits, something has killed the whole container."""
        ended = await container.wait()
        is_main = self.main is not None and self.main.pid == container.pid
        if ended.shortage is not None or ended.is_host_oom:
            self.end(TERMINATED, f"it {ended.describe()}")
        elif ended.oom:
            self.end(TERMINATED, "out of memory", "out_of_memory")
        elif not is_main:
            self.end(TERMINATED, "its container was killed")


def _first(group: BaseExceptionGroup[Error | OSError], kind: str) -> Error:
    inner = group.exceptions[0]
    if isinstance(inner, BaseExceptionGroup):
        return _first(inner, kind)
    return inner if isinstance(inner, Error) else unforeseen(inner, f"the {kind} failed: {inner}")


async def orders_of[T](
    parts: HostParts, rows: Sequence[JobAttemptRow], kind: type[T]
) -> list[tuple[JobAttemptRow, HeldAllocation, T]]:
    """Read and decode the orders of single attempts, leaving out those that have ended."""
    orders = await asyncio.gather(*(parts.read_order(row.container_id) for row in rows))
    return [
        (row, order.needs.held, msgspec.msgpack.decode(order.content, type=kind))
        for row, order in zip(rows, orders, strict=True)
        if order is not None
    ]


def begun_from(row: JobAttemptRow, attempt: InteractiveAttempt) -> InteractiveAttempt:
    """Prepare the attempt of a row for which this daemon has no saved state."""
    if row.began_at_us:
        attempt.end(TERMINATED, RESTARTED, "lost")
    attempt.log.begin_after(row.started_at_us)
    attempt.expect_creator()
    return attempt
