"""The leader's decision about a web request: where it goes, and whether it may.

The leader sees only a description of the request's head, so it does not matter which host the
client has reached. That host also asks whether a token still holds while its request is open.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

import msgspec
from aiohttp import web
from multidict import CIMultiDict

from hostd.agent.functions.credentials import ContainerCredentials
from hostd.api.auth.proxy_auth import Offer, Shown, check_proxy_auth, drop_tokens
from hostd.api.gateway.custom_domains import host_name_of
from hostd.api.gateway.rate_limit import RateLimits
from hostd.api.gateway.web_leader import WAITING_MAX, Question, WebLeader
from hostd.api.gateway.web_relay import relayed_from
from hostd.clock import Clock
from hostd.config import Config
from hostd.control.access.identities import Identities
from hostd.control.access.known_rights import TIMEOUT_S, KnownRights
from hostd.control.apps.served_models import model_of
from hostd.errors import Error, ResourceExhaustedError, to_problem
from hostd.functions import Scheduler
from hostd.functions.endpoints import Endpoint
from hostd.ids import FunctionId
from hostd.peer.pace import FailedSignIns

BY_PATH = "/web/"
ENDED = frozenset({"container_exited", "out_of_memory"})
"""Errors that are a broken upstream to a client of HTTP."""


class Head(msgspec.Struct, frozen=True):
    """What the leader needs to know of a request."""

    host_name: str
    raw_path: str
    follows_redirects: bool
    offer: Offer
    authorization: list[str]
    environment: str | None
    """The request comes from a container of this environment, or from no container if None."""
    is_repeat: bool
    """It asks for the response of a request that was admitted before."""

    @classmethod
    def of(cls, request: web.BaseRequest, *, is_repeat: bool) -> Head:
        """Describe a request."""
        headers = request.headers
        return cls(
            host_name=host_name_of(request),
            raw_path=request.raw_path,
            follows_redirects=request.method == "GET" and "Upgrade" not in headers,
            offer=Offer.of(request),
            authorization=headers.getall("Authorization", []),
            environment=relayed_from(request),
            is_repeat=is_repeat,
        )


class Admitted(msgspec.Struct, frozen=True, tag="admitted"):
    """Where a request goes."""

    reference: FunctionId
    target: str
    """Path and query as the app sees them."""
    prefix: str
    """What was taken off the path."""
    shown: Shown | None
    """The token that has admitted it, if it needs one."""
    authorization: list[str]
    """Those of its ``Authorization`` headers that the app may see."""


class Answered(msgspec.Struct, frozen=True, tag="answered"):
    """A response that hostd gives itself, mostly a refusal."""

    status: int
    body: bytes = b""
    headers: dict[str, str] = {}

    def response(self) -> web.Response:
        """Return it for the client."""
        return web.Response(status=self.status, body=self.body, headers=self.headers)


@dataclass(frozen=True, slots=True)
class _Place:
    endpoint: Endpoint
    target: str
    prefix: str


class WebAdmission:
    """Admits the requests for web endpoints. Its public methods work on any host."""

    def __init__(
        self,
        config: Config,
        clock: Clock,
        leader: WebLeader,
        dispatcher: Scheduler,
        rights: KnownRights,
        credentials: ContainerCredentials,
        sign_ins: FailedSignIns,
    ) -> None:
        self._config = config
        self._clock = clock
        self._leader = leader
        self._dispatcher = dispatcher
        self._rights = rights
        self._identities = rights.identities
        self._credentials = credentials
        self._sign_ins = sign_ins
        self._rates = RateLimits()
        self._admit = Question("web.admit", Head, Admitted | Answered, self._decide)
        self._holds = Question("web.holds", Shown, bool, self._holds_here)
        leader.offer(self._admit)
        leader.offer(self._holds)

    async def admit(self, head: Head) -> Admitted | Answered:
        """Return the leader's decision; ConnectionError if there is no leader."""
        return await self._leader.ask(self._admit, head)

    def claim(self, shown: Shown | None) -> TokenClaim | None:
        """Return what must hold while a request that a token has admitted is open."""
        return None if shown is None else TokenClaim(self, shown)

    async def holds(self, shown: Shown) -> bool:
        """Ask the leader about a token. Without one, go by this host's copy while it is recent."""
        try:
            return await self._leader.ask_once(self._holds, shown, timeout_s=TIMEOUT_S)
        except Error:
            return not self._rights.are_too_old and await self._holds_here(shown)

    async def _holds_here(self, shown: Shown) -> bool:
        return await shown.holds(self._identities)

    async def _decide(self, head: Head) -> Admitted | Answered:
        place = self._find(head)
        if isinstance(place, Answered):
            return place
        endpoint = place.endpoint
        environment = endpoint.pool.function.environment
        if model_of(endpoint):  # Its engine has routes that not every user may call.
            return plain(403, "a model answers at the lab's address; hostctl model list shows it")
        if head.environment not in (None, environment):
            return plain(403, "code in containers reaches the endpoints of its own environment")
        shown = None
        if endpoint.spec.requires_proxy_auth:
            shown = await check_proxy_auth(
                self._identities, head.offer, environment, self._sign_ins
            )
        if endpoint.pool.queued >= WAITING_MAX:
            raise ResourceExhaustedError(f"{WAITING_MAX} requests wait for {endpoint.name} already")
        if (rate := endpoint.spec.rate_limit) is not None and not head.is_repeat:
            now_us = self._clock.monotonic_us()
            if wait_s := self._rates.take(endpoint.label, rate, now_us=now_us):
                error = ResourceExhaustedError(f"this endpoint takes {rate:g} requests a second")
                return problem(error, retry_after_s=math.ceil(wait_s))
        authorization = head.authorization and self._without_tokens(head.authorization)
        return Admitted(endpoint.reference, place.target, place.prefix, shown, authorization)

    def _without_tokens(self, authorization: list[str]) -> list[str]:
        headers = CIMultiDict([("Authorization", each) for each in authorization])
        drop_tokens(self._identities, self._credentials, headers)
        return list(headers.values())

    def _find(self, head: Head) -> _Place | Answered:
        domain, path, name = self._config.web.domain, head.raw_path, head.host_name
        if not path.startswith("/"):
            return plain(400, "the request names no path")
        # Addresses end with a slash, and programs add both "x" and "/x" to them.
        path = path[1:] if path.startswith("//") else path
        if "." in name and self._config.web.allows(name):
            endpoint = self._dispatcher.endpoints.find(name)
            if endpoint is not None:
                return _Place(endpoint, path, "")
        if domain:
            label, _, rest = name.partition(".")
            if rest == domain:
                return self._place(label, path, "")
        if not path.startswith(BY_PATH):
            return plain(404, "web endpoints are at /web/<label>/")
        path, question, query = path.partition("?")
        label, slash, rest = path[len(BY_PATH) :].partition("/")
        if not slash:
            if not head.follows_redirects:
                return self._place(label, f"/{question}{query}", f"{BY_PATH}{label}")
            return Answered(308, headers={"Location": f"{BY_PATH}{label}/{question}{query}"})
        target = f"/{rest.removeprefix('/')}{question}{query}"
        return self._place(label, target, f"{BY_PATH}{label}")

    def _place(self, label: str, target: str, prefix: str) -> _Place | Answered:
        endpoint = self._dispatcher.endpoints.find(label)
        if endpoint is None:
            return plain(404, f"there is no web endpoint {label}")
        return _Place(endpoint, target, prefix)


