"""Carries out ``hostctl calls purge``."""

from __future__ import annotations

from typing import Final

from hostd.errors import NotFoundError
from hostd.model.job_purges import CallPurge, PurgedCalls
from hostd.store import Store
from hostd.store.work.call_purges import PurgeCalls

LISTED_MAX: Final = 1_000
AT_ONCE: Final = 200


async def purge_results(store: Store, now_us: int, owner: str, wanted: CallPurge) -> PurgedCalls:
    """Delete the results and artifacts of a person's ended calls, unless it is a dry run.

    Raises:
        NotFoundError: a named call has nothing to purge. Nothing is deleted then.
    """
    since_us = await store.user_names.since_us(owner)  # An earlier user may have had the name.
    until_us = now_us - round(wanted.older_than_s * 1e6)
    found = await store.call_purges.of_owner(owner, since_us, until_us)
    if named := set(wanted.calls):
        found = [each for each in found if each.id in named]
        if unknown := named.difference(each.id for each in found):
            raise NotFoundError(
                f"{min(unknown)[:80]} is no ended call of {owner} that has results or artifacts",
                hint="hostctl calls purge --dry-run lists those; give the whole id",
            )
    for start in range(0, 0 if wanted.dry_run else len(found), AT_ONCE):
        ids = tuple(each.id for each in found[start : start + AT_ONCE])
        await store.propose(PurgeCalls(at_us=now_us, ids=ids))
    return PurgedCalls(
        items=sorted(found, key=lambda each: -each.size_bytes)[:LISTED_MAX],
        total=len(found),
        size_bytes=sum(each.size_bytes for each in found),
    )
