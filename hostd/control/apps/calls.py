"""Calls as the dispatcher and the store know them together."""

from __future__ import annotations

import math
from contextlib import suppress
from dataclasses import dataclass
from itertools import count

from msgspec.structs import asdict, replace

from hostd.control.apps.call_records import CallRecords
from hostd.control.apps.call_runs import Run, origin_of, parent_of
from hostd.control.apps.call_states import state_of
from hostd.errors import NotFoundError
from hostd.functions import CallFilter, Scheduler
from hostd.functions.attempt_log import AttemptRecords
from hostd.functions.durable import DurableCalls
from hostd.functions.explain import attempt_line, past_call
from hostd.functions.variants import Reference
from hostd.ids import CallId
from hostd.model import (
    CallbackInfo,
    CallDetails,
    CallInfo,
    CallInputs,
    CallNode,
    Explanation,
    InputState,
)
from hostd.peer import Cluster
from hostd.store import Store
from hostd.store.calls import CallRow

NODES_MAX = 10_000
DEPTH_MAX = 100
"""As deep as calls may wait for each other; a chain of spawned ones has no end."""


@dataclass(frozen=True)
class Calls:
    """Finds, explains and cancels calls."""

    store: Store
    cluster: Cluster
    dispatcher: Scheduler
    durable: DurableCalls
    attempts: AttemptRecords
    records: CallRecords

    async def find_call(self, ref: str) -> CallInfo:
        """A call by id or unique prefix; durable ones also when only the store knows them.

        Raises:
            NotFoundError: there is none.
            ConflictError: several ids begin so.
        """
        try:
            return await self.dispatcher.call(CallId(ref))
        except NotFoundError:
            row = (await self.store.calls.known([ref])).get(ref)
            record = await self.records.find(ref) if row is None or row.ended_at_us else None
            if row is not None:
                return _stored_with_record(row, record)
            if record is None:
                raise
            return record

    async def list_calls(self, wanted: CallFilter, *, limit: int) -> list[CallInfo]:
        """Open calls, then ended ones; newest first."""
        found = await self.dispatcher.calls(wanted, limit=limit)
        # A host that follows is asked only for its own history (``past.py``).
        if not self.cluster.leads:
            return found
        return [_without_traceback(each) for each in found[:limit]]

    async def explain_call(self, ref: str) -> Explanation:
        """Return why a call of a function is where it is, with its attempts."""
        call = await self.find_call(ref)
        try:
            found = await self.dispatcher.explain(call.id)
        except NotFoundError:  # Only the store knows it.
            found = past_call(replace(call, why=call.why or call.state))
        attempts = await self.attempts.of_work(call.origin or call.id)
        lines = [attempt_line(each, is_map=call.kind == "map") for each in attempts]
        return replace(found, lines=[*found.lines, *lines], attempts=attempts)

    async def graph_of(self, ref: str) -> CallNode:
        """A call, those that its code made, and theirs."""
        run = await self.run_of(await self.find_call(ref))
        return replace(_node(run, run.root), is_truncated=run.is_truncated)

    async def run_of(self, root: CallInfo, *, calls_max: int = NODES_MAX) -> Run:
        """Return a call with its nested calls, which are looked up level by level."""
        run, level, seen = Run(root), [origin_of(root)], {origin_of(root)}
        for depth in count():
            found = await self._children(level, limit=calls_max)
            latest = {origin_of(each): each for each in found}
            level = []
            for call in found:
                key = origin_of(call)
                if latest[key] is not call:
                    run.interrupted.append(call)
                elif depth == DEPTH_MAX or len(seen) == calls_max:
                    run.is_truncated = True
                    return run
                elif key not in seen:
                    seen.add(key)
                    level.append(key)
                    run.children.setdefault(parent_of(call), []).append(call)
            if not level:
                break
        return run

    async def _children(self, parents: list[str], *, limit: int) -> list[CallInfo]:
        """Return the calls that the code of these has made, in the order of their beginnings."""
        elsewhere = await self.records.nested_in(parents, limit=limit)
        here = await self.dispatcher.nested_calls(set(parents), limit=limit)
        # A durable call has a record with each leader under which it has run. The latest counts.
        records = sorted([*elsewhere, *here], key=lambda each: each.finished_at_us or math.inf)
        found = {each.id: each for each in records}
        for row in await self.store.calls.children(parents, limit=limit):
            found[row.id] = _stored_with_record(row, found.get(row.id))
        return sorted(found.values(), key=lambda each: each.created_at_us)

    async def details_of(self, ref: str) -> CallDetails:
        """A call with what only the store knows of it."""
        call = await self.find_call(ref)
        fields = asdict(call)
        fields["attempts"] = await self.attempts.of_work(call.origin or call.id)
        with suppress(NotFoundError):  # The scheduler does not know who spawned a call.
            stored = await self.store.calls.find(call.id)
            fields["parent"] = stored.parent or ""
            if stored.inputs != call.inputs_total:  # The scheduler has had only a part of them.
                fields["inputs_total"] = stored.inputs
                fields["inputs_done"], fields["inputs_failed"] = stored.answered, stored.failed
        if (row := await self.store.callbacks.find(call.id)) is not None:
            fields["callback"] = CallbackInfo(
                state=row.state, attempts=row.attempts, failure=row.failure
            )
        return CallDetails(**fields)

    async def inputs_of(self, ref: str) -> CallInputs:
        """The state of each input of a call."""
        call = await self.find_call(ref)
        known = self.dispatcher.call_inputs(CallId(call.id))
        stored = (await self.store.calls.known([call.id])).get(call.id)
        if stored and not stored.is_expired and (known is None or known.total != stored.inputs):
            # The scheduler has had only a part of the inputs, and has numbered them anew.
            found = await self.store.calls.runs(call.id)
            return CallInputs(id=call.id, total=stored.inputs, runs=[*found])
        if known is None:
            all_alike = not call.inputs_failed and call.inputs_done == call.inputs_total
            runs: list[tuple[InputState, int]] = (
                [("succeeded", call.inputs_total)] if all_alike else []
            )
            known = CallInputs(id=call.id, total=call.inputs_total, runs=runs)
        return known

    async def cancel(self, ref: str) -> CallInfo:
        """Cancel a call, durable or not."""
        call = await self.find_call(ref)
        try:
            await self.durable.cancel(CallId(call.id), "cancelled by request")
        except NotFoundError:
            self.dispatcher.cancel_call(CallId(call.id), "cancelled by request")
        return await self.find_call(call.id)


