"""The one reader of logs. It takes the id of any work, and gives its lines in pages.

The log of an attempt stays on its host (``attempt_logs.py``). Every host keeps the lines of
functions from its time as the leader, so the reader asks all hosts for those.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass, replace
from functools import partial

import aiohttp
import msgspec
from yarl import URL

from hostd.build import Builder
from hostd.control.hosts.host_client import host_session
from hostd.control.jobs.build_logs import BuildLog, BuildLogs
from hostd.control.work.attempt_logs import AttemptLogs, WorkLog
from hostd.control.work.run_logs import MaySee, RunLogs
from hostd.errors import NotFoundError
from hostd.functions import Scheduler
from hostd.functions.variants import Reference
from hostd.ids import BuildId, HostId
from hostd.model import BuildEvent, CallInfo, LogLine
from hostd.peer import Cluster
from hostd.runtime.logs.call_tree import CallTree
from hostd.runtime.logs.logread import Lines
from hostd.runtime.logs.logstore import LogStore
from hostd.store import Store

COMEBACK_S = 10.0
"""For a client to make its app again after a break; it tries at least once a second."""
LOOK_S = 0.2
LATE_LINES_S = 2.0
"""Whoever follows until some time waits so much longer for lines that are on their way."""
PEER_TIMEOUT_S = 10.0
"""For another host's part of a log; then it is shown without."""

_decoder = msgspec.json.Decoder(LogLine)


@dataclass(frozen=True, slots=True, kw_only=True)
class LogQuery:
    """Which lines of which work a client wants."""

    ref: str
    """An id, or the beginning of one."""
    lines: Lines
    follow: bool = False
    is_resumed: bool = False
    """The client has followed this log before, and has lost its connection."""
    rank: int | None = None
    path_for_others: str | None = None
    """Asks another host for its part. It is None when this host is asked for its own part."""
    is_from_host: bool = False
    """It is another host that asks for this one's part."""
    call_ids: Sequence[str] = ()
    """That host wants the lines of these calls, which are the run of the call ``ref``."""
    may_see: MaySee


