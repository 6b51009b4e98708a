"""Notes every change that a person or program asks for, and shows them.

Code in containers is not noted: it works with dicts and queues thousands of times a second, and its
calls are in the history anyway. Only the commands that it runs in sandboxes are.

Every user reads who did what to which name. All that is more than a name is private to the actor,
to operators and to admins. The names of volumes, dicts, queues and secrets are private too, so the
events about one follow its sharing. A handler adds to its event with the ``note_`` functions.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Mapping
from dataclasses import dataclass, field

import msgspec
from aiohttp import web
from msgspec.structs import replace

from hostd.api.auth.admission import caller_of, identity_of, is_from_host, owner_of
from hostd.api.auth.ownership import is_exempt, may_use
from hostd.api.problems import Handler, problem_of
from hostd.api.route import LEADER_TO_ASK, V1, Route, endpoint_of, reply_list, route, whole_number
from hostd.api.routes.calls import number_of
from hostd.clock import Clock
from hostd.control.access.event_texts import (
    as_read,
    spell_value,
    without_credentials,
)
from hostd.control.hosts.host_client import HERE
from hostd.control.objects.objects import PREFIXES
from hostd.control.work.containers import Containers
from hostd.errors import Error, InvalidError
from hostd.functions import Scheduler
from hostd.ids import AppId, FunctionId, HostId, new_id
from hostd.model import EventInfo, Identity, may
from hostd.model.events import FieldChange
from hostd.peer import Cluster
from hostd.shared.units import size_text
from hostd.store import History, Store
from hostd.store.history import EventSearch

LIMIT_DEFAULT = 100
LIMIT_MAX = 10_000
_OPENED = web.RequestKey("opened", str)
SANDBOX_EXEC = V1 + "/sandboxes/{id}/processes"
COMMAND_CHARS_MAX = 80
OBJECT_PREFIXES = tuple(f"{each}-" for each in PREFIXES.values())


@dataclass
class _Notes:
    """What is known about a request's event beyond its route."""

    name: str = ""
    private_name: str = ""
    text: str = ""
    private_text: str = ""
    """These two have all that follows the route's words, in the order in which it was noted."""
    changes: list[FieldChange] = field(default_factory=list)
    about: list[str] = field(default_factory=list)
    owner: str = ""
    failure: str = ""


_NOTES = web.RequestKey("event_notes", _Notes)


def _notes(request: web.Request) -> _Notes:
    if _NOTES not in request:
        request[_NOTES] = _Notes()
    return request[_NOTES]


async def note_changes(
    store: Store,
    clock: Clock,
    cluster: Cluster,
    history: History,
    dispatcher: Scheduler,
    containers: Containers,
    request: web.Request,
    handler: Handler,
) -> web.StreamResponse:
    """Record the request and its outcome, when it changes something."""
    endpoint = endpoint_of(request)
    if endpoint is None or not (route := endpoint.route).event:
        return await handler(request)
    if LEADER_TO_ASK in request and request.query.get("resume") != "1":  # The leader records it.
        return await handler(request)
    if route.method == "GET":  # It is noted when its answer begins, since that may last for days.
        return await _open(clock, history, containers, request, handler)
    if caller_of(request) is not None and not _is_exec_of_code(request, route):
        return await handler(request)
    outcome, target = "done", "/".join(request.match_info.values())
    notes, made = _notes(request), _Made()
    known, owner = await _name_and_owner(store, cluster, dispatcher, request.match_info)
    try:
        response = await handler(request)
        made = _made(response)
        outcome = notes.failure or outcome
        return response
    except Exception as error:
        outcome = problem_of(error).code
        raise
    finally:
        name = (
            known or (made.name if target else made.title) or request.match_info.get("id", target)
        )
        if not target and made.is_changed and isinstance(made.version, int) and made.version > 1:
            name += f", replacing version {made.version - 1}"
        if not target and made.command and made.id.startswith("fc-"):
            notes.private_name = _command_text(made.command)
        notes.name = notes.name or name
        notes.owner = notes.owner or owner or made.whose
        note_about(request, known.rpartition(" ")[2], *made.names)
        if outcome != "done" or request.query.get("dry_run") != "1":
            _record(clock, history, request, route, target or made.target, outcome)


def note_change(
    request: web.Request, field: str, old: object, new: object, *, is_private: bool = False
) -> None:
    """Record the old and the new value of a field, unless they are equal. Never pass a secret.

    Args:
        is_private: the values are more than names, as a path, a tag or an address is.
    """
    if old != new:
        old_text, new_text = spell_value(old), spell_value(new)
        change = FieldChange(field=field, old=old_text, new=new_text, is_private=is_private)
        notes = _notes(request)
        lead = ", " if notes.changes else ": "
        values = f"{lead}{field} from {old_text} to {new_text}"
        notes.text += lead + field if is_private else values
        notes.private_text += values
        notes.changes.append(change)


