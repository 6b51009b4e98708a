"""A function's containers as the scheduler sees them: what is asked for, and what may make way."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace

from hostd.agent.functions.survivors import streaming_methods
from hostd.functions.allocation import Phase
from hostd.functions.calls import Input
from hostd.functions.container import Container
from hostd.functions.differences import hosts_named_by_author
from hostd.functions.dispatch import Pool
from hostd.functions.gangs import Ranks
from hostd.ids import HostId
from hostd.model import FunctionDefinition, FunctionSpec, VolumeMount
from hostd.model.served_models import NAME_VARIABLE
from hostd.scheduler.bound_to_lab import wish_of
from hostd.scheduler.ledger import Ledger
from hostd.scheduler.private_data import secrets_in, with_secrets
from hostd.scheduler.reclaim import Holder, ModelUse, Reclaimable, Stage
from hostd.scheduler.request import (
    AllocationRequest,
    Constraints,
    Demand,
    Tier,
    VolumeUse,
    directories_of,
    volume_ids_of,
    written_ids_of,
)
from hostd.scheduler.running_inputs import RunningInputs


def _weights_of(spec: FunctionSpec) -> tuple[VolumeUse, ...]:
    """Return the volumes of a served model, so that it wakes on a host that has them.

    Other functions start too quickly to wait until the hosts have said what they have.
    """
    if NAME_VARIABLE not in spec.env:
        return ()
    mounts = (each for each in spec.mounts if isinstance(each, VolumeMount))
    return tuple(VolumeUse(each.volume_id, each.sub_path) for each in mounts)


def request_of(  # noqa: PLR0913 - all but one are keywords
    function: FunctionDefinition,
    *,
    name: str,
    owner: str = "",
    author: str = "",
    at_us: int = 0,
    tier: Tier = Tier.FIRST,
    copies: int = 1,
    exhausted: tuple[HostId, ...] = (),
    request_id: str = "",
) -> AllocationRequest:
    """The request for containers of a function; by default it has the function's id.

    ``owner`` is whose call it serves, and ``author`` is the owner of its app.
    """
    spec = function.spec
    named = hosts_named_by_author(function, owner, author)
    return AllocationRequest(
        id=request_id or function.id,
        kind="function",
        owner=owner,
        name=name,
        submitted_at_us=at_us,
        app_id=function.app_id,
        demand=Demand(cpu=spec.cpu or 0.0, memory_mib=spec.memory_mib or 0, gpu=tuple(spec.gpu)),
        constraints=Constraints(
            hosts=tuple(spec.hosts),
            labels=tuple(spec.labels.items()),
            disk_mib=spec.disk_mib or 0,
            needs=spec.needs,
            directories=directories_of(spec.mounts),
            exhausted=exhausted,
            waits_for_disk=True,
        ),
        cloud=wish_of(spec),
        volume_ids=volume_ids_of(spec.mounts),
        written_ids=written_ids_of(spec.mounts),
        volumes=_weights_of(spec),
        tier=tier,
        count=spec.size,
        copies=copies,
        image=function.layers[-1],
        time_limit_s=spec.timeout_s if spec.single_use else None,
        yields_within_s=None if spec.min_containers or spec.inputs_max > 1 else spec.timeout_s,
        is_paced=spec.size == 1,  # A gang may need more starts at once than a host allows.
        is_preemptible=not spec.nonpreemptible,
        private=with_secrets(author, named, secrets_in(spec.secrets, spec.mounts)),
    )


def next_request(pool: Pool, copies: int, *, at_us: int) -> AllocationRequest:
    """What a pool asks for, with the age and owner of its first waiting input, if any."""
    first = next(iter(pool.line), None)
    tier = Tier.FURTHER if pool.ready + pool.starting else Tier.FIRST
    return request_of(
        pool.function,
        name=pool.name,
        owner=pool.owner if first is None else first.call.owner,
        author=pool.owner,
        at_us=at_us if first is None else _came_at_us(first),
        tier=Tier.NESTED if pool.line.nested else tier,
        copies=copies,
        exhausted=tuple(pool.exhausted),
        request_id=pool.request_id,
    )


def for_callers(request: AllocationRequest, pool: Pool, ledger: Ledger) -> AllocationRequest:
    """Return the request of a model without an engine, as the work of the jobs that wait for it."""
    has_stand_in = pool.stand_in is not None and pool.stand_in.ready > 0
    if not pool.model or request.tier is not Tier.FIRST or has_stand_in:
        return request
    callers = frozenset(entry.call.caller for entry in pool.line) & ledger.allocations.keys()
    if not callers:
        return request
    is_scavenging = all(ledger.allocations[key].is_scavenger for key in callers)
    tier = Tier.FIRST if is_scavenging else Tier.NESTED
    return replace(request, tier=tier, copies=1, model=pool.model, callers=frozenset(callers))


def _came_at_us(entry: Input) -> int:
    """On the wall clock; neither a retry nor another leader changes it for a call's first input."""
    call = entry.call
    return call.created_at_us + (entry.queued_us - call.begun_us if entry.index else 0)


