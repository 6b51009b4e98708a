"""Notes every change that a person or program asks for, and shows them.

Code in containers is not noted: it works with dicts and queues thousands of times a second, and its
calls are in the history anyway. Only the commands that it runs in sandboxes are.
"""

from __future__ import annotations

import contextlib
import os

import msgspec
from aiohttp import web

from hostd.api.auth.admission import caller_of, identity_of, is_from_host, owner_of
from hostd.api.problems import Handler, problem_of
from hostd.api.route import LEADER_TO_ASK, V1, Route, endpoint_of, route
from hostd.api.routes.calls import number_of
from hostd.clock import Clock
from hostd.control.hosts.host_client import HERE
from hostd.control.objects.objects import PREFIXES
from hostd.control.work.containers import Containers
from hostd.errors import Error, InvalidError
from hostd.functions import Scheduler
from hostd.ids import FunctionId, HostId, new_id
from hostd.model import EventInfo
from hostd.peer import Cluster
from hostd.store import History, Store

LIMIT_DEFAULT = 100
LIMIT_MAX = 10_000
_OPENED = web.RequestKey("opened", str)
_DETAIL = web.RequestKey("detail", str)
_FAILURE = web.RequestKey("failure", str)
SANDBOX_EXEC = V1 + "/sandboxes/{id}/processes"
COMMAND_CHARS_MAX = 80
OBJECT_PREFIXES = tuple(f"{each}-" for each in PREFIXES.values())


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
    known, made = await _name_of(store, cluster, dispatcher, target), _Made()
    try:
        response = await handler(request)
        made = _made(response)
        outcome = request.get(_FAILURE, outcome)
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
        if outcome != "done" or request.query.get("dry_run") != "1":
            _record(clock, history, request, route, name, target or made.target, outcome)


def add_to_event(request: web.Request, text: str) -> None:
    """Append to the text of a request's event, which every user can read."""
    request[_DETAIL] = text


def note_failure(request: web.Request, error: Error) -> None:
    """Record a request as failed, although its answer has begun with a good status."""
    request[_FAILURE] = error.code


def _is_exec_of_code(request: web.Request, route: Route) -> bool:
    return route.path == SANDBOX_EXEC and HERE not in request.headers


def _record(
    clock: Clock,
    history: History,
    request: web.Request,
    route: Route,
    name: str,
    target: str,
    outcome: str,
) -> None:
    if (caller := caller_of(request)) is not None:
        actor = f"{owner_of(request) or 'code'} ({caller})"
    else:
        actor = f"{identity_of(request).name} ({identity_of(request).via})"
    text = route.event.format(name).strip() + request.get(_DETAIL, "")
    event = EventInfo(
        id=new_id("ev"),
        at_us=clock.wall_us(),
        actor=actor,
        action=route.summary,
        text=text if outcome == "done" else "",
        target=target,
        outcome=outcome,
        request=f"{request.method} {request.path}",
    )
    history.record_event(event)


async def _open(
    clock: Clock, history: History, containers: Containers, request: web.Request, handler: Handler
) -> web.StreamResponse:
    if caller_of(request) is not None or (HERE in request.headers and is_from_host(request)):
        return await handler(request)
    ref = request.match_info.get("id", request.query.get("container", ""))
    with contextlib.suppress(Error):
        ref = (await containers.locate(ref)).id if ref else ""
    request[_OPENED] = ref
    try:
        return await handler(request)
    except Exception as error:
        _note_opened(clock, history, request, problem_of(error).code)
        raise


def _note_opened(clock: Clock, history: History, request: web.Request, outcome: str) -> None:
    if (ref := request.pop(_OPENED, None)) is not None and (endpoint := endpoint_of(request)):
        _record(clock, history, request, endpoint.route, ref, ref, outcome)


async def note_opening(
    clock: Clock, history: History, request: web.Request, response: web.StreamResponse
) -> None:
    """Record a shell, exec or tunnel whose answer begins."""
    _note_opened(clock, history, request, "done" if response.status < 400 else "refused")


async def _name_of(store: Store, cluster: Cluster, dispatcher: Scheduler, ident: str) -> str:
    """Of a host, function or object, which may be gone afterwards; empty: it is something else."""
    if ident.startswith("ho-") and (host := cluster.hosts.get(HostId(ident))):
        return host.name
    if ident.startswith("fu-"):
        return dispatcher.function_name(FunctionId(ident))
    row = await store.objects.find(ident) if ident.startswith(OBJECT_PREFIXES) else None
    return f"{row.kind} {row.name or row.id}" if row is not None else ""


class _Made(msgspec.Struct):
    """What replies about new things begin with."""

    id: str = ""
    name: str | None = None
    kind: object = None
    command: list[str] | None = None
    app: _Made | str | None = None
    version: object = None
    is_changed: object = None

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
        if self.command and self.id.startswith("fc-"):
            return _command_text(self.command)
        is_object = self.id.startswith(OBJECT_PREFIXES) and self.kind
        return f"{self.kind} {self.name or self.id}" if is_object else self.name or self.id


def _command_text(command: list[str]) -> str:
    """A job's script with its arguments, without its interpreter."""
    script = next((at for at, word in enumerate(command) if at and not word.startswith("-")), 0)
    is_interpreter = os.path.basename(command[0]).startswith(("python", "bash", "sh"))
    is_script = is_interpreter and not {"-c", "-m"} & set(command[:script])
    first, *rest = command[script if is_script else 0 :]
    return " ".join([os.path.basename(first), *rest])[:COMMAND_CHARS_MAX]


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
    query=(
        ("limit", "how many, 10,000 at most"),
        ("sandboxes", "0: leave out the events of sandboxes; 1: only those"),
    ),
)
async def list_events(history: History, request: web.Request) -> list[EventInfo]:
    """What people and programs changed, newest first."""
    limit = number_of(request, "limit", LIMIT_DEFAULT, LIMIT_MAX)
    wanted = request.query.get("sandboxes", "")
    if wanted not in ("", "0", "1"):
        raise InvalidError(f"sandboxes is {wanted!r:.40}, expected 0 or 1")
    return await history.events(limit=limit, of_sandboxes=wanted == "1" if wanted else None)