@dataclass(frozen=True)
class TokenClaim:
    """A token, in the form that ``OpenAccess`` checks every second."""

    admission: WebAdmission
    shown: Shown

    async def holds(self, identities: Identities) -> bool:
        """Return whether its requests may go on."""
        del identities  # The leader decides.
        return await self.admission.holds(self.shown)


def plain(status: int, text: str) -> Answered:
    """Return a refusal in words."""
    body = f"{text}\n".encode(errors="replace")
    return Answered(status, body, {"Content-Type": "text/plain; charset=utf-8"})


def problem(error: Error, *, retry_after_s: int = 1) -> Answered:
    """What strangers may know of a failure: its kind. The rest is for ``hostctl logs``."""
    public = {
        "resource_exhausted": error.text,
        "unauthenticated": error.text,
        "function_timed_out": "the function took longer than its timeout",
        "daemon_stopped": "hostd stops; try again",
    }
    unknown = "the function could not answer; hostctl explain APP.FUNCTION says why"
    text = public.get(error.code, unknown)
    status = 502 if error.code in ENDED else error.http_status
    status = 500 if status == 422 else status
    headers = {"Content-Type": "application/problem+json"}
    if status in (429, 503):
        headers["Retry-After"] = str(retry_after_s)
    document = to_problem(type(error)(text)) | {"status": status}
    return Answered(status, msgspec.json.encode(document), headers)
