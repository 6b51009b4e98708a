"""Routes for work of any kind. ``{id}`` is an id, the beginning of one, or a name."""

from __future__ import annotations

from aiohttp import web
from msgspec.structs import replace

from hostd.api.auth.admission import Who, owner_of
from hostd.api.auth.names import requested_work
from hostd.api.auth.ownership import may_access
from hostd.api.auth.redaction import work_for
from hostd.api.auth.work_access import check_may_see, check_work
from hostd.api.route import IS_LEADERLESS, route
from hostd.api.routes.calls import LIMIT_DEFAULT, LIMIT_MAX, number_of
from hostd.control.access import things
from hostd.control.work.index import WorkIndex
from hostd.control.work.kinds.kind import WorkQuery
from hostd.errors import InvalidError
from hostd.model import Explanation
from hostd.model.work import WORK_KINDS, WorkContainer, WorkInfo, WorkKind
from hostd.scheduler.loop import Allocator
from hostd.scheduler.reasons import ordinal
from hostd.store import Store
from hostd.store.access import rule
from hostd.store.access.rule import Thing

ONLY_ON_LEADER = ("app", "model", "call")
"""The state does not say whether work of these kinds runs."""
_ENDS = ("succeeded", "failed")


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
    found = await index.search(query, who, kinds)
    return [work_for(request, each, things.of_work(store, each)) for each in found]


@route(
    "GET /work/{id}",
    public=False,
    without_leader=True,
    query=(
        ("prefer", "the kinds that a name means first, separated by commas"),
        ("environment", "look for the name in this environment only"),
    ),
)
async def show_work(store: Store, index: WorkIndex, request: web.Request, ref: str) -> WorkInfo:
    """Find work of any kind by its name or id."""
    prefer, environment = _kinds_of(request, "prefer"), request.query.get("environment", "")
    work = await requested_work(index, request, ref, prefer=prefer, environment=environment)
    check_may_see(index, request, work)
    return work_for(request, work, await index.kind_of(work).thing(store, work))


@route("GET /work/{id}/container", public=False, without_leader=True)
async def show_work_container(
    store: Store, index: WorkIndex, request: web.Request, ref: str
) -> WorkContainer:
    """Find the one container in which work runs."""
    work = await show_work(store, index, request, ref)
    return work.named_container or await index.kind_of(work).container(work)


@route("POST /work/{id}/stop", public=False, grows=True, event="stopped {}")
async def stop_work(index: WorkIndex, request: web.Request, who: Who, ref: str) -> WorkInfo:
    """Stop work of any kind, or one of its containers."""
    work = await requested_work(index, request, ref)
    await check_work(index, request, work, "change")
    return await index.stop(work, who.name)


@route("GET /explain/{id}", public=False)
async def explain(
    store: Store, index: WorkIndex, allocator: Allocator, request: web.Request, ref: str
) -> Explanation:
    """Why something waits, is slow or failed."""
    work = await requested_work(index, request, ref)
    # The queue and the list of GPUs show everybody which containers wait and run, and why.
    if work.named_container is None and work.state != "queued":
        check_may_see(index, request, work)
    thing = await index.kind_of(work).thing(store, work)
    if not may_access(request, thing, "see"):
        hint = rule.refusal(store, thing, owner_of(request), "see").hint
        return _in_the_queue(allocator, work_for(request, work, thing), thing, hint or "")
    found = await index.kind_of(work).explain(work)
    return replace(found, lines=[*found.lines, *(f"note: {each}" for each in work.notes)])


def _in_the_queue(allocator: Allocator, work: WorkInfo, thing: Thing, hint: str) -> Explanation:
    """Explain a colleague's work with only what the queue shows to everybody."""
    state = ": ".join(filter(None, (work.state, work.reason)))
    app_id = thing.managed_by or (work.id if thing.kind == "app" else "")
    waiting = allocator.first_waiting(LIMIT_DEFAULT, app_id=app_id) if app_id else []
    lines = [
        f"{each.name} is {ordinal(each.place)} in the queue: {each.reason}" for each in waiting
    ]
    lines.append(f"note: its command, log and errors are private; {hint}")
    sentence = f"{work.title} of {work.owner} {'has' if work.state in _ENDS else 'is'} {state}"
    return Explanation(id=work.id, sentence=sentence, lines=lines)
