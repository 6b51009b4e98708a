"""Attempts of inputs: which are put on record, and the wait for those whose host is absent.

An attempt is recorded before it starts if its input is durable and may run long, or exclusive.
Others are recorded when they have run for a second, or fail and may be tried again.

An open attempt is *followed* while the scheduler has its container. Otherwise it is *absent*: its
host was lost, or an earlier leader began it. Its input then waits, outside the line, until the
container is adopted, its host says that it is gone, or the host's patience has run out.

Everything here runs between two awaits; ``attempt_log.py`` reads and writes the store.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Protocol

import msgspec
from msgspec.structs import replace

from hostd.agent.functions.events import DECLINED, LOST, is_lost
from hostd.agent.functions.survivors import LONG_US, is_exclusive, streaming_methods
from hostd.clock import Clock
from hostd.functions.calls import Input, InputPhase
from hostd.functions.container import Container
from hostd.functions.explain import clock_time
from hostd.functions.gangs import Ranks
from hostd.functions.ports import Survivor
from hostd.ids import ContainerId, HostId, is_guest
from hostd.log import get_logger
from hostd.model import AttemptOutcome, OutputStatus
from hostd.runtime.patience import FENCE_S, GUEST_FENCE_S, Patience
from hostd.shared.units import spell_microseconds as span
from hostd.store.files.fences import Fence
from hostd.store.work.attempts import AttemptRow

log = get_logger(__name__)

REASON_CHARS_MAX = 300


class Recorder(Protocol):
    """Keeps the records of attempts, and knows the hosts."""

    def put(self, row: AttemptRow) -> None:
        """Write an attempt to the store, after the results that are known in this turn."""

    def when_written(self, then: Callable[[], None]) -> None:
        """Call back, never at once, when the store has all that was put."""

    def name_of(self, host_id: HostId) -> str:
        """As people know a host."""

    def patience_of(self, host_id: HostId) -> Patience:
        """As the host told it last."""

    def is_connected(self, host_id: HostId) -> bool:
        """Whether a host can be reached now."""

    def has_other_release(self, host_id: HostId) -> bool:
        """Whether a host answers, but cannot say what it runs until it is upgraded."""

    def is_removed(self, host_id: HostId) -> bool:
        """Whether a host belongs to the cluster no more."""

    def has_container(self, row: AttemptRow, since_us: int) -> bool | None:
        """Whether the container waits to be adopted. None: its host has not told since then."""

    def why_gone(self, host_id: HostId) -> str:
        """Why a host does not have a container any more."""


@dataclass(slots=True)
class _Open:
    """An attempt that has not ended. Times are monotonic."""

    row: AttemptRow
    started_us: int
    container: Container | None = None
    """None: the attempt is absent."""
    entry: Input | None = None
    """The input that waits for an absent attempt, once its caller has asked for it."""
    absent_us: int = 0
    silent_us: int | None = None
    """Since when nothing is heard of its host."""
    is_told: bool = False
    """The input's log says that it waits."""
    ranks: Sequence[ContainerId] = ()
    """An absent attempt runs in these containers, as far as this leader knows."""