@dataclass(frozen=True)
class LogReader:
    """Finds out what kind of work an id names, and reads its log."""

    store: Store
    cluster: Cluster
    logs: LogStore
    dispatcher: Scheduler
    builder: Builder
    attempt_logs: AttemptLogs
    build_logs: BuildLogs
    run_logs: RunLogs

    async def read(self, query: LogQuery) -> AsyncGenerator[Sequence[LogLine]]:
        """Yield the last lines of a job, sandbox, shell, container, call, function, app or build.

        With ``follow``, new lines come after them until the work has ended.

        Raises:
            NotFoundError: nothing has this id, or its log is gone.
            ConflictError: it begins several ids.
        """
        if (log := await self._find_attempts(query)) is not None:
            if (build := await self.build_logs.in_place_of_output(log.work_id)) is not None:
                async with aclosing(_of_job_build(build, log.work_id, query)) as pages:
                    async for page in pages:
                        yield page
            pages = self.attempt_logs.read(
                log if query.rank is None else log.of_rank(query.rank),
                query.lines,
                follow=query.follow,
            )
        elif query.ref.startswith("bd-"):
            pages = _one_by_one(self._of_build(query))
        else:
            pages = _one_by_one(self._of_functions(query))
        async with aclosing(pages):
            async for page in pages:
                yield page

    async def follow_until(
        self, query: LogQuery, until_us: int, *, now_us: int
    ) -> AsyncGenerator[Sequence[LogLine]]:
        """Follow a log as ``read`` does, but only until a time that is still to come."""
        loop = asyncio.get_running_loop()
        end_s = loop.time() + (until_us - now_us) / 1e6 + LATE_LINES_S
        has_lines = False
        async with aclosing(self.read(query)) as pages:
            while True:
                # A slow reader may still be among the earlier lines when the time is over.
                left_s = max(end_s - loop.time(), LATE_LINES_S)
                try:
                    page = await asyncio.wait_for(anext(pages), left_s)
                except StopAsyncIteration:
                    return
                except TimeoutError:
                    break
                lines = [line for line in page if line.at_us <= until_us]
                has_lines = has_lines or bool(lines)
                yield lines
                if not lines and loop.time() >= end_s:
                    return
        if not has_lines:  # The time may have run out while the earlier lines were searched.
            async with aclosing(self.read(replace(query, follow=False))) as pages:
                async for page in pages:
                    yield page

    async def _find_attempts(self, query: LogQuery) -> WorkLog | None:
        if query.is_from_host:
            # Another host asks for lines of functions. It may know of a purge before this one does.
            return None
        return await self.attempt_logs.find_log(query.ref)

    async def is_readable_anywhere(self, log_id: str) -> bool:
        """Return whether every host of the lab can read a log without the leader."""
        log = await self.attempt_logs.find_log(log_id)
        return log is not None and await self.build_logs.in_place_of_output(log.work_id) is None

    async def _of_build(self, query: LogQuery) -> AsyncGenerator[LogLine]:
        """Yield the whole log of one of the last builds."""
        try:
            build = self.builder.find(BuildId(query.ref))
        except NotFoundError:
            if not (parts := await self._parts_of_others(query, query.lines)):
                raise
            for line in parts[0]:  # A former leader has run it.
                yield line
            return
        async with aclosing(build.events(follow=query.follow)) as events:
            async for event in events:
                if event.kind in ("step", "line", "cached") and _is_wanted(event, query.lines):
                    yield LogLine(
                        at_us=event.at_us,
                        container_id=build.id,
                        stream=event.stream if event.kind == "line" else "system",
                        text=event.text,
                    )

    async def _of_functions(self, query: LogQuery) -> AsyncGenerator[LogLine]:
        ident, wanted = query.ref, query.lines
        if await self.logs.is_of_job(ident):  # The state lacks it, and its files are about to go.
            raise NotFoundError(f"there is no log of {ident}: its job was purged or has expired")
        function_id = Reference.parse(ident).function_id if ident.startswith("fu-") else None
        if function_id and query.path_for_others is not None:  # Only the leader knows its app.
            ident = self.dispatcher.definition(function_id).app_id
        if query.follow:
            await self._wait_live(ident, is_resumed=query.is_resumed)
        read = partial(self._read_functions, query, ident, function_id or "")
        if query.call_ids:
            tree = CallTree()
            tree.complete(query.call_ids)
            lines = read(tree)
        elif (root := await self._find_root(query)) is not None:
            has_notes = wanted.until_us is None and not query.is_resumed
            lines = self.run_logs.read(root, read, may_see=query.may_see, has_notes=has_notes)
        else:
            lines = read(None)
        async with aclosing(lines):
            async for line in lines:
                yield line

    async def _find_root(self, query: LogQuery) -> CallInfo | None:
        """Return the call whose whole run is wanted, if the id names one that has a record."""
        if query.ref.startswith("fc-") and not query.is_from_host:
            with suppress(NotFoundError):
                return await self.run_logs.calls.find_call(query.ref)
        return None

    def _read_functions(
        self, query: LogQuery, ident: str, function_id: str, tree: CallTree | None
    ) -> AsyncGenerator[LogLine]:
        wanted = query.lines
        return self.logs.read(
            ident,
            tail=wanted.count,
            follow=query.follow,
            since_us=wanted.since_us,
            until_us=wanted.until_us,
            text=wanted.text,
            function_id=function_id,
            ask_elsewhere=partial(self._parts_of_others, query, tree=tree),
            tree=tree,
            has_waiting_calls=self.store.calls.has_open,
        )

    async def _wait_live(self, ident: str, *, is_resumed: bool) -> None:
        """Wait for what the dispatcher does not have yet; a client that leaves cancels it.

        A spawned call may wait in the store. Other things come back to a new leader with their
        clients.
        """
        loop = asyncio.get_running_loop()
        until_s = loop.time() + (COMEBACK_S if is_resumed else 0)
        while not self.logs.is_live(ident):
            try:
                if (await self.store.calls.find(ident)).ended_at_us:
                    return
            except NotFoundError:
                if loop.time() >= until_s:
                    return
            await asyncio.sleep(LOOK_S)

    async def _parts_of_others(
        self, query: LogQuery, wanted: Lines, *, tree: CallTree | None = None
    ) -> list[list[LogLine]]:
        """Return the answers of the other hosts that have a part of the log."""
        peers = self.cluster.peers
        if peers is None or query.path_for_others is None:
            return []

        url = URL(f"http://localhost{query.path_for_others}").update_query(tail=wanted.count)
        if wanted.until_us is not None:
            url = url.update_query(until_us=wanted.until_us)
        # The ids of a run's calls would not fit into the address.
        body = None if tree is None else msgspec.json.encode(tree.visible())

        async def ask(host_id: HostId) -> list[LogLine] | None:
            try:
                async with (
                    host_session(self.cluster, host_id, timeout_s=PEER_TIMEOUT_S) as session,
                    session.get(url, data=body) as answer,
                ):
                    return _decoder.decode_lines(await answer.read())
            except aiohttp.ClientError, OSError:
                return None  # It has no such log, or has just been lost.

        return [each for each in await asyncio.gather(*map(ask, peers.lab)) if each is not None]


def _is_wanted(event: BuildEvent, wanted: Lines) -> bool:
    is_in_time = wanted.since_us <= event.at_us <= (wanted.until_us or event.at_us)
    return is_in_time and wanted.text.lower() in event.text.lower()


async def _of_job_build(
    build: BuildLog, job_id: str, query: LogQuery
) -> AsyncGenerator[Sequence[LogLine]]:
    """Yield the log of the build that a job waits for. No line counts as the job's own output."""
    wanted, is_first = query.lines, True
    async with aclosing(build.read(follow=query.follow)) as pages:
        async for page in pages:
            lines = [
                LogLine(
                    at_us=event.at_us,
                    container_id=job_id,
                    stream="system",
                    text=event.text if event.kind == "line" else f"=> {event.text}",
                    call_id=job_id,
                )
                for each in page
                if (event := each.build) is not None
                and event.kind in ("step", "line")
                and _is_wanted(event, wanted)
            ]
            yield lines[max(len(lines) - wanted.count, 0) :] if is_first else lines
            is_first = False


async def _one_by_one(lines: AsyncGenerator[LogLine]) -> AsyncGenerator[list[LogLine]]:
    async with aclosing(lines):
        async for line in lines:
            yield [line]
