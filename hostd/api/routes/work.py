"""Routes for work of any kind. ``{id}`` is an id, the beginning of one, or a name."""

from __future__ import annotations

from aiohttp import web
from msgspec.structs import replace

from hostd.api.auth.admission import Who
from hostd.api.auth.names import requested_work
from hostd.api.auth.work_access import check_may_see, check_may_stop
from hostd.api.route import IS_LEADERLESS, route
from hostd.api.routes.calls import LIMIT_DEFAULT, LIMIT_MAX, number_of
from hostd.control.work.index import WorkIndex
from hostd.control.work.kinds.kind import WorkQuery
from hostd.errors import InvalidError
from hostd.model import Explanation
from hostd.model.work import WORK_KINDS, WorkContainer, WorkInfo, WorkKind
from hostd.store import Store

ONLY_ON_LEADER = ("app", "model", "call")
"""The state does not say whether work of these kinds runs."""


def _kinds_of(request: web.Request, parameter: str) -> list[WorkKind]:
    words = dict.fromkeys(filter(None, request.query.get(parameter, "").split(",")))
    for word in words:
        if word not in WORK_KINDS:
            raise InvalidError(f"{parameter} is {word[:40]!r}, expected {', '.join(WORK_KINDS)}")
    return [kind for word in words for kind in WORK_KINDS if kind == word]


@route(
    "GET /work",
    public=False,
    without_leader=True,
    query=(
        ("all", "1: also work that has ended lately"),
        ("kind", "only these kinds, separated by commas"),
        ("text", "only work whose name, owner or id contains this"),
        ("owner", "only the work of this user"),
        ("mine", "1: only the caller's work"),
        ("host", "only work with a container on this host"),
        ("limit", "how many of each kind, 1,000 at most"),
    ),
)
async def list_work(
    store: Store, index: WorkIndex, request: web.Request, who: Who
) -> list[WorkInfo]:
    """List work of all kinds."""
    asked = request.query
    query = WorkQuery(
        text=asked.get("text", ""),
        owner=who.name if asked.get("mine") == "1" else asked.get("owner", ""),
        host_id=(await store.hosts.find(asked["host"])).id if asked.get("host") else "",
        with_ended=asked.get("all") == "1",
        limit=number_of(request, "limit", LIMIT_DEFAULT, LIMIT_MAX),
    )
    kinds = _kinds_of(request, "kind") or list(WORK_KINDS)
    if IS_LEADERLESS in request:
        kinds = [each for each in kinds if each not in ONLY_ON_LEADER]
    return await index.search(query, who, kinds)


@route(
    "GET /work/{id}",
    public=False,
    without_leader=True,
    query=(
        ("prefer", "the kinds that a name means first, separated by commas"),
        ("environment", "look for the name in this environment only"),
    ),
)
async def show_work(index: WorkIndex, request: web.Request, ref: str) -> WorkInfo:
    """Find work of any kind by its name or id."""
    prefer, environment = _kinds_of(request, "prefer"), request.query.get("environment", "")
    work = await requested_work(index, request, ref, prefer=prefer, environment=environment)
    check_may_see(index, request, work)
    return work


@route("GET /work/{id}/container", public=False, without_leader=True)
async def show_work_container(index: WorkIndex, request: web.Request, ref: str) -> WorkContainer:
    """Find the one container in which work runs."""
    work = await show_work(index, request, ref)
    return work.named_container or await index.kind_of(work).container(work)


@route("POST /work/{id}/stop", public=False, grows=True, event="stopped {}")
async def stop_work(index: WorkIndex, request: web.Request, who: Who, ref: str) -> WorkInfo:
    """Stop work of any kind, or one of its containers."""
    work = await requested_work(index, request, ref)
    await check_may_stop(index, request, work)
    return await index.stop(work, who.name)


@route("GET /explain/{id}", public=False)
async def explain(index: WorkIndex, request: web.Request, ref: str) -> Explanation:
    """Why something waits, is slow or failed."""
    work = await requested_work(index, request, ref)
    # The queue and the list of GPUs show everybody which containers wait and run, and why.
    if work.named_container is None and work.state != "queued":
        check_may_see(index, request, work)
    found = await index.kind_of(work).explain(work)
    return replace(found, lines=[*found.lines, *(f"note: {each}" for each in work.notes)])