class Attempts:
    """The open attempts of one leader. Without a recorder nothing is recorded or waited for."""

    def __init__(
        self,
        clock: Clock,
        *,
        find: Callable[[str], Input | None],
        tell: Callable[[Input, ContainerId, str], None],
        run_again: Callable[[Input, str], None],
    ) -> None:
        """Args:
        clock: for records and patience.
        find: an unanswered input of an open call, by its id.
        tell: writes a sentence to the log of an input.
        run_again: takes an input that waited in vain, and why; empty: it never ran.
        """
        self._clock = clock
        self._find = find
        self._tell = tell
        self._run_again = run_again
        self.recorder: Recorder | None = None
        self.write_fence: Callable[[Fence], None] = lambda _: None
        """Brings a fence into the state."""
        self._fenced: dict[str, set[int]] = {}
        """The tokens of the attempts that were given up, by container."""
        self.open: dict[int, _Open] = {}
        """By token."""
        self._absent: dict[str, _Open] = {}
        """By the id of the input."""
        self._earlier: dict[str, dict[int, AttemptRow]] = {}
        """Ended attempts of inputs that nobody has asked this leader for yet, by id and token."""
        self._superseded: set[int] = set()
        """Tokens that a host still holds, of attempts that have ended."""
        self._returned: set[int] = set()
        """Tokens of lost attempts for which this leader has recorded that their host came back."""

    def start(self, recorder: Recorder, rows: Iterable[AttemptRow]) -> None:
        """Begin to lead, with the attempts of all unfinished inputs, oldest first."""
        self.recorder = recorder
        for row in rows:
            if (before := self._absent.get(row.input_id)) is not None:
                self._give_up(before, "interrupted", "a later attempt took its place")
            if row.ended_at_us:
                self._earlier.setdefault(row.input_id, {})[row.token] = row
            else:
                self._await(self._reopen(row))

    def _reopen(self, row: AttemptRow) -> _Open:
        age_us = max(self._clock.wall_us() - row.started_at_us, 0)
        attempt = self.open[row.token] = _Open(row, self._clock.monotonic_us() - age_us)
        return attempt

    # --- attempts begin ------------------------------------------------------------------------

    def begin(self, container: Container, entry: Input) -> bool:
        """Record a tracked input that is about to be sent; whether it must wait for the store."""
        pool = container.pool
        is_short = pool.run_us is not None and pool.run_us < LONG_US and not pool.limits.single_use
        waits = entry.call.is_tracked and not is_short
        if self.recorder is None or not (waits or entry.attempts):
            return False
        self._record(container, entry, self._clock.monotonic_us())
        if entry.attempts:
            host = self.recorder.name_of(HostId(container.host_id))
            self._tell(entry, container.id, f"attempt {entry.attempts + 1} starts on host {host}")
        return waits

    def when_written(self, then: Callable[[], None]) -> None:
        """Call back when the store has the attempts and results so far."""
        assert self.recorder is not None
        self.recorder.when_written(then)

    def _record(self, container: Container, entry: Input, started_us: int) -> None:
        assert self.recorder is not None
        row = self._row(container, entry, entry.token, started_us)
        self.open[row.token] = _Open(row, started_us, container)
        self.recorder.put(row)

    def _row(self, container: Container, entry: Input, token: int, started_us: int) -> AttemptRow:
        call, pool = entry.call, container.pool
        # Whoever waits for a call gains nothing from a wait that is longer than a new run.
        usual_us = None if call.is_tracked else pool.run_us
        return AttemptRow(
            work_id=call.origin,
            position=entry.number,
            token=token,
            host_id=HostId(container.host_id),
            container_id=container.id,
            created_at_us=call.created_at_us,
            started_at_us=self._clock.wall_us() - (self._clock.monotonic_us() - started_us),
            is_exclusive=is_exclusive(pool.function.spec),
            usual_s=None if usual_us is None else usual_us / 1e6,
        )

    def record_long(self, containers: Iterable[Container]) -> None:
        """Record the attempts that turn out to run long."""
        long_ago_us = self._clock.monotonic_us() - LONG_US
        for container in containers:
            if not container.in_flight or container.head_us > long_ago_us:
                continue
            for token, entry in container.running():
                if token in self.open or entry.token != token:
                    continue
                begun_us = container.begun_us.get(token, container.head_us)
                streams = entry.call.method in streaming_methods(container.pool.function.spec)
                if begun_us <= long_ago_us and not streams:
                    self._record(container, entry, begun_us)

    # --- attempts end --------------------------------------------------------------------------

    def end(
        self,
        container: Container,
        token: int,
        entry: Input | None,
        begun_us: int,
        outcome: tuple[AttemptOutcome, str],
    ) -> None:
        """An attempt in a container has ended; ``entry`` is None when nobody waits for it."""
        attempt = self.open.get(token)
        if attempt is not None and attempt.container is None:
            return  # An exclusive stream that is being cancelled: its input waits for the end.
        if attempt is None:
            if entry is None or not self._is_worth_a_record(entry, outcome[0]):
                return
            attempt = _Open(self._row(container, entry, token, begun_us), begun_us)
        self._close(attempt, entry, *outcome)

    @staticmethod
    def _is_worth_a_record(entry: Input, outcome: AttemptOutcome) -> bool:
        if outcome in ("failed", "timed_out"):
            return entry.call.pool.function.spec.retries.max_retries > 0
        return outcome in ("lost", "interrupted")

    def _close(
        self, attempt: _Open, entry: Input | None, outcome: AttemptOutcome, reason: str
    ) -> AttemptRow:
        row = replace(
            attempt.row,
            ended_at_us=max(self._clock.wall_us(), attempt.row.started_at_us),
            outcome=outcome,
            reason=reason.partition("\n")[0][:REASON_CHARS_MAX],
        )
        self.open.pop(row.token, None)
        if entry is not None:
            entry.absence = ""
            entry.attempts += 1
            entry.is_tracked = True
            if outcome != "succeeded":
                entry.spent_us += self._clock.monotonic_us() - attempt.started_us
        if self.recorder is not None:
            self.recorder.put(row)
            if outcome != "succeeded":
                self._report(row, entry)
        return row

    def _report(self, row: AttemptRow, entry: Input | None) -> None:
        assert self.recorder is not None
        host, took = self.recorder.name_of(row.host_id), span(row.ended_at_us - row.started_at_us)
        log.info(
            "attempt ended",
            input=row.input_id, host=row.host_id, container=row.container_id, took=took,
            outcome=row.outcome, why=row.reason,
        )  # fmt: skip
        # The caller hears of an only attempt by its answer.
        if entry is not None and (
            entry.attempts > 1 or self._is_worth_a_record(entry, row.outcome)
        ):
            text = f"attempt {entry.attempts} on host {host} ended after {took}: {row.reason}"
            self._tell(entry, row.container_id, text)

    # --- absent attempts -----------------------------------------------------------------------

    def lose(self, token: int) -> bool:
        """A container was lost with its host; whether this attempt in it is waited for."""
        attempt = self.open.get(token)
        if attempt is not None and attempt.container is not None:
            self._await(attempt)
        return attempt is not None

    def hold(self, token: int, entry: Input) -> None:
        """Let an input wait for its attempt, which is absent."""
        self._hold(self.open[token], entry)

    def fence(self, container_ids: Iterable[ContainerId], token: int) -> None:
        """Keep the containers of an attempt that is given up from replacing newer files."""
        for container_id in container_ids:
            fence = Fence(container_id, token)
            self.note_fence(fence)
            self.write_fence(fence)

    def note_fence(self, fence: Fence) -> None:
        """Remember a fence, which an earlier leader may have set."""
        self._fenced.setdefault(fence.container_id, set()).add(fence.token)

    def is_fenced(self, container_id: ContainerId) -> bool:
        """Return whether an attempt in a container was given up."""
        return bool(self._fenced.get(container_id))

    def lift_fences(self, token: int) -> None:
        """Let the containers of an attempt that counts again commit as any others."""
        for container_id, tokens in self._fenced.items():
            if token in tokens:
                tokens.remove(token)
                self.write_fence(Fence(container_id, token, is_lifted=True))

    def _fence_absent(self, attempt: _Open) -> None:
        self.fence(attempt.ranks or [attempt.row.container_id], attempt.row.token)

    def _await(self, attempt: _Open) -> None:
        if attempt.container is not None:
            attempt.ranks = rank_ids(attempt.container)
        attempt.container, attempt.absent_us = None, self._clock.monotonic_us()
        if attempt.silent_us is None:
            attempt.silent_us = attempt.absent_us
        self._absent[attempt.row.input_id] = attempt

    def _hold(self, attempt: _Open, entry: Input) -> None:
        attempt.entry = entry
        entry.wait_for_host(attempt.row.container_id)
        entry.absence = self._absence(attempt)
        attempt.is_told = attempt.silent_us is not None
        if attempt.is_told:
            self._tell(entry, attempt.row.container_id, f"the input {entry.absence}")

    @property
    def has_past(self) -> bool:
        """Whether ``restore`` and ``holds`` may know anything of a new input."""
        return bool(self._earlier or self._absent)

    def restore(self, entry: Input) -> None:
        """Give an input that is asked for again what its earlier attempts have left."""
        rows = list(self._earlier.pop(entry.id, {}).values())
        for row in rows:
            entry.attempts += 1
            entry.failures += row.outcome in ("failed", "timed_out")
            entry.losses += row.outcome == "lost"
            entry.spent_us += row.ended_at_us - row.started_at_us
            entry.is_tracked = True
        if (absent := self._absent.get(entry.id)) is not None:
            rows.append(absent.row)
        if rows:
            self._backdate(entry, rows[0].created_at_us)

    def _backdate(self, entry: Input, created_at_us: int) -> None:
        """A client's call that goes on under another id is as old as its first."""
        call = entry.call
        if created_at_us < call.created_at_us:
            age_us = self._clock.wall_us() - created_at_us
            call.created_at_us = created_at_us
            call.begun_us = min(call.begun_us, self._clock.monotonic_us() - age_us)
            entry.queued_us = min(entry.queued_us, call.begun_us)

    def holds(self, entry: Input) -> bool:
        """Keep a new input out of the line if it may still run on an absent host."""
        attempt = self._absent.get(entry.id)
        if attempt is not None:
            self._hold(attempt, entry)
        return attempt is not None

    def drop(self, entry: Input, reason: str | None) -> None:
        """Nobody waits for an absent input any more; without a reason its attempt may go on."""
        entry.stop_waiting()
        attempt = self._absent.get(entry.id)
        if attempt is not None and attempt.entry is entry:
            attempt.entry = None
            if reason is not None:
                del self._absent[entry.id]
                self._fence_absent(attempt)
                self._close(attempt, None, "cancelled", reason)

    def follow(self, container: Container, token: int) -> None:
        """An adopted container has this attempt."""
        attempt = self.open.get(token)
        if attempt is None or attempt.container is not None:
            return
        del self._absent[attempt.row.input_id]
        if (entry := attempt.entry) is not None and self.recorder is not None and attempt.is_told:
            host = self.recorder.name_of(attempt.row.host_id)
            self._tell(entry, container.id, f"host {host} is back: the input goes on there")
        attempt.container, attempt.entry, attempt.silent_us = container, None, None

    def claimed(self, entry: Input, token: int) -> None:
        """An input was bound to an execution from before."""
        if (attempt := self.open.get(token)) is not None:
            self._backdate(entry, attempt.row.created_at_us)

    def is_superseded(self, token: int, input_id: str) -> bool:
        """Whether the records say that an input which a survivor holds does not count any more."""
        if token in self._superseded:
            self._superseded.remove(token)
            return True
        other = self._absent.get(input_id)
        return other is not None and other.row.token != token

    def expects(self, survivor: Survivor) -> bool:
        """Whether a container of an earlier version of its function has work that must go on."""
        return any(each.token in self.open for each in survivor.inputs)

    def judge(self, survivor: Survivor, rows: Sequence[AttemptRow]) -> bool:
        """Compare what a host still runs with the records; whether all of it was given up.

        An attempt that was given up goes on if its input has not started anywhere else.

        Args:
            rows: all attempts of its inputs, oldest first.
        """
        by_token = {row.token: row for row in rows}
        latest = {row.input_id: row for row in rows}
        given_up = 0
        for held in survivor.inputs:
            row = by_token.get(held.token)
            if row is None or held.token in self.open or row.outcome in ("running", "succeeded"):
                continue
            if row.outcome == "lost" and latest[row.input_id] is row and self._revive(row):
                continue
            self._superseded.add(held.token)
            given_up += row.outcome != "failed"  # That one has answered; only its note is left.
            if row.outcome == "lost":
                self._end_old_copy(row)
        if not given_up or given_up < len(survivor.inputs):
            return False
        self._superseded.difference_update(held.token for held in survivor.inputs)
        return True

    def _revive(self, row: AttemptRow) -> bool:
        assert self.recorder is not None
        entry = self._find(row.input_id)
        if entry is None:
            if self._earlier.get(row.input_id, {}).pop(row.token, None) is None:
                return False
        elif entry.phase is not InputPhase.QUEUED:
            return False
        attempt = self._reopen(replace(row, ended_at_us=0, outcome="running", reason=""))
        self._await(attempt)
        self.recorder.put(attempt.row)
        self.lift_fences(row.token)
        if entry is not None:
            entry.call.pool.line.remove(entry)
            entry.attempts, entry.losses = max(entry.attempts - 1, 0), max(entry.losses - 1, 0)
            entry.spent_us = max(entry.spent_us - (row.ended_at_us - row.started_at_us), 0)
            entry.wait_for_host(row.container_id)
            attempt.entry = entry
        return True

    def _end_old_copy(self, row: AttemptRow) -> None:
        assert self.recorder is not None
        if row.token in self._returned:
            return
        self._returned.add(row.token)
        when = clock_time(self._clock.wall_us())
        text = f"came back at {when} with this attempt still there, which was ended then"
        self.recorder.put(replace(row, reason=f"{row.reason}; the host {text}"))
        log.warning("an attempt that was given up is ended", input=row.input_id, host=row.host_id)
        if (entry := self._find(row.input_id)) is not None:
            host = self.recorder.name_of(row.host_id)
            told = f"host {host} came back with an earlier attempt, which is ended now"
            self._tell(entry, row.container_id, told)

    # --- patience ------------------------------------------------------------------------------

    def absent_rows(self) -> list[AttemptRow]:
        """The attempts whose containers are not followed."""
        return [each.row for each in self._absent.values()]

    def waits(self, token: int) -> tuple[str, int] | None:
        """Of an attempt whose host is silent: a sentence, and when its wait ends (wall clock)."""
        attempt = self.open.get(token)
        if attempt is None or attempt.silent_us is None:
            return None
        return self._absence(attempt), self._wall_us(self._until_us(attempt))

    def is_silent(self, token: int) -> bool:
        """Whether the host of an open attempt cannot be heard."""
        attempt = self.open.get(token)
        return attempt is not None and attempt.silent_us is not None

    def _until_us(self, attempt: _Open) -> int:
        assert self.recorder is not None
        assert attempt.silent_us is not None
        row = attempt.row
        patience = self.recorder.patience_of(row.host_id)
        if row.usual_s is not None:
            patience = Patience(min(patience.min_s, row.usual_s), patience.max_s)
        wait_s = patience.wait_s((attempt.silent_us - attempt.started_us) / 1e6)
        fence_s = GUEST_FENCE_S if is_guest(row.host_id) else FENCE_S
        return attempt.silent_us + round((wait_s + fence_s * row.is_exclusive) * 1e6)

    def _wall_us(self, monotonic_us: int) -> int:
        return self._clock.wall_us() + monotonic_us - self._clock.monotonic_us()

    def _absence(self, attempt: _Open) -> str:
        assert self.recorder is not None
        host = self.recorder.name_of(attempt.row.host_id)
        if attempt.silent_us is None:
            return f"runs on host {host}, and is about to be taken over"
        until = clock_time(self._wall_us(self._until_us(attempt)))
        return (
            f"waits for host {host}, which does not answer and may still run it;"
            f" it starts again elsewhere at {until} unless the host is back"
        )

    def reconcile(self) -> None:
        """Note silent hosts, and give up the absent attempts that need not be waited for."""
        assert self.recorder is not None
        now_us = self._clock.monotonic_us()
        for attempt in tuple(self.open.values()):
            if attempt.container is not None:
                self._look_at_followed(attempt, attempt.container, now_us)
            elif attempt.row.token in self.open:
                self._look_at_absent(attempt, now_us)

    def _look_at_followed(self, attempt: _Open, container: Container, now_us: int) -> None:
        assert self.recorder is not None
        is_connected = self.recorder.is_connected(attempt.row.host_id)
        if is_connected != (attempt.silent_us is None):
            attempt.silent_us = None if is_connected else now_us
            if (entry := container.in_flight.get(attempt.row.token)) is not None:
                entry.absence = "" if is_connected else self._absence(attempt)

    def _look_at_absent(self, attempt: _Open, now_us: int) -> None:
        assert self.recorder is not None
        row = attempt.row
        is_there = self.recorder.has_container(row, attempt.absent_us)
        if is_there is False:
            self._give_up(attempt, "lost", self.recorder.why_gone(row.host_id))
            return
        if is_there or attempt.silent_us is None or self.recorder.has_other_release(row.host_id):
            attempt.silent_us = None if is_there else now_us
            if attempt.entry is not None:
                attempt.entry.absence = self._absence(attempt)
        elif now_us >= self._until_us(attempt):
            silence = span(now_us - attempt.silent_us)
            self._give_up(attempt, "lost", f"its host did not answer for {silence}")

    def _give_up(self, attempt: _Open, outcome: AttemptOutcome, reason: str) -> None:
        del self._absent[attempt.row.input_id]
        self._fence_absent(attempt)
        entry = attempt.entry
        row = self._close(attempt, entry, outcome, reason)
        if entry is None:
            self._earlier.setdefault(row.input_id, {})[row.token] = row
        else:
            entry.stop_waiting()
            self._run_again(entry, reason)

    def ended_elsewhere(self, row: AttemptRow) -> None:
        """The store says that an attempt has ended: its host wrote so when it stopped."""
        attempt = self.open.get(row.token)
        if attempt is not None and attempt.container is None:
            self._give_up(attempt, row.outcome, row.reason)


def rank_ids(container: Container) -> Sequence[ContainerId]:
    """Return the id of a container, or those of all ranks if it stands for a gang."""
    return container.handle.ids if isinstance(container.handle, Ranks) else [container.id]


def outcome_of(status: OutputStatus, fields: Sequence[bytes]) -> tuple[AttemptOutcome, str]:
    """How an attempt has ended that its container answered."""
    if status == "raised":
        names, message = (bytes(each[:1_000]).decode(errors="replace") for each in fields[:2])
        kind = names.partition("\0")[0]
        return "failed", f"{kind}: {message}" if message else kind
    if status != "failed":
        return "succeeded", ""
    if fields[0] == LOST:
        return "lost", "it broke off with a connection to its container"
    detail = str(msgspec.json.decode(fields[0]).get("detail", ""))
    if fields[0] == DECLINED:
        return "interrupted", detail
    return "lost" if is_lost(status, fields) else "failed", detail