def _next_input_at_us(container: Container) -> int | None:
    """Return the age with which a function defends its last container against waiting work.

    The line stays empty while a caller sends one input after the other, or while a container takes
    all inputs at once, as a served model does. Then the oldest running input counts. So a container
    is not closed to new requests while it still holds a connection from before the waiting work.
    """
    pool, head = container.pool, container.head
    if (first := next(iter(pool.line), None)) is not None:
        return _came_at_us(first)
    if head is None or (pool.is_shared and pool.is_closed):  # A rollout ends the old version.
        return None
    # Two busy models on one GPU must not spend all their time loading.
    start_us = max(container.ready_us - container.allocation.begun_us, 0)
    if pool.is_shared and head.queued_us < container.ready_us + start_us:
        return None
    return _came_at_us(head)


def has_stream(container: Container) -> bool:
    """Return whether it runs a generator or a web request, which could not run again."""
    streams = streaming_methods(container.pool.function.spec)
    return bool(streams) and any(e.call.method in streams for e in container.in_flight.values())


def _running_inputs(container: Container, wall_offset_us: int) -> RunningInputs | None:
    if not container.in_flight:
        return None
    last_began_us = next(reversed(container.begun_us.values()), container.head_us)
    is_streaming = has_stream(container)
    return RunningInputs(
        first_began_us=container.head_us + wall_offset_us,
        last_began_us=last_began_us + wall_offset_us,
        usual_us=container.pool.run_us,
        timeout_us=container.pool.timeout_us,
        has_stream=is_streaming,
        is_preempted=container.is_preempted and is_streaming,
    )


def reclaimable(
    containers: Iterable[Container],
    wall_offset_us: int,
    use_of: Callable[[Pool], ModelUse | None],
) -> list[Reclaimable]:
    """List the containers that have started, each with the way in which it can make room.

    Args:
        wall_offset_us: what must be added to a monotonic time for that of the wall clock.
        use_of: tells which work uses a served model.
    """
    holders: dict[Pool, Holder] = {}
    seen: dict[Pool, int] = {}
    found: list[Reclaimable] = []
    for container in containers:
        pool, phase = container.pool, container.allocation.phase
        if phase is Phase.STOPPING:
            stage, order = Stage.STOPPING, 0
        elif phase is Phase.DRAINING:
            stage, order = Stage.DRAINING, 0
        elif phase is not Phase.READY:
            continue
        elif not container.in_flight:
            stage, order = Stage.IDLE, container.idle_us
        elif pool.limits.single_use:
            stage, order = Stage.BORROWED, 0
        else:  # The newest of the function that has most.
            seen[pool] = seen.get(pool, 0) + 1
            stage, order = Stage.BUSY, -seen[pool]
        if stage > Stage.IDLE and container.children:
            # It may be waiting for the very request that would wait for its end.
            stage, order = Stage.BORROWED, 0
        if pool not in holders:
            holders[pool] = Holder(
                request_id=pool.request_id,
                ready=pool.ready * pool.function.spec.size,
                kept=pool.limits.min_containers * pool.function.spec.size,
                next_input_at_us=_next_input_at_us(container),
                use=use_of(pool),
            )
        ids = container.handle.ids if isinstance(container.handle, Ranks) else (container.id,)
        inputs = None if stage is Stage.STOPPING else _running_inputs(container, wall_offset_us)
        found += (Reclaimable(stage, order, each, holders[pool], inputs=inputs) for each in ids)
    return found
