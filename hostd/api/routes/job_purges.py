"""Routes that find old jobs and calls to purge. Those that purge a job are in ``jobs.py``."""

from __future__ import annotations

from typing import Final, get_args

from aiohttp import web

from hostd.api.auth.admission import owner_of
from hostd.api.auth.job_access import checked_job
from hostd.api.auth.ownership import check_owner
from hostd.api.route import route
from hostd.api.routes.calls import number_of
from hostd.clock import Clock
from hostd.control.apps.call_purges import purge_results
from hostd.control.jobs.purge_previews import PurgePreviews, Selection
from hostd.errors import InvalidError
from hostd.model.job_purges import CallPurge, PurgedCalls, PurgedPart, PurgePreview
from hostd.store import Store

_ENDED: Final = ("succeeded", "failed", "cancelled")
_PARTS: Final[dict[str, PurgedPart]] = {each: each for each in get_args(PurgedPart)}


@route(
    "GET /purgeable-jobs",
    public=False,
    grows=True,
    role="user",
    query=(
        ("jobs", "only these jobs or tasks, separated by commas"),
        ("owner", "without jobs, those of this user; by default those of who asks"),
        ("older_than_s", "only those that have ended at least so long ago"),
        ("larger_than_bytes", "only those of at least this size"),
        ("states", "only those that have ended so, separated by commas"),
        ("part", "what would be purged: all (the default), files or earlier_attempts"),
        ("after", "next_after of the reply before"),
    ),
)
async def preview_purge(
    store: Store, previews: PurgePreviews, request: web.Request
) -> PurgePreview:
    """List the ended jobs that match, and how much purging them would free."""
    query = request.query
    states = list(filter(None, query.get("states", "").split(",")))
    if not set(states) <= set(_ENDED):
        raise InvalidError(f"states is {query['states'][:40]!r}, expected {', '.join(_ENDED)}")
    if (part := _PARTS.get(query.get("part", "all"))) is None:
        raise InvalidError(f"part is {query['part'][:40]!r}, expected {', '.join(_PARTS)}")
    wanted = Selection(
        part=part,
        older_than_s=number_of(request, "older_than_s", 0, 10**10),
        larger_than_bytes=number_of(request, "larger_than_bytes", 0, 2**60),
        states=states,
    )
    if refs := list(filter(None, query.get("jobs", "").split(","))):
        found = [await checked_job(store, request, each, "own") for each in refs]
        return await previews.of_jobs(list({each.id: each for each in found}.values()), wanted)
    owner = query.get("owner") or owner_of(request)
    check_owner(request, owner, "each of these jobs")
    return await previews.of_owner(owner, wanted, number_of(request, "after", 0, 2**60))


@route("POST /call-purges", public=False, grows=True, event="asked to purge results of calls")
async def purge_calls(
    store: Store, clock: Clock, request: web.Request, wanted: CallPurge
) -> PurgedCalls:
    """Delete the results and artifacts of a person's ended calls."""
    owner = wanted.owner or owner_of(request)
    check_owner(request, owner, "each of these calls")
    return await purge_results(store, clock.wall_us(), owner, wanted)
