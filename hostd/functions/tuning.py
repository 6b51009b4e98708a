"""How many containers a function may have, changed while it runs, and how it does."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from hostd.errors import InvalidError
from hostd.functions.dispatch import Pool
from hostd.functions.engine import Engine
from hostd.model import AutoscalerUpdate, FunctionDetails, FunctionStats


def update_limits(engine: Engine, pool: Pool, update: AutoscalerUpdate) -> None:
    """Change what is given; the rest stays. It lasts until the app is deployed again or stops.

    Raises:
        InvalidError: the minimum would be above the maximum.
    """
    size = pool.function.spec.size
    counts = {
        "min_containers": update.min_containers,
        "max_containers": update.max_containers,
        "buffer_containers": update.buffer_containers,
    }
    if odd := [key for key, count in counts.items() if (count or 0) % size]:
        raise InvalidError(f"{odd[0]} of {pool.name} must be a multiple of its size={size}")
    changes = {key: count and count // size for key, count in counts.items()}
    changes["scaledown_window_us"] = _microseconds(update.scaledown_window_s)
    given: dict[str, Any] = {key: value for key, value in changes.items() if value is not None}
    if update.lifts_maximum:
        given["max_containers"] = None
    limits = replace(pool.limits, **given)
    most = limits.max_containers
    if most is not None and limits.min_containers > most:
        raise InvalidError(
            f"min_containers would be {limits.min_containers * size} and max_containers"
            f" {most * size} for {pool.name}",
            field="min_containers" if "min_containers" in given else "max_containers",
        )
    pool.limits = limits
    if most is not None:
        _shrink(engine, pool, most)
    engine.pump(pool)
    engine.fleet.scale(pool)
    engine.fleet.watch_idle_anew(pool)


def _microseconds(seconds: float | None) -> int | None:
    return None if seconds is None else round(seconds * 1e6)


def _shrink(engine: Engine, pool: Pool, most: int) -> None:
    """End what is over a new maximum: idle containers now, busy ones after their inputs."""
    surplus = len(pool.containers) - most
    if surplus <= 0:
        return
    pool.excess = max(pool.excess, surplus)
    ready = [each for each in pool.containers.values() if each.is_ready]
    for container in sorted(ready, key=lambda each: bool(each.in_flight))[:surplus]:
        if container.in_flight:
            engine.fleet.drain(container, f"max_containers is {most} now")
        else:
            engine.fleet.stop(container, f"max_containers is {most} now")


def details(pool: Pool) -> FunctionDetails:
    """What a function needs, and its limits of this moment."""
    spec, limits = pool.function.spec, pool.limits
    web = {""} if spec.web else {each.name for each in spec.methods if each.web}
    return FunctionDetails(
        id=pool.function.id,
        name=spec.name,
        app_id=pool.function.app_id,
        image_id=spec.image_id,
        containers=len(pool.containers) * spec.size,
        inputs_queued=pool.queued,
        inputs_running=pool.running,
        is_generator=spec.is_generator,
        methods=spec.methods,
        signatures={name: each for name, each in spec.signatures.items() if name not in web},
        cpu=spec.cpu,
        memory_mib=spec.memory_mib,
        gpu=list(spec.gpu),
        timeout_s=spec.timeout_s,
        max_retries=spec.retries.max_retries,
        min_containers=limits.min_containers * spec.size,
        max_containers=limits.max_containers and limits.max_containers * spec.size,
        buffer_containers=limits.buffer_containers * spec.size,
        scaledown_window_s=limits.scaledown_window_us / 1e6,
    )


def stats(pool: Pool) -> FunctionStats:
    """How a function does now."""
    room = pool.ready * (pool.manner.batch_max or pool.manner.inputs_max) - pool.running
    return FunctionStats(
        backlog=pool.queued,
        num_total_runners=len(pool.containers) - pool.stopping,
        num_running_inputs=pool.running,
        input_headroom=max(room, 0),
    )
