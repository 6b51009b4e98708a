"""A new version of an app takes the place of the one that runs.

Functions keep their ids. What waits in a function's line moves over to its new pool; what runs ends
where it is (rolling) or is interrupted and runs again in the new version (recreate). The old
containers serve web requests and earlier calls until the new ones are ready (``rollouts``).
"""

from __future__ import annotations

from collections.abc import Mapping

from hostd.errors import NotFoundError
from hostd.functions.apps import App
from hostd.functions.dispatch import Pool
from hostd.functions.engine import Engine
from hostd.ids import FunctionId


def replace_pools(
    engine: Engine, app: App, pools: Mapping[FunctionId, Pool], *, recreate: bool, reason: str
) -> None:
    """Let an app run these pools from now on; functions that are not among them end."""
    old_pools = app.pools
    for function_id in old_pools:
        del engine.apps.pools[function_id]
    app.retired = [*(pool for pool in app.retired if pool.containers), *old_pools.values()]
    app.pools = dict(pools)
    engine.apps.pools.update(pools)
    for function_id, old in old_pools.items():
        new = pools.get(function_id)
        if new is None:
            error = NotFoundError(f"function {old.name} is not in the new version of its app")
            for call in [each for each in engine.answers.calls.values() if each.pool is old]:
                if call.is_open:  # A sink may have ended it meanwhile.
                    engine.end_call(call, error)
        else:
            _move(engine, old, new)
        engine.rollouts.retire(old, new, recreate=recreate, reason=reason)
    for pool in pools.values():
        engine.pump(pool)
        engine.fleet.scale(pool)


def _move(engine: Engine, old: Pool, new: Pool) -> None:
    """Hand the calls of a function over, and what waits in its line."""
    for container in old.containers.values():
        engine.take_back_waiting(container)
    for call in engine.answers.calls.values():
        if call.pool is old:
            call.pool = new
    new.line, old.line = old.line, new.line
    new.users = old.users
    old.successor = new