def note_differences(
    request: web.Request,
    old: msgspec.Struct | None,
    new: msgspec.Struct | None,
    *,
    is_private: bool = False,
) -> None:
    """Record each field in which two records differ. None is a thing that does not exist."""
    before, after = (msgspec.to_builtins(each) or {} for each in (old, new))
    for key in before | after:
        if (old is not None and new is not None) or before.get(key) or after.get(key):
            note_change(request, key, before.get(key), after.get(key), is_private=is_private)


def note_quota(request: web.Request, old_bytes: int | None, new_bytes: int | None) -> None:
    """Record the old and the new size of a quota. None means that there is no limit."""
    old, new = (None if each is None else size_text(each) for each in (old_bytes, new_bytes))
    note_change(request, "quota", old, new)


def note_about(request: web.Request, *names: str) -> None:
    """Record the names or ids of people and things that a request concerns, for searches."""
    _notes(request).about += filter(None, names)


def note_owner(request: web.Request, owner: str) -> None:
    """Record whose thing a request concerns, where the path and the reply do not say it."""
    _notes(request).owner = owner


def note_name(request: web.Request, name: str) -> None:
    """Say what stands for ``{}`` in the route's event, where the path and the reply do not."""
    _notes(request).name = name


def add_to_event(request: web.Request, text: str, *, is_private: bool = False) -> None:
    """Append to the text of a request's event. Every user reads it, unless it is private."""
    notes = _notes(request)
    notes.private_text += text
    if not is_private:
        notes.text += text


def note_failure(request: web.Request, error: Error) -> None:
    """Record a request as failed, although its answer has begun with a good status."""
    _notes(request).failure = error.code


def record_sign_in(
    clock: Clock, history: History, request: web.Request, who: Identity, text: str
) -> None:
    """Record what somebody has done on a route that needs no credential, such as signing in."""
    add_to_event(request, f" from {request.remote or 'the socket'}", is_private=True)
    event = _event(clock, request, "Sign in", text, who.name, "done")
    history.record_event(_done_by(who, event))


def _is_exec_of_code(request: web.Request, route: Route) -> bool:
    return route.path == SANDBOX_EXEC and HERE not in request.headers


def _record(
    clock: Clock, history: History, request: web.Request, route: Route, target: str, outcome: str
) -> None:
    event = _event(clock, request, route.summary, route.event, target, outcome)
    if (caller := caller_of(request)) is None:
        history.record_event(_done_by(identity_of(request), event))
    else:
        owner = owner_of(request)
        history.record_event(replace(event, actor=f"{owner or 'code'} ({caller})", user=owner))


def _event(
    clock: Clock, request: web.Request, action: str, template: str, target: str, outcome: str
) -> EventInfo:
    """Return a request's event, which still lacks its actor."""
    notes = _notes(request)
    text = private_text = ""
    if outcome == "done":
        text = template.replace("{}", notes.name).strip() + notes.text
        private_text = template.replace("{}", notes.private_name or notes.name).strip()
        private_text += notes.private_text
    return EventInfo(
        id=new_id("ev"),
        at_us=clock.wall_us(),
        actor="",
        action=action,
        text=without_credentials(text),
        private_text="" if private_text == text else without_credentials(private_text),
        target=without_credentials(target),
        outcome=outcome,
        request=without_credentials(f"{request.method} {request.path}"),
        changes=notes.changes if outcome == "done" else [],
        owner=notes.owner,
        about=[without_credentials(each) for each in dict.fromkeys(notes.about)],
    )


def _done_by(who: Identity, event: EventInfo) -> EventInfo:
    credential = next((each for each in who.makers if each.startswith("tk-")), "")
    actor = f"{who.name} ({who.via})"
    return replace(event, actor=actor, user=who.name, credential=credential, issuer=who.issuer)


async def _open(
    clock: Clock, history: History, containers: Containers, request: web.Request, handler: Handler
) -> web.StreamResponse:
    if caller_of(request) is not None or (HERE in request.headers and is_from_host(request)):
        return await handler(request)
    ref = request.match_info.get("id", request.query.get("container", ""))
    with contextlib.suppress(Error):
        if ref:
            location = await containers.locate(ref)
            ref, _notes(request).owner = location.id, location.work.owner
    request[_OPENED] = ref
    try:
        return await handler(request)
    except Exception as error:
        _note_opened(clock, history, request, problem_of(error).code)
        raise


def _note_opened(clock: Clock, history: History, request: web.Request, outcome: str) -> None:
    if (ref := request.pop(_OPENED, None)) is not None and (endpoint := endpoint_of(request)):
        note_name(request, ref)
        _record(clock, history, request, endpoint.route, ref, outcome)


async def note_opening(
    clock: Clock, history: History, request: web.Request, response: web.StreamResponse
) -> None:
    """Record a shell, exec or tunnel whose answer begins."""
    _note_opened(clock, history, request, "done" if response.status < 400 else "refused")


