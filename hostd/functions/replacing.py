"""A new version of an app takes the place of the one that runs.

Functions keep their ids. In a rolling deployment the calls that have begun stay with their version
(``versions``), and all others move to the new pools. The old containers serve web requests until
the new ones are ready (``rollouts``). With ``recreate`` all calls move, and what runs is
interrupted and begins again.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping

from hostd.errors import Error, NotFoundError
from hostd.functions.apps import App
from hostd.functions.calls import Call
from hostd.functions.dispatch import Pool
from hostd.functions.engine import Engine
from hostd.ids import FunctionId


def replace_pools(
    engine: Engine,
    app: App,
    pools: Mapping[FunctionId, Pool],
    version: int,
    *,
    recreate: bool,
    reason: str,
) -> None:
    """Let an app run these pools from now on, and keep the old version for its runs."""
    old_pools, old_version = app.pools, app.version
    for function_id in old_pools:
        del engine.apps.pools[function_id]
    app.retired = [pool for pool in app.retired if pool.containers]
    app.pools = dict(pools)
    app.version = version
    engine.apps.pools.update(pools)
    is_kept = not recreate and old_version > 0
    kept: dict[FunctionId, Pool] = {}
    if is_kept:
        app.others[old_version] = kept
    replaced = list(old_pools.values())
    if recreate:
        replaced += (pool for other in app.others.values() for pool in other.values())
        app.others.clear()
    calls = calls_by_pool(engine, replaced)
    for old in replaced:
        new = pools.get(old.function.id)
        staying = [call for call in calls[old] if _stays(call)] if is_kept else []
        leaving = [call for call in calls[old] if not (is_kept and _stays(call))]
        goes_on = is_kept and not old.web_methods and bool(staying or old.busy)
        if is_kept:
            kept[old.function.id] = _set_aside(engine, old, staying, goes_on=goes_on)
        for call in leaving if recreate else ():
            call.version = 0
        if new is None:
            error = NotFoundError(f"function {old.name} is not in the new version of its app")
            end_calls(engine, leaving, error)
        else:
            move_calls(engine, leaving, old, new)
        if not goes_on:
            app.retired.append(old)
            old.successor = new
            engine.rollouts.retire(old, new, recreate=recreate, reason=reason)
        elif new is not None and not new.function.spec.gpu:  # A trial would take the run's GPU.
            engine.rollouts.put_on_trial(new)
    for pool in (*kept.values(), *pools.values()):
        engine.pump(pool)
        engine.fleet.scale(pool)
        if pool.ready and pool.stand_in is not None:  # It has started in its test.
            engine.rollouts.advance(pool)
            engine.fleet.scale(pool)


def _stays(call: Call) -> bool:
    """Return whether a call is finished by the version that is being replaced.

    A caller that waits for a working version is not made to wait for one that may not start.
    Spawned calls that have not begun move on, because they may be waiting for a correction.
    """
    pool = call.pool
    if call.method in pool.web_methods:
        return False
    return bool(call.version) or (pool.ready > 0 and not call.is_durable)


def _set_aside(engine: Engine, old: Pool, staying: Collection[Call], *, goes_on: bool) -> Pool:
    """Return the pool in which the calls of the old version run from now on."""
    engine.fleet.allocator.withdraw(old.request_id)
    pool = old if goes_on else Pool(old.function, old.app_name, engine.clock, old.owner)
    pool.limits = old.limits
    pool.set_aside()
    if not goes_on:
        move_calls(engine, staying, old, pool)
    for call in staying:
        call.version = old.function.version
    return pool


def calls_by_pool(engine: Engine, pools: Iterable[Pool]) -> Mapping[Pool, list[Call]]:
    """Return the open calls of each of these pools."""
    wanted = set(pools)
    found: defaultdict[Pool, list[Call]] = defaultdict(list)
    for call in engine.answers.calls.values():
        if call.pool in wanted:
            found[call.pool].append(call)
    return found


def end_calls(engine: Engine, calls: Iterable[Call], error: Error) -> None:
    """End those of the calls that are still open when their turn comes: a sink may end others."""
    for call in calls:
        if call.is_open:
            engine.end_call(call, error)


def move_calls(engine: Engine, calls: Collection[Call], old: Pool, new: Pool) -> None:
    """Hand calls over to another pool, with their inputs that wait."""
    new.users = old.users
    if not calls:
        return
    for container in old.containers.values():
        engine.take_back_waiting(container)
    moving = set(calls)
    for entry in [each for each in old.line if each.call in moving]:
        old.line.remove(entry)
        new.line.append(entry)
    for entry in [each for each in old.line.absent if each.call in moving]:
        new.line.absent[entry] = old.line.absent.pop(entry)
    for call in calls:
        call.pool = new
