"""Containers that began under an earlier scheduler, and what they run.

A daemon that was restarted, or a host that took the lead, finds functions' containers running. Each
joins the pool of its function as soon as there is one: when a deployed app is back, or a client has
made its app again. An input in it is *unclaimed*: it keeps its container busy, as one that was
cancelled does, and nobody waits for it. When its caller asks for it again, under the same
``Input.id``, it is bound to the execution that runs instead of beginning a second one. An answer
that comes before the question is kept. The same holds for the inputs of a client that lost the
host through which it spoke with this one (``release``).

What nobody claims within ``CLAIM_S`` is cancelled, and an input without an id at once. A web
request needs no leader, so it goes on until its timeout. Everything here runs between two awaits.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from msgspec.structs import replace

from hostd.agent.functions.events import is_lost
from hostd.agent.functions.survivors import web_methods
from hostd.clock import Clock
from hostd.functions.apps import Apps
from hostd.functions.attempts import Attempts
from hostd.functions.calls import Call, Input, InputPhase
from hostd.functions.container import Container
from hostd.functions.dispatch import Pool
from hostd.functions.fleet import Fleet
from hostd.functions.gangs import whole
from hostd.functions.generators import WaitingValues
from hostd.functions.ports import ContainerLauncher, Survivor
from hostd.functions.rollouts import REPLACED, Rollouts
from hostd.ids import CallId, is_guest
from hostd.log import get_logger
from hostd.model import FunctionDefinition, HeldInput, OutputStatus
from hostd.scheduler.timers import Timer, Timers

if TYPE_CHECKING:
    from hostd.functions.ports import CallSink

log = get_logger(__name__)

CLAIM_S = 120.0
"""For callers to ask again: clients try to reach a host for a minute (``sdk/steady.py``)."""


@dataclass(frozen=True, slots=True)
class Unclaimed:
    """An execution that nobody has asked for yet."""

    container: Container
    token: int
    status: OutputStatus | None = None
    """How it was answered meanwhile."""
    fields: Sequence[bytes] = ()
    value_count: int = 0
    """How many values a generator had yielded when it ended."""
    values: WaitingValues = field(default_factory=WaitingValues)


class _Nobody:
    """The sink of calls whose callers have not come back; it is never called."""

    def outputs(self, *_: object) -> None:
        raise AssertionError("an unclaimed input was answered")

    done = outputs


class Adoption:
    """Unclaimed executions, by the id of their input."""

    def __init__(  # noqa: PLR0913 - what it works with, handed in by the engine
        self,
        *,
        launcher: ContainerLauncher,
        apps: Apps,
        fleet: Fleet,
        attempts: Attempts,
        clock: Clock,
        timers: Timers,
        cancel: Callable[[Container, int], None],
        find: Callable[[str], Input | None],
        claimed: Callable[[Container], None],
        retired_pool: Callable[[Pool, FunctionDefinition], Pool],
        rollouts: Rollouts,
    ) -> None:
        """Args:
        launcher: has the containers.
        apps: knows which versions of their apps run.
        fleet: takes them.
        attempts: knows which of their inputs are waited for.
        clock: for what they run.
        timers: for what nobody claims.
        cancel: interrupts an execution.
        find: an unanswered input of an open call, by its id.
        claimed: called when a container runs an input that somebody waits for again.
        retired_pool: makes the pool of an earlier version of a pool's function.
        rollouts: lets such a version serve its endpoints until the new one has started.
        """
        self._rollouts = rollouts
        self._launcher = launcher
        self._apps = apps
        self._fleet = fleet
        self._attempts = attempts
        self._retired_pool = retired_pool
        self._clock = clock
        self._timers = timers
        self._cancel = cancel
        self._find = find
        self._claimed = claimed
        self.unclaimed: dict[str, Unclaimed] = {}
        self._deadlines: dict[str, Timer] = {}

    def settle(self, pool: Pool) -> None:
        """Take the containers of this function that are there already."""
        app = self._apps.find(pool.function.app_id)
        is_newest = pool.function.version == app.version
        if pool.function.version > app.version:
            return  # A candidate must start containers of its own.
        of_other_versions = []
        for survivor in whole(self._launcher.survivors_of(pool.function.id)):
            version = survivor.function.version or app.version
            is_own = version == pool.function.version
            if is_own and is_same(survivor.function, pool.function) and self._is_fresh(survivor):
                self._take(pool, survivor)
            elif is_newest and version > app.version:
                retired = self._retired_pool(pool, survivor.function)
                self._fleet.stop(self._fleet.adopt(retired, survivor), "it was never published")
            elif is_own or (is_newest and pool.web_methods and not app.lacks(version)):
                # The others wait for the pools of their own version, as their nested calls must.
                of_other_versions.append(survivor)
        # Ids begin with the time, so the latest version that has started becomes the stand-in.
        for survivor in sorted(of_other_versions, key=lambda each: each.id, reverse=True):
            has_request = any(each.is_request for each in survivor.inputs)
            if (stand_in := self._stand_in_with(survivor, pool)) is not None:
                container = self._take(stand_in, survivor)
                if is_guest(container.host_id):  # Nothing proves that it runs a deployed version.
                    end = self._fleet.drain if survivor.inputs else self._fleet.stop
                    end(container, REPLACED)
            elif has_request or self._attempts.expects(survivor) or not self._is_fresh(survivor):
                # It finishes its long inputs. Others end when nobody has claimed them.
                self._settle_retired(self._retired_pool(pool, survivor.function), survivor)

    def _is_fresh(self, survivor: Survivor) -> bool:
        """Return whether none of a container's secrets has changed since it started."""
        known = self._fleet.secret_revisions
        return all(known.get(key, had) == had for key, had in survivor.function.secret_revisions)

    def _stand_in_with(self, survivor: Survivor, pool: Pool) -> Pool | None:
        """Return the pool in which an old container may go on serving web requests."""
        spec = survivor.function.spec
        is_single_use = spec.single_use or pool.limits.single_use
        has_endpoint = not web_methods(spec).isdisjoint(pool.web_methods)
        if is_single_use or not has_endpoint or not pool.accepts_stand_in:
            return None
        if (stand_in := pool.stand_in) is None:
            stand_in = self._retired_pool(pool, survivor.function)
            self._rollouts.appoint(stand_in, pool)
        return stand_in if is_same(survivor.function, stand_in.function) else None

    def _take(self, pool: Pool, survivor: Survivor) -> Container:
        container = self._fleet.adopt(pool, survivor)
        for held in survivor.inputs:
            self._occupy(container, held)
        if pool.limits.single_use and not survivor.inputs:
            self._fleet.stop(container, "single use: it may have run its input")
        elif pool.function.spec.mounts and self._attempts.is_fenced(container.id):
            # Its commits yield to all others from now on, so it must get no new inputs.
            end = self._fleet.drain if survivor.inputs else self._fleet.stop
            end(container, "an input in it was given up")
        log.info("container goes on", container=container.id, inputs=len(survivor.inputs))
        return container

    def _settle_retired(self, pool: Pool, survivor: Survivor) -> None:
        container = self._fleet.adopt(pool, survivor)
        for held in survivor.inputs:
            self._occupy(container, held)
        end = self._fleet.drain if survivor.inputs else self._fleet.stop
        end(container, REPLACED)

    def end(self, pool: Pool) -> None:
        """End those of a function that has stopped: they would keep their places from others."""
        for survivor in whole(self._launcher.survivors_of(pool.function.id)):
            self._fleet.stop(self._fleet.adopt(pool, survivor), "its app has stopped")

    def _occupy(self, container: Container, held: HeldInput) -> None:
        pool = container.pool
        call_id, _, number = held.input_id.rpartition(":")
        sink: CallSink = _Nobody()
        call = Call(
            CallId(call_id), "unary", pool, sink, at_us=self._clock.wall_us(), now_us=held.sent_us
        )
        entry = Input(call, int(number or 0), b"", held.sent_us)
        pool.send(container, entry, held.token, held.sent_us)
        pool.abandon(entry)
        if self._attempts.is_superseded(held.token, held.input_id):
            self._cancel(container, held.token)
            return
        if held.is_request:
            self._keep_request(container, held)
            return
        asked = self._find(held.input_id) if held.input_id else None
        if asked is not None and _is_foreign(container, asked):
            self._cancel(container, held.token)
            return
        if held.input_id:
            self._attempts.follow(container, held.token)
        waiting = (InputPhase.QUEUED, InputPhase.ABSENT, InputPhase.PAUSED)
        if asked is not None and asked.phase in waiting:
            # Its caller was faster than whoever brought the app, or its host, back.
            if asked.phase is InputPhase.QUEUED:
                asked.call.pool.line.remove(asked)
            elif asked.phase is InputPhase.ABSENT:
                asked.stop_waiting()
            pool.claim(container, asked, held.token)
            self._attempts.lift_fences(held.token)
            self._claimed(container)
            return
        if not held.input_id or asked is not None:
            # Nobody waits for it (once more: nobody sees to its end otherwise), or it began anew.
            self._cancel(container, held.token)
            return
        self._keep(held.input_id, container, held.token)

    def _keep_request(self, container: Container, held: HeldInput) -> None:
        """Let a web request keep its place in its container, for what is left of its timeout."""

        def time_out() -> None:
            container.kept_requests.discard(held.token)
            if held.token in container.in_flight:
                self._cancel(container, held.token)

        container.kept_requests.add(held.token)
        age_us = max(self._clock.monotonic_us() - held.sent_us, 0)
        self._timers.call_later(max(container.pool.timeout_us - age_us, 0) / 1e6, time_out)

    def release(self, entry: Input) -> None:
        """Let a running input go on unclaimed: its caller was cut off, and will ask again."""
        container, token = entry.container, entry.token
        assert container is not None, entry.id
        container.pool.abandon(entry)
        self._keep(entry.id, container, token)

    def _keep(self, input_id: str, container: Container, token: int) -> None:
        self.unclaimed[input_id] = Unclaimed(container, token)
        if (earlier := self._deadlines.get(input_id)) is not None:
            earlier.cancel()
        self._deadlines[input_id] = self._timers.call_later(
            CLAIM_S, lambda: self._give_up(input_id)
        )

    def _give_up(self, input_id: str) -> None:
        del self._deadlines[input_id]
        found = self.unclaimed.pop(input_id, None)
        if found is not None and found.status is None:
            log.info("nobody asks for an input any more", input=input_id)
            self._cancel(found.container, found.token)

    def claim(self, entry: Input) -> Unclaimed | None:
        """The execution of this input, which is its caller's from now on."""
        found = self.unclaimed.pop(entry.id, None)
        if found is not None and _is_foreign(found.container, entry):
            if found.status is None:
                self._cancel(found.container, found.token)
            return None
        if found is not None and found.status is None:
            found.container.pool.claim(found.container, entry, found.token)
            self._attempts.claimed(entry, found.token)
        if found is not None and self._attempts.is_fenced(found.container.id):
            self._attempts.lift_fences(found.token)
        return found

    def answered(self, entry: Input, found: Unclaimed) -> None:
        """Keep the answer of an input, if it is one that may still be asked for."""
        if self.awaits(entry, found.token):
            values = self.unclaimed[entry.id].values
            self.unclaimed[entry.id] = dataclasses.replace(found, values=values)
            if found.status is not None and is_lost(found.status, found.fields):
                del self.unclaimed[entry.id]

    def keep_value(self, entry: Input, token: int, number: int, fields: Sequence[bytes]) -> None:
        """Keep a value of a generator, if its client may still ask for it."""
        if self.awaits(entry, token):
            self.unclaimed[entry.id].values.add(number, fields)

    def awaits(self, entry: Input, token: int) -> bool:
        """Whether this execution may still be asked for."""
        known = self.unclaimed.get(entry.id)
        return known is not None and known.token == token

    def gone(self, container: Container) -> None:
        """It has ended, and what ran in it."""
        for input_id, found in list(self.unclaimed.items()):
            if found.container is container and found.status is None:
                del self.unclaimed[input_id]

    def check(self) -> None:
        """Assert what must hold at any time."""
        for input_id, found in self.unclaimed.items():
            if found.status is None:
                entry = found.container.in_flight[found.token]
                assert entry.id == input_id, (entry.id, input_id)
                assert entry.token == 0, f"{input_id} is claimed and unclaimed"


def _is_foreign(container: Container, entry: Input) -> bool:
    """Whether a guest says that it runs an input of another function: it would give its result."""
    is_other = entry.call.pool.function.id != container.pool.function.id
    return is_other and is_guest(container.host_id)


def is_same(one: FunctionDefinition, other: FunctionDefinition) -> bool:
    """Whether a container of one is as good as one of the other.

    Files are in the layers; the names under which clients uploaded them do not count.
    """
    specs = [replace(each.spec, source=[], serialized=None) for each in (one, other)]
    return (
        specs[0] == specs[1] and one.layers == other.layers and one.serialized == other.serialized
    )