async def _name_and_owner(
    store: Store, cluster: Cluster, dispatcher: Scheduler, path: Mapping[str, str]
) -> tuple[str, str]:
    """Of the thing whose id a path has, which may be gone afterwards. Unknown parts are empty."""
    ident = path.get("id", "")
    if ident.startswith("ho-") and (host := cluster.hosts.get(HostId(ident))):
        return host.name, ""
    if ident.startswith("fu-"):
        return dispatcher.function_name(FunctionId(ident)), ""
    if ident.startswith("fc-") and (job := await store.jobs.get(ident)):
        return job.name, job.owner
    if ident.startswith("ap-") and (app := await store.apps.get(AppId(ident))):
        return app.name, app.owner
    if ident.startswith(OBJECT_PREFIXES) and (row := await store.objects.find(ident)):
        return f"{row.kind} {row.name or row.id}", row.owner_name
    return "", ""


class _Made(msgspec.Struct):
    """What replies about new things begin with."""

    id: str = ""
    name: str | None = None
    kind: object = None
    command: list[str] | None = None
    app: _Made | str | None = None
    version: object = None
    is_changed: object = None
    owner: object = None
    user: object = None

    @property
    def names(self) -> list[str]:
        """The id and the name of what the request has made."""
        return self.app.names if isinstance(self.app, _Made) else [self.id, self.name or ""]

    @property
    def whose(self) -> str:
        """The name of its owner, or of the user whose token it is."""
        if isinstance(self.app, _Made):
            return self.app.whose
        return next((each for each in (self.owner, self.user) if isinstance(each, str)), "")

    @property
    def target(self) -> str:
        """Its name and id."""
        if isinstance(self.app, _Made):
            return self.app.target
        return " ".join(filter(None, (self.name, self.id)))

    @property
    def title(self) -> str:
        """What a person calls it."""
        if isinstance(self.app, _Made):
            return self.app.title
        is_object = self.id.startswith(OBJECT_PREFIXES) and self.kind
        return f"{self.kind} {self.name or self.id}" if is_object else self.name or self.id


def _command_text(command: list[str]) -> str:
    """A job's script with its arguments, without its interpreter."""
    script = next((at for at, word in enumerate(command) if at and not word.startswith("-")), 0)
    is_interpreter = os.path.basename(command[0]).startswith(("python", "bash", "sh"))
    is_script = is_interpreter and not {"-c", "-m"} & set(command[:script])
    first, *rest = command[script if is_script else 0 :]
    return without_credentials(" ".join([os.path.basename(first), *rest]))[:COMMAND_CHARS_MAX]


def _made(response: web.StreamResponse) -> _Made:
    """What a request made or changed, as far as its reply says."""
    body = response.body if isinstance(response, web.Response) else None
    try:
        return msgspec.json.decode(body, type=_Made) if isinstance(body, bytes) else _Made()
    except msgspec.DecodeError:
        return _Made()


@route(
    "GET /events",
    public=False,
    reply=EventInfo,
    many=True,
    query=(
        ("limit", "how many, 10,000 at most"),
        ("sandboxes", "0: leave out the events of sandboxes; 1: only those"),
        ("by", "the name of the actor"),
        ("about", "the name or id of a person or thing concerned"),
        ("text", "what the event's text contains"),
        ("since_us", "the earliest time"),
        ("until_us", "the time before which it happened"),
        ("after", "for other hosts: the position from which they copy the audit log"),
    ),
)
async def list_events(store: Store, history: History, request: web.Request) -> web.Response:
    """What people and programs changed, newest first."""
    limit = number_of(request, "limit", LIMIT_DEFAULT, LIMIT_MAX)
    wanted = request.query.get("sandboxes", "")
    if wanted not in ("", "0", "1"):
        raise InvalidError(f"sandboxes is {wanted!r:.40}, expected 0 or 1")
    search = await _search_of(store, request)
    is_copy = search.reader is None and HERE in request.headers and is_from_host(request)
    if is_copy and "after" in request.query:
        position = whole_number("after", request.query["after"])
        events, position = await history.events_after(position, limit=limit)
        return reply_list(events, str(position))
    of_sandboxes = wanted == "1" if wanted else None
    events = await history.events(limit=limit, of_sandboxes=of_sandboxes, search=search)
    if is_copy:
        return reply_list(events)
    return reply_list([as_read(each, with_private=search.reads_private(each)) for each in events])


async def _search_of(store: Store, request: web.Request) -> EventSearch:
    who, query = identity_of(request), request.query
    since_us, until_us = (
        whole_number(name, query[name]) if query.get(name) else None
        for name in ("since_us", "until_us")
    )
    return EventSearch(
        by=query.get("by") or None,
        about=query.get("about") or None,
        text=query.get("text") or None,
        since_us=since_us,
        until_us=until_us,
        reader=None if may(who.role, "operator") else who.name,
        reader_us=(await store.users.find(who.user_id)).created_at_us if who.user_id else 0,
        readable_objects=await _readable_objects(store, request),
    )


async def _readable_objects(store: Store, request: web.Request) -> str | None:
    """Return the value of ``EventSearch.readable_objects`` for who asks."""
    if is_exempt(request):
        return None
    rows = [row for kind in PREFIXES for row in await store.objects.all(kind)]
    return msgspec.json.encode([row.id for row in rows if may_use(request, row)]).decode()
