"""Records of ``hostd.model`` made from the scheduler's state."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import groupby

from hostd.functions.apps import App
from hostd.functions.calls import FAILED, OPEN, RUNNING, SUCCEEDED, Call
from hostd.functions.container import Container
from hostd.functions.dispatch import Pool
from hostd.ids import FunctionId
from hostd.model import AppInfo, CallInfo, CallInputs, ContainerInfo, FunctionInfo, InputState


@dataclass(frozen=True, slots=True, kw_only=True)
class SchedulerStatistics:
    """Counters since the daemon started, and what there is now."""

    apps: int
    containers: int
    containers_starting: int
    containers_max: int
    containers_started: int
    calls_open: int
    calls_done: int
    inputs_queued: int
    inputs_running: int
    inputs_done: int
    retries: int
    bytes_held: int


def app_info(app: App, version: int = 0) -> AppInfo:
    """An app as the API shows it, with the functions of a version beside the newest if named."""
    variants: dict[FunctionId, list[Pool]] = {}
    pools = app.others.get(version, app.pools)
    for pool in app.open_pools:
        if pools.get(pool.function.base_id) is not pool:
            variants.setdefault(pool.function.base_id, []).append(pool)
    return AppInfo(
        id=app.id,
        name=app.name,
        state="running" if app.is_running else "stopped",
        created_at_us=app.created_at_us,
        functions=[
            _function_info(pool, variants.get(pool.function.id, []))
            for pool in pools.values()
            if pool.function.variant_of is None
        ],
        reason=app.reason,
        tags=app.tags,
        owner=app.owner,
        environment=next((pool.function.environment for pool in app.open_pools), None),
    )


def _function_info(pool: Pool, variants: Sequence[Pool]) -> FunctionInfo:
    pools = (pool, *variants)
    return FunctionInfo(
        id=pool.function.id,
        name=pool.function.spec.name,
        app_id=pool.function.app_id,
        image_id=pool.function.spec.image_id,
        containers=sum(len(each.containers) for each in pools),
        inputs_queued=sum(each.queued for each in pools),
        inputs_running=sum(each.running for each in pools),
        is_generator=pool.function.spec.is_generator,
        methods=pool.function.spec.methods,
    )


def container_info(container: Container) -> ContainerInfo:
    """A container as ``hostctl ps`` shows it."""
    pool = container.pool
    head = container.head
    handle = container.handle
    usage = handle.usage() if handle is not None else None
    return ContainerInfo(
        id=container.id,
        function_id=pool.function.id,
        function=pool.function.spec.name,
        app_id=pool.function.app_id,
        app=pool.app_name,
        image_id=pool.function.spec.image_id,
        state=container.state,  # type: ignore[arg-type]  # one of the literal's names
        started_at_us=container.begun_wall_us,
        inputs_done=container.inputs_done,
        host_id=container.host_id,
        pid=handle.pid if handle is not None else None,
        memory_bytes=usage.memory_bytes if usage is not None else None,
        cpu_s=usage.cpu_s if usage is not None else None,
        call_id=head.call.id if head is not None else None,
        reason=container.allocation.reason,
        version=pool.function.version or None,
        owner=head.call.owner if head is not None else pool.owner,
    )


_STATES: dict[int, InputState] = {
    OPEN: "queued",
    RUNNING: "running",
    SUCCEEDED: "succeeded",
    FAILED: "failed",
}


def call_inputs(call_id: str, states: bytes) -> CallInputs:
    """How each input is, as runs of equal ones."""
    runs = [(_STATES[state], sum(1 for _ in same)) for state, same in groupby(states)]
    return CallInputs(id=call_id, total=len(states), runs=runs)


def call_info(call: Call, *, why: str) -> CallInfo:
    """A call as the API shows it."""
    ended_us = call.ended_us - call.begun_us if not call.is_open else None
    return CallInfo(
        id=call.id,
        app_id=call.app_id,
        function_id=call.function_id,
        function=call.function_name,
        app=call.pool.app_name,
        kind=call.kind,  # type: ignore[arg-type]  # checked where it came in (model.CallOpen)
        state=call.state.value,
        created_at_us=call.created_at_us,
        finished_at_us=None if ended_us is None else call.created_at_us + ended_us,
        inputs_total=call.total,
        inputs_done=call.done,
        inputs_failed=call.failed,
        phases_us=call.phases_us,
        start=call.start,  # type: ignore[arg-type]  # "cold" or "warm", set in service.py
        container_id=call.container_id,
        parent=call.made_by,
        error=call.error,
        failed_at_us=call.failed_at_us,
        failed_input=call.failed_input,
        why=why,
        origin=call.origin if call.origin != call.id else "",
        owner=call.owner,
        version=call.version or None,
        is_request=call.method in call.pool.web_methods,
    )
