"""Durable calls: spawned by clients, schedules or webhooks, and run to their end whatever happens.

``DurableCalls.spawn`` returns when the store has the call. From then on the scheduler runs it like
any other, with this module as its caller, which writes the results to the store. A daemon that
starts takes up what is open there: inputs without a result run (again), those with one do not.

Not every open call is in memory: of one function ``ACTIVE_MAX`` are given to the scheduler, of one
call ``OUTSTANDING_MAX`` inputs, and of one user and function a window of bytes (``credit.py``). The
others wait in the store, and one task, the feeder, brings them as room appears. A map pauses while
its results wait for the store. Everything runs on the event loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, Literal

import msgspec

from hostd.clock import Clock, retention_time_us
from hostd.errors import (
    BlobError,
    CancelledError,
    ConflictError,
    DaemonStoppedError,
    Error,
    InvalidError,
    NotFoundError,
    ResourceExhaustedError,
    to_problem,
)
from hostd.fs.fetching.away import HolderAwayError
from hostd.functions.adoption import CLAIM_S
from hostd.functions.credit import LOOK_S, Flow, cost_of
from hostd.functions.journal import Blobs, Journal
from hostd.ids import AppId, CallId, FunctionId, new_id
from hostd.log import get_logger
from hostd.model.stream import WINDOW_BYTES_MIN
from hostd.store import Store
from hostd.store.callbacks import Callback
from hostd.store.calls import CallRow, Ending, ExpireCalls, NewCall, NewInputs, Payload, Result
from hostd.store.work.call_retries import RetryCall

if TYPE_CHECKING:
    from hostd.functions.service import Scheduler
    from hostd.model import OutputStatus

log = get_logger(__name__)

ACTIVE_MAX = 1_000
"""Calls of one function that are in memory; the others wait in the store."""
OUTSTANDING_MAX = 1_000
"""Inputs of one call that the scheduler has (its own bound)."""
PAGE_INPUTS = 128
"""One read from the store has at most so many inputs, which may take 256 KiB each."""
DAY_US = 86_400 * 1_000_000
CALLS_KEPT_DAYS = 30
"""If results expire, the record of their call stays for at least so long."""
ATTEMPTS_KEPT_DAYS = 30
"""Without a limit for results, the records of the inputs' attempts are deleted after this."""
EXPIRE_EVERY_S = 3_600.0
RETRY_DELAY_S = 1.0
"""For what could not begin: no memory for its arguments, or its function is not there yet."""


@dataclass(slots=True)
class _Lane:
    """The calls of one function.

    Only the feeder deletes an idle lane, so it alone may keep one across an ``await``.
    """

    active: int = 0
    after: int = 0
    """Open calls up to this number are in memory or were."""
    has_more: bool = False
    """The store may have open calls beyond it."""
    has_reopened: bool = False
    """A call before ``after`` may be open again."""
    waiting_for_room: dict[_Running, None] = field(default_factory=dict)
    """The calls whose next inputs do not fit into the window, in the order of their turns."""
    argument_bytes: int = 0
    """The input that was read last had this size."""


@dataclass(slots=True, eq=False)
class _Running:
    """A call that the scheduler has, or soon will; its ``ports.CallSink``."""

    owner: DurableCalls
    id: CallId
    function_id: FunctionId
    kind: Literal["unary", "map"]
    created_at_us: int = 0
    user: str = ""
    """The owner of the call."""
    parent: str = ""
    """The call whose code has spawned it."""
    version: int = 0
    """The version of its app on which its run has begun, if it has."""
    is_open: bool = False
    """The scheduler knows it."""
    positions: list[int] = field(default_factory=list)
    """Of the inputs, by the number that the scheduler gave them."""
    answered: int = 0
    next: int = 0
    """Inputs from this position on were not read from the store."""
    has_more: bool = False
    has_last: bool = False
    """The scheduler has got the last input, and would refuse to be told so again."""
    flow: Flow | None = None
    """The call has a flow once the scheduler knows it."""
    is_awaited: bool = False
    """A container waits for it, so it gets on although other calls have filled the window."""
    failed_at: int | None = None
    """The inputs after this one are cancelled."""

    def outputs(
        self, _call_id: CallId, index: int, status: OutputStatus, fields: Sequence[bytes]
    ) -> None:
        """Keep the result of an input."""
        self.answered += 1
        data = fields[0] if len(fields) == 1 else b"".join(fields)
        result = Result(
            self.id, self.positions[index], status, tuple(map(len, fields)), Payload(data)
        )
        if self.kind == "map" and self.flow is not None:
            self.flow.note_result(index, cost_of([data]))
        self.owner.keep(self, result)

    def done(
        self,
        _call_id: CallId,
        problem: dict[str, object] | None,
        _phases_us: dict[str, int],
        _start: str | None,
    ) -> None:
        """Note the end, unless the daemon stops: then the next one goes on."""
        self.owner.ended(self, problem)