def _without_traceback(call: CallInfo) -> CallInfo:
    if call.error is None or "traceback" not in call.error:
        return call
    return replace(call, error={k: v for k, v in call.error.items() if k != "traceback"})


def stored_info(row: CallRow) -> CallInfo:
    """A durable call as the API shows it."""
    state = state_of(row)
    return CallInfo(
        id=row.id,
        app_id=row.app_id,
        # Without options: they may hold sealed variables, which are a secret's content to all code.
        function_id=Reference.parse(row.function_id).function_id,
        function=row.function,
        kind=row.kind,
        state="queued" if state == "open" else state,
        created_at_us=row.created_at_us,
        finished_at_us=row.ended_at_us or None,
        inputs_total=row.inputs,
        inputs_done=row.answered,
        inputs_failed=row.failed,
        parent=row.parent or "",
        error=row.problem,
        owner=row.owner,
        version=row.version or None,
        why="" if row.ended_at_us else "it waits in the store for its turn",
    )


def _stored_with_record(row: CallRow, record: CallInfo | None) -> CallInfo:
    """Return a durable call with what a dispatcher's record adds: that it runs, or its error.

    The record may be stale, or cover only the inputs that one leader has run.
    """
    stored = stored_info(row)
    if record is None:
        return stored
    is_running = not row.ended_at_us and record.finished_at_us is None
    if not is_running and record.state != stored.state:
        return stored
    return replace(
        record,
        parent=stored.parent,
        inputs_total=stored.inputs_total,
        inputs_done=stored.inputs_done,
        inputs_failed=stored.inputs_failed,
    )


def _node(run: Run, call: CallInfo) -> CallNode:
    return CallNode(
        id=call.id,
        function=call.function,
        state="open" if call.state in ("queued", "running") else call.state,
        inputs_total=call.inputs_total,
        inputs_done=call.inputs_done,
        parent=call.parent,
        children=[_node(run, each) for each in run.made_by(call)],
    )
