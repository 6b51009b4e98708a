"""Replaces the containers of functions when one of their secrets gets new values.

A process cannot be given new variables. So each affected pool is replaced as in a rolling
deployment, but by a pool of the same version. Inputs that run finish with the old values. All that
begins later gets the new ones, also within a run, because the old password may no longer work.
"""

from __future__ import annotations

from collections.abc import Mapping

from hostd.functions.apps import App
from hostd.functions.dispatch import Pool
from hostd.functions.engine import Engine
from hostd.functions.replacing import calls_by_pool, move_calls
from hostd.ids import FunctionId

REASON = "one of its secrets has changed"


def note_revisions(engine: Engine, revisions: Mapping[str, str]) -> list[Pool]:
    """Take the current revisions of all secrets, and return the pools that replace others.

    A deleted secret changes nothing, since no new container could start without it.
    """
    known = engine.fleet.secret_revisions
    changed = {key for key, revision in revisions.items() if known.get(key, revision) != revision}
    known.update(revisions)
    if not changed:
        return []
    for container in engine.fleet.containers.values():
        container.pool.has_old_secrets |= not changed.isdisjoint(container.pool.secret_ids)
    return [
        _renew(engine, app, pools, pool)
        for app in list(engine.apps.running.values())
        for pools in (app.pools, *app.others.values())
        for pool in list(pools.values())
        if not changed.isdisjoint(pool.secret_ids)
    ]


def _renew(engine: Engine, app: App, pools: dict[FunctionId, Pool], old: Pool) -> Pool:
    new = pools[old.function.id] = Pool(old.function, app.name, engine.clock, app.owner)
    new.limits, new.request_id, new.trial = old.limits, old.request_id, old.trial
    is_newest = pools is app.pools
    if is_newest:
        engine.apps.pools[new.function.id] = new
    move_calls(engine, calls_by_pool(engine, [old])[old], old, new)
    app.retired = [pool for pool in (*app.retired, old) if pool.containers]
    old.successor = new
    engine.rollouts.retire(old, new if is_newest else None, recreate=False, reason=REASON)
    engine.pump(new)
    engine.fleet.scale(new)
    return new