class DurableCalls:
    """Spawned calls of the cluster; runs on the host that has the scheduler."""

    def __init__(
        self,
        *,
        scheduler: Scheduler,
        store: Store,
        blobs: Blobs,
        clock: Clock,
        results_days: Callable[[], Awaitable[int | None]],
    ) -> None:
        self._results_days = results_days
        self._scheduler = scheduler
        self._store = store
        self._clock = clock
        self.journal = self._journal = Journal(store, blobs, clock)
        self._lanes: dict[FunctionId, _Lane] = {}
        self._running: dict[CallId, _Running] = {}
        self._hungry: set[_Running] = set()
        self._wake = asyncio.Event()
        self._waiters: dict[CallId, set[asyncio.Event]] = {}
        self._clients_back_us = 0
        """On the monotonic clock: until then apps of clients may be absent and come back."""
        self._abandoned: dict[CallId, int] = {}
        """The maps whose clients went before the last input, and until when these may come back."""
        self.on_end: Callable[[FunctionId], None] = lambda _function_id: None
        """Is called with the function of a call once the store has that call's end."""

    async def run(self) -> None:
        """Take up what is open in the store, then go on until cancelled."""
        self._clients_back_us = self._clock.monotonic_us() + round(CLAIM_S * 1e6)
        for function_id, _ in await self._store.calls.functions_waiting():
            self._lane(function_id).has_more = True
        self._wake.set()
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._journal.run())
                tasks.create_task(self._feed())
                tasks.create_task(self._expire())
                tasks.create_task(self._end_abandoned())
        finally:
            # Whoever leads next finds them in the store.
            self._lanes.clear()
            self._running.clear()
            self._hungry.clear()
            self._abandoned.clear()

    # --- what others call ----------------------------------------------------------------------

    async def spawn(  # noqa: PLR0913 - all but two are keywords
        self,
        function_id: FunctionId,
        payloads: Sequence[bytes],
        *,
        call_id: CallId | None = None,
        key: str | None = None,
        parent: str | None = None,
        is_map: bool = False,
        last: bool = True,
        callback_url: str | None = None,
        owner: str | None = None,
        version: int = 0,
    ) -> CallId:
        """Begin a call that runs to its end; returns when the store has it.

        Args:
            function_id: of a running app.
            payloads: pickled ``(args, kwargs)``, one per input.
            call_id: chosen by the client, so that it may repeat a request that got no answer.
            key: a second call of the function with the same one is the first one.
            parent: the call whose code does this.
            is_map: it may have any number of inputs, which ``add_inputs`` brings.
            last: there will be no others.
            callback_url: is told of its end, in place of the function's own.
            owner: whose call it is; None: the app's, as for a schedule.
            version: that of the run which spawns it, if the function is of the same app.

        Returns:
            The id of the call; another one's when the key was used before.

        Raises:
            NotFoundError: no running app has this function.
            InvalidError: it streams values.
        """
        function = self._scheduler.definition(function_id, version)
        if function.spec.is_generator:
            raise InvalidError(
                f"function {function.spec.name} streams values: it cannot be spawned",
                hint="iterate over remote_gen(...), or let it return a list",
            )
        call_id = call_id or CallId(new_id("fc"))
        if call_id in self._running:
            return call_id  # The client repeats a request whose answer it did not get.
        self._scheduler.check_variant(function)
        lane = self._lane(function_id)
        is_direct = (
            last and not lane.has_more and lane.active < ACTIVE_MAX
            and len(payloads) <= OUTSTANDING_MAX
        )  # fmt: skip
        kind: Literal["unary", "map"] = "map" if is_map else "unary"
        owner = self._scheduler.app(function.app_id).owner if owner is None else owner
        running = _Running(
            self, call_id, function_id, kind, user=owner, parent=parent or "", version=version
        )
        if is_direct:
            self._running[call_id] = running
            lane.active += 1
        batch = self._journal.batch(sum(map(len, payloads)))
        url = callback_url or function.spec.callback_url
        batch.calls.append(
            NewCall(
                call_id, function.app_id, function_id, function.spec.name,
                kind, key, parent, Callback(url, tuple(function.spec.secrets)) if url else None,
                owner, version,
            )
        )  # fmt: skip
        batch.inputs.append(NewInputs(call_id, 0, tuple(map(Payload, payloads)), last))

        def begin() -> None:
            if call_id in batch.written.result():
                if is_direct:
                    self._forget(running)
                if batch.written.result()[call_id] == call_id:
                    # A client has repeated its request. If the call is still open, the feeder
                    # may have passed over it while this repetition stood in its place.
                    own = self._lane(function_id)
                    own.has_more = own.has_reopened = True
                    self._wake.set()
            elif is_direct:
                running.created_at_us = batch.at_us
                own = self._lane(function_id)
                own.argument_bytes = len(payloads[-1]) if payloads else own.argument_bytes
                if own.waiting_for_room or self._room_bytes(running) <= 0:
                    own.waiting_for_room[running] = None
                    self._wake.set()
                else:
                    self._begin(running, list(enumerate(payloads)), last=True)
            else:
                self._lane(function_id).has_more = True
                self._wake.set()

        # Not after the wait below: whoever spawns may go while the call is written.
        batch.afterwards.append(begin)
        return (await asyncio.shield(batch.written)).get(call_id, call_id)

    async def add_inputs(
        self, call_id: CallId, first: int, payloads: Sequence[bytes], *, last: bool
    ) -> None:
        """Give a call more inputs, from a position on; returns when the store has them.

        Raises:
            ConflictError: the call has ended without them.
        """
        self._abandoned.pop(call_id, None)
        batch = self._journal.batch(sum(map(len, payloads)))
        batch.inputs.append(NewInputs(call_id, first, tuple(map(Payload, payloads)), last))

        def go_on() -> None:
            running = self._running.get(call_id)
            if running is not None:
                self._want_more(running)

        batch.afterwards.append(go_on)
        await asyncio.shield(batch.written)
        row = await self._store.calls.find(call_id)
        if row.inputs < first + len(payloads):
            why = row.problem["detail"] if row.problem else "its client had sent the last one"
            raise ConflictError(f"call {call_id} takes no inputs after {row.inputs}: {why}")

    def note_abandoned(self, call_id: CallId, grace_s: float) -> None:
        """End a map whose client has gone before the last input, once the others are answered."""
        self._abandoned[call_id] = self._clock.monotonic_us() + round(grace_s * 1e6)

    def cancel_after(self, call_id: CallId, position: int) -> None:
        """Cancel the inputs that follow a failed one. The call ends when the earlier ones have."""
        running = self._running.get(call_id)
        # Just after a change of leader, earlier inputs may still wait in the store. Then the
        # client cancels the whole call when it has their results.
        if running is not None and running.is_open and running.next > position:
            running.failed_at = position
            self._scheduler.cancel_after(call_id, position)

    async def cancel(self, call_id: CallId, reason: str) -> None:
        """End a call; nothing when it has ended.

        Raises:
            NotFoundError: it is no durable call.
        """
        row = await self._store.calls.find(call_id)
        if row.ended_at_us:
            return
        running = self._running.get(call_id)
        if running is not None and running.is_open:
            self._scheduler.cancel_call(call_id, reason)
        else:
            error = CancelledError(f"call {call_id} was cancelled: {reason}")
            self._journal.batch().endings.append(Ending(call_id, to_problem(error)))
            if running is not None:  # The feeder forgets it when it sees the end.
                self._journal.batch().afterwards.append(lambda: self._want_more(running))
        # The ending is in this batch, or was in one before it.
        batch = self._journal.batch()
        batch.afterwards.append(lambda: self._tell([call_id]))
        await asyncio.shield(batch.written)

    async def settled(self, call_id: CallId) -> CallRow:
        """Return a call's row once the store has what has happened to it so far."""
        await asyncio.shield(self._journal.batch().written)
        return await self._store.calls.find(call_id)

    async def retry(self, row: CallRow, app_id: AppId, function_id: FunctionId) -> None:
        """Run the failed and cancelled inputs of a call that has ended, with this function.

        Raises:
            ConflictError: the arguments of its failed inputs were not kept.
        """
        # The end of the earlier run must be through the journal, or it would end this one.
        await self.settled(row.id)
        if (earlier := self._running.get(row.id)) is not None and not earlier.is_open:
            self._forget(earlier)
        command = RetryCall(
            at_us=self._clock.wall_us(),
            call=row.id,
            ended_at_us=row.ended_at_us,
            app_id=app_id,
            function_id=function_id,
        )
        try:
            while await self._store.propose(command):
                command = msgspec.structs.replace(command, is_continued=True)
        finally:  # It may be written although whoever asked has gone.
            self._scheduler.forget_ended(row.id)
            lane = self._lane(function_id)
            lane.has_more = lane.has_reopened = True
            self._wake.set()

    async def hurry(self, call_ids: Iterable[CallId]) -> None:
        """Hand calls that still wait in the store to the scheduler now: a container needs them."""
        for row in await self._store.calls.find_all(list(call_ids)):
            if (known := self._running.get(row.id)) is not None:
                known.is_awaited = True
                self._wake.set()
            if row.ended_at_us or known is not None:
                continue
            running = _Running(self, row.id, row.function_id, row.kind, is_awaited=True)
            self._running[row.id] = running
            self._lane(row.function_id).active += 1
            await self._feed_call(running)

    @asynccontextmanager
    async def watch(
        self, call_ids: Iterable[CallId]
    ) -> AsyncIterator[Callable[[float], Awaitable[None]]]:
        """Notice results and ends of these calls from now on.

        Yields:
            Waits for the first of them, at most so many seconds.
        """
        event = asyncio.Event()
        ids = list(call_ids)
        for call_id in ids:
            self._waiters.setdefault(call_id, set()).add(event)

        async def changed(timeout_s: float) -> None:
            with suppress(TimeoutError):  # The caller looks for itself.
                async with asyncio.timeout(timeout_s):
                    await event.wait()

        try:
            yield changed
        finally:
            for call_id in ids:
                waiters = self._waiters.get(call_id)
                if waiters is not None:
                    waiters.discard(event)
                    if not waiters:
                        del self._waiters[call_id]

    async def payload(self, payload: Payload) -> bytes:
        """The bytes of an argument or a result."""
        return await self._journal.loaded(payload)

    # --- what the scheduler tells --------------------------------------------------------------

    def keep(self, running: _Running, result: Result) -> None:
        """Write down a result; whoever waits for it learns of it afterwards."""
        batch = self._journal.batch(len(result.fields.data))
        batch.results.append(result)
        batch.afterwards.append(lambda: self._tell([result.call]))
        if running.kind == "map" and running.flow is not None:
            batch.afterwards.append(partial(running.flow.note_taken, cost_of([result.fields.data])))
        if self._lane(running.function_id).waiting_for_room:
            self._wake.set()
        if running.has_more and len(running.positions) - running.answered < OUTSTANDING_MAX // 2:
            self._want_more(running)

    def ended(self, running: _Running, problem: dict[str, Any] | None) -> None:
        """The scheduler has finished with a call."""
        running.is_open = False
        if problem is not None and problem.get("code") == DaemonStoppedError.code:
            return  # It stays open in the store, and goes on when the daemon is back.
        if problem is None and running.failed_at is not None:
            text = f"the inputs after {running.failed_at} were cancelled, because it has failed"
            problem = to_problem(CancelledError(text))
        batch = self._journal.batch()
        if problem is not None:
            batch.endings.append(Ending(running.id, problem))
        # Not before: until the store knows the end, the feeder would begin it again.
        batch.afterwards.append(lambda: self._forget(running))

    def _forget(self, running: _Running) -> None:
        if self._running.get(running.id) is not running:
            return
        del self._running[running.id]
        self.on_end(running.function_id)
        self._hungry.discard(running)
        lane = self._lane(running.function_id)
        lane.waiting_for_room.pop(running, None)
        lane.active -= 1
        if lane.active == 0 or (lane.has_more and lane.active <= ACTIVE_MAX // 2):
            self._wake.set()
        self._tell([running.id])

    def _tell(self, call_ids: Iterable[CallId]) -> None:
        for call_id in call_ids:
            for event in self._waiters.get(call_id, ()):
                event.set()

    # --- giving calls to the scheduler ---------------------------------------------------------

    def _lane(self, function_id: FunctionId) -> _Lane:
        return self._lanes.setdefault(function_id, _Lane())

    def _want_more(self, running: _Running) -> None:
        if self._running.get(running.id) is not running:
            return  # It ended meanwhile.
        running.has_more = True
        self._hungry.add(running)
        self._wake.set()

    def _begin(self, running: _Running, inputs: Sequence[tuple[int, bytes]], *, last: bool) -> None:
        """Hand inputs to the scheduler, the first time with their call."""
        try:
            if not running.is_open:
                self._scheduler.open_call(
                    running.id,
                    running.function_id,
                    running.kind,
                    running,
                    stored_at_us=running.created_at_us,
                    owner=running.user,
                    spawned_by=running.parent,
                    version=running.version,
                    on_begun=partial(self._journal.note_version, running.id),
                )
                running.is_open = True
                running.flow = self._scheduler.flow_of(running.id)
            running.positions += [position for position, _ in inputs]
            running.next = inputs[-1][0] + 1 if inputs else running.next
            self._scheduler.add_inputs(
                running.id,
                [data for _, data in inputs],
                last=last,
                numbers=[position for position, _ in inputs],
            )
            running.has_last = last
        except DaemonStoppedError:
            pass  # The next daemon goes on.
        except (ResourceExhaustedError, NotFoundError) as error:
            # No memory for its arguments now, or its app is just being replaced.
            del running.positions[len(running.positions) - len(inputs) :]
            running.next = min([running.next, *(position for position, _ in inputs)])
            log.info("a durable call waits", call=running.id, error=str(error))
            asyncio.get_running_loop().call_later(RETRY_DELAY_S, self._want_more, running)
        except Error as error:
            self.ended(running, to_problem(error))

    async def _feed(self) -> None:
        """Bring what waits in the store, whenever there is room for it."""
        while True:
            # A window also grows with its function's containers, which nothing announces.
            is_short = any(lane.waiting_for_room for lane in self._lanes.values())
            with suppress(TimeoutError):
                async with asyncio.timeout(LOOK_S if is_short else None):
                    await self._wake.wait()
            self._wake.clear()
            for function_id, lane in list(self._lanes.items()):
                for running in tuple(lane.waiting_for_room):
                    if running in lane.waiting_for_room and self._room_bytes(running) > 0:
                        await self._feed_call(running)
                if lane.has_more and lane.active <= ACTIVE_MAX // 2:
                    await self._feed_lane(function_id, lane)
                if lane.active == 0 and not lane.has_more:
                    del self._lanes[function_id]
            while self._hungry:
                await self._feed_call(self._hungry.pop())

    async def _feed_lane(self, function_id: FunctionId, lane: _Lane) -> None:
        room = ACTIVE_MAX - lane.active
        lane.has_more = False  # Before the read: whoever adds one meanwhile sets it again.
        if lane.has_reopened:
            lane.after, lane.has_reopened = 0, False
        rows = await self._store.calls.open(function_id, after=lane.after, limit=room)
        lane.has_more = lane.has_more or len(rows) == room
        for row in rows:
            lane.after = row.number
            if row.id in self._running:
                continue
            running = _Running(self, row.id, function_id, row.kind)
            self._running[row.id] = running
            lane.active += 1
            await self._feed_call(running)

    async def _feed_call(self, running: _Running) -> None:
        """Read the next inputs of a call and hand them over."""
        if self._running.get(running.id) is not running:
            return
        running.has_more = False  # As above.
        self._lane(running.function_id).waiting_for_room.pop(running, None)
        row = await self._store.calls.find(running.id)
        if row.ended_at_us:
            self._forget(running)
            return
        running.created_at_us, running.user = row.created_at_us, row.owner
        running.parent = row.parent or ""
        running.version = row.version
        if not await self._has_function(running, row):
            return
        room = OUTSTANDING_MAX - (len(running.positions) - running.answered)
        try:
            inputs, is_all = await self._read_inputs(running, room)
        except HolderAwayError as error:
            log.info("a durable call waits", call=running.id, error=str(error))
            asyncio.get_running_loop().call_later(RETRY_DELAY_S, self._want_more, running)
            return
        except BlobError as error:
            self.ended(running, to_problem(error))
            return
        has_ended = running.flow is not None and not running.is_open
        is_forgotten = self._running.get(running.id) is not running
        if has_ended or is_forgotten or running.has_last or running.failed_at is not None:
            return  # That may have happened while the inputs were read.
        if inputs and inputs[0][0] < running.next:  # The feeder and ``hurry`` have both read them.
            self._want_more(running)
            return
        if not is_all and len(inputs) < room:
            self._lane(running.function_id).waiting_for_room[running] = None
            self._wake.set()
        else:
            running.has_more = running.has_more or not is_all
        if inputs or (is_all and row.is_last):
            self._begin(running, inputs, last=is_all and row.is_last)

    def _room_bytes(self, running: _Running) -> int:
        size = self._lane(running.function_id).argument_bytes
        try:
            room = self._scheduler.room_for_stored(running.user, running.function_id, size)
        except NotFoundError:
            return WINDOW_BYTES_MIN  # The next step finds out what has become of its app.
        if not running.is_awaited:
            return room
        held = running.flow.call.bytes_held if running.flow is not None else 0
        return max(room, WINDOW_BYTES_MIN - held)

    async def _read_inputs(
        self, running: _Running, count_max: int
    ) -> tuple[list[tuple[int, bytes]], bool]:
        """Return the next inputs that there is room for, and whether the store has no others."""
        inputs: list[tuple[int, bytes]] = []
        room_bytes = self._room_bytes(running)
        size = self._lane(running.function_id).argument_bytes
        while len(inputs) < count_max and room_bytes > 0:
            first = inputs[-1][0] + 1 if inputs else running.next
            # One more than will fit, to learn whether that is the end.
            limit = min(count_max - len(inputs), PAGE_INPUTS, room_bytes // max(size, 1) + 2)
            found = await self._store.calls.unanswered(running.id, first=first, limit=limit)
            for position, payload in found:
                if room_bytes <= 0:
                    return inputs, False
                data = await self.payload(payload)
                inputs.append((position, data))
                self._lane(running.function_id).argument_bytes = size = len(data)
                room_bytes -= size
            if len(found) < limit:
                return inputs, True
        return inputs, False

    async def _end_abandoned(self) -> None:
        while True:
            await asyncio.sleep(RETRY_DELAY_S)
            now_us = self._clock.monotonic_us()
            due = [each for each, until_us in self._abandoned.items() if until_us <= now_us]
            rows = await self._store.calls.known(due) if due else {}
            for call_id in due:
                row = rows.get(call_id)
                if row is None or row.is_last or row.ended_at_us:
                    self._abandoned.pop(call_id, None)
                elif row.answered == row.inputs and call_id in self._abandoned:
                    reason = f"its client went away after it had sent {row.inputs} inputs"
                    with suppress(Error):  # The next round tries again.
                        await self.cancel(call_id, reason)

    async def _has_function(self, running: _Running, row: CallRow) -> bool:
        """Whether a call can run now; one whose app has gone for good ends."""
        if running.is_open:
            return True  # The scheduler ends a call whose function goes.
        try:
            self._scheduler.definition(row.function_id, row.version)
        except NotFoundError:
            # Apps of clients are in no table: these make them again when they are back.
            app = await self._store.apps.get(row.app_id)
            is_early = self._clock.monotonic_us() < self._clients_back_us
            # The code of a candidate may have spawned it, in a version that was never published.
            if is_early if app is None else app.state != "stopped" and row.version <= app.version:
                self._scheduler.versions.want(row.app_id, row.version)
                asyncio.get_running_loop().call_later(RETRY_DELAY_S, self._want_more, running)
            else:
                error = CancelledError(f"the app of function {row.function} has stopped")
                self.ended(running, to_problem(error))
            return False
        return True

    async def _expire(self) -> None:
        while True:
            if (days := await self._results_days()) is None:
                await asyncio.sleep(EXPIRE_EVERY_S)
                continue
            now_us = retention_time_us(self._clock.wall_us())
            command = ExpireCalls(
                at_us=now_us,
                results_before_us=now_us - days * DAY_US if days else 0,
                calls_before_us=now_us - max(CALLS_KEPT_DAYS, days) * DAY_US if days else 0,
                attempts_before_us=now_us - (days or ATTEMPTS_KEPT_DAYS) * DAY_US,
            )
            try:
                await self._store.propose(command)
            except Error as error:
                log.warning("old results were not deleted", error=str(error))
            await asyncio.sleep(EXPIRE_EVERY_S)
