"""Reads the log of a call together with the lines of the calls that are nested in it.

Each nested call has its own readers: it may belong to another app, and sharing a call does not
share the calls that it makes. So the reader's rights are checked for each call.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, suppress
from dataclasses import dataclass

from msgspec.structs import replace

from hostd.control.apps.call_runs import RUN_CALLS_MAX, Run, origin_of
from hostd.control.apps.calls import Calls
from hostd.errors import NotFoundError
from hostd.model import CallInfo, LogLine
from hostd.runtime.logs.call_tree import CallTree
from hostd.runtime.logs.logstore import LogStore

CLOCKS_DIFFER_US = 120 * 1_000_000
"""The clock of each host is within a minute of the majority's."""
MaySee = Callable[[CallInfo | None], bool]
"""Returns whether the reader may see the lines of a call. None is a call without a record."""


@dataclass(frozen=True)
class RunLogs:
    """Finds the calls of a run, and gives one reader the lines that they may see."""

    calls: Calls
    logs: LogStore

    async def read(
        self,
        root: CallInfo,
        lines_of: Callable[[CallTree], AsyncGenerator[LogLine]],
        *,
        may_see: MaySee,
        has_notes: bool,
    ) -> AsyncGenerator[LogLine]:
        """Yield the lines of a run. The caller has checked that the reader may see its root.

        Args:
            lines_of: reads the wanted lines of a tree of calls on all hosts.
            has_notes: whether to say first which calls are left out.
        """
        with self.logs.watch_calls() as tree:
            run = await self.calls.run_of(root, calls_max=RUN_CALLS_MAX)
            records = await self._records_of(run)
            tree.complete(records)
            tree.hidden = {key for key, call in records.items() if not may_see(call)} - {root.id}
            for text in _notes(run, len(tree.hidden)) if has_notes else ():
                yield LogLine(
                    at_us=root.created_at_us,
                    container_id=root.id,
                    stream="system",
                    text=text,
                    call_id=root.id,
                )
            async with aclosing(lines_of(tree)) as lines:
                async for line in lines:
                    call_id = line.call_id or root.id
                    if call_id not in records:  # It has begun after the lookup.
                        records[call_id] = await self._find(call_id)
                        if not may_see(records[call_id]):
                            tree.hidden.add(call_id)
                    if call_id in tree.hidden:
                        continue
                    if _is_older(line, records[call_id]) and not may_see(None):
                        continue
                    # The lines that earlier releases have stored name no function.
                    call = None if line.function else records[call_id]
                    yield line if call is None else replace(line, function=call.function)

    async def _records_of(self, run: Run) -> dict[str, CallInfo | None]:
        """Return each id under which the run may have printed, with the record of that call.

        A client states the origin of its call, so it proves no right to that origin's lines.
        """
        calls = [*run.calls(), *run.interrupted]
        records: dict[str, CallInfo | None] = dict.fromkeys(map(origin_of, calls))
        records.update((each.id, each) for each in calls)
        if run.root.origin:
            records[run.root.origin] = await self._find(run.root.origin)
        return records

    async def _find(self, call_id: str) -> CallInfo | None:
        with suppress(NotFoundError):
            if (call := await self.calls.find_call(call_id)).id == call_id:
                return call
        return None


def _is_older(line: LogLine, call: CallInfo | None) -> bool:
    """Return whether a line is that of an earlier call with the same id, which a client chooses."""
    return call is not None and line.at_us < call.created_at_us - CLOCKS_DIFFER_US


def _notes(run: Run, hidden: int) -> list[str]:
    notes = []
    if hidden:
        calls = "1 nested call is" if hidden == 1 else f"{hidden:,} nested calls are"
        notes.append(f"{calls} not shared with you, and left out of this log")
    if run.is_truncated:
        notes.append("this run has more nested calls than one log shows; its app's log has all")
    return notes
