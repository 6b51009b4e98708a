"""The leader's decision about a web request: where it goes, and whether it may.

The leader sees only a description of the request's head, so it does not matter which host the
client has reached. That host also asks whether a credential still holds while its request is open.
"""

from __future__ import annotations

import math
import re
from dataclasses import dataclass, replace

import msgspec
from aiohttp import web
from multidict import CIMultiDict

from hostd.agent.functions.credentials import ContainerCredentials
from hostd.api.auth.endpoint_passes import MARK, MARKED, EndpointPasses
from hostd.api.auth.proxy_auth import Offer, Shown, drop_tokens
from hostd.api.gateway.custom_domains import host_name_of
from hostd.api.gateway.rate_limit import RateLimits
from hostd.api.gateway.web_access import Credential, EndpointAccess
from hostd.api.gateway.web_browsers import (
    BY_PATH,
    LOCAL_ZONE,
    SHARED,
    Browser,
    Moving,
    Place,
    to_own_origin,
    to_sign_in,
    with_cookie,
)
from hostd.api.gateway.web_leader import WAITING_MAX, Question, WebLeader
from hostd.api.gateway.web_relay import relayed_from
from hostd.clock import Clock
from hostd.config import Config
from hostd.control.access.identities import Identities
from hostd.control.access.known_rights import TIMEOUT_S, KnownRights
from hostd.control.apps.served_models import model_of
from hostd.errors import AuthError, Error, PermissionDeniedError, ResourceExhaustedError, to_problem
from hostd.functions import Scheduler
from hostd.ids import ContainerId, FunctionId
from hostd.peer.pace import FailedSignIns

ENDED = frozenset({"container_exited", "out_of_memory"})
"""Errors that are a broken upstream to a client of HTTP."""
_LABEL_IN_PATH = re.compile(rf"{BY_PATH}([^/?]*)")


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
    browser: Browser | None
    container_id: str = ""
    """The host that was reached knows that the request comes from this container."""
    port_label: str = ""
    """The request has arrived at the own port of the endpoint with this label."""

    @classmethod
    def of(cls, request: web.BaseRequest, browser: Browser | None, *, is_repeat: bool) -> Head:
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
            browser=browser,
        )


class Admitted(msgspec.Struct, frozen=True, tag="admitted"):
    """Where a request goes."""

    reference: FunctionId
    target: str
    """Path and query as the app sees them."""
    prefix: str
    """What was taken off the path."""
    shown: Credential | None
    """What has admitted it, if the endpoint is private."""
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


Decision = Admitted | Answered | Moving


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
        self._access = EndpointAccess(rights.identities, dispatcher)
        self._admit = Question("web.admit", Head, Decision, self._decide)
        self._holds = Question("web.holds", Shown, bool, self._holds_here)
        self._opens = Question("web.opens", Credential, bool, self._access.opens)
        leader.offer(self._opens)
        leader.offer(self._admit)
        leader.offer(self._holds)

    async def admit(self, head: Head) -> Decision:
        """Return the leader's decision; ConnectionError if there is no leader."""
        return await self._leader.ask(self._admit, head)

    def claim(self, shown: Shown | Credential | None) -> TokenClaim | None:
        """Return what must hold while a request that a credential has admitted is open."""
        return None if shown is None else TokenClaim(self, shown)

    async def holds(self, shown: Shown | Credential) -> bool:
        """Ask the leader about a credential. Without one, go by this host's recent copy."""
        if isinstance(shown, Shown):
            return await self._ask_or_look_up(self._holds, shown)
        return await self._ask_or_look_up(self._opens, shown)

    async def _ask_or_look_up[Q](self, question: Question[Q, bool], shown: Q) -> bool:
        try:
            return await self._leader.ask_once(question, shown, timeout_s=TIMEOUT_S)
        except Error:
            return not self._rights.are_too_old and await question.answer(shown)

    async def _holds_here(self, shown: Shown) -> bool:
        return await shown.holds(self._identities)

    async def _decide(self, head: Head) -> Decision:
        place = self._find(head)
        if isinstance(place, Answered):
            return place
        endpoint = place.endpoint
        environment = endpoint.pool.function.environment
        if model_of(endpoint):  # Its engine has routes that not every user may call.
            return plain(403, "a model answers at the lab's address; hostctl model list shows it")
        if head.environment not in (None, environment):
            return plain(403, "code in containers reaches the endpoints of its own environment")
        if head.browser is not None and head.browser.is_service_worker and not place.own_name:
            # It could read the addresses of other apps' tabs, and answer in their place.
            return plain(403, "a service worker needs an endpoint with a host name of its own")
        shown = None
        if endpoint.spec.requires_proxy_auth:
            decision = await self._let_in(head, place)
            if not isinstance(decision, Credential):
                return decision
            shown = decision
        elif endpoint.spec.kind != "fastapi" and (moved := self._move(head, place)):
            return moved
        if endpoint.pool.queued >= WAITING_MAX:
            raise ResourceExhaustedError(f"{WAITING_MAX} requests wait for {endpoint.name} already")
        if (rate := endpoint.spec.rate_limit) is not None and not head.is_repeat:
            now_us = self._clock.monotonic_us()
            if wait_s := self._rates.take(endpoint.label, rate, now_us=now_us):
                error = ResourceExhaustedError(f"this endpoint takes {rate:g} requests a second")
                return problem(error, retry_after_s=math.ceil(wait_s))
        authorization = head.authorization and self._without_tokens(head.authorization)
        prefix = f"{place.prefix}{MARK}{place.random_part}" if place.random_part else place.prefix
        return Admitted(endpoint.reference, place.target, prefix, shown, authorization)

    def _move(self, head: Head, place: Place) -> Answered | Moving | None:
        """Return what leads a browser that opens a page to the endpoint's own origin, if any."""
        if head.browser is None or not head.browser.is_navigation or head.is_repeat:
            return None
        way = to_own_origin(head.browser, place, self._config.web.domain)
        return Answered(303, headers=way) if isinstance(way, dict) else way

    async def _let_in(self, head: Head, place: Place) -> Credential | Answered | Moving:
        """Return the credential that opens a private endpoint, or what is answered instead."""
        browser = head.browser
        denial: PermissionDeniedError | None = None
        for credential in await self._credentials_of(head, place):
            try:
                is_known = self._access.is_known_to_open(credential)
                if not (is_known or await self._access.look_up(credential)):
                    continue
            except PermissionDeniedError as error:
                denial = error
                continue
            is_link = credential.kind == "pass" and not credential.site
            if not (is_link and browser is not None and browser.is_navigation):
                return credential
            if moved := self._move(head, place):
                return moved
            passes = EndpointPasses(self._identities, credential.app_id, credential.label)
            if headers := with_cookie(browser, place, passes):
                return Answered(303, headers=headers)
        if denial is None:
            await head.offer.note_as_wrong(self._sign_ins)
        if browser is not None and browser.web_ui:
            return Answered(303, headers=to_sign_in(browser, place))
        if denial is not None:
            return _refusal(denial)
        return _refusal(
            AuthError(
                "this endpoint is private, and the request has no valid token or link",
                hint="send a token of the API as a bearer token, or a proxy auth token in"
                " Modal-Key and Modal-Secret; requires_proxy_auth=False makes an endpoint public",
            )
        )

    async def _credentials_of(self, head: Head, place: Place) -> list[Credential]:
        endpoint = place.endpoint
        # A link comes first, so that a browser never stays at an address that holds one.
        found = [Credential.of(endpoint, "pass", place.code)] if place.code else []
        found += [Credential.of(endpoint, "token", each) for each in head.offer.tokens]
        if head.browser is not None and place.site and not place.code:
            cookies = head.browser.cookies
            found += [Credential.of(endpoint, "pass", each, place.site) for each in cookies]
        if head.container_id:
            found += await self._credentials_of_code(ContainerId(head.container_id), place)
        return found

    async def _credentials_of_code(self, container: ContainerId, place: Place) -> list[Credential]:
        """A function, job or workspace acts for the person whose code it runs, unlike a sandbox."""
        endpoint, store = place.endpoint, self._identities.store
        if await store.workspaces.running_in(container) is not None:
            return [Credential.of(endpoint, "token", self._identities.workspace_token(container))]
        if self._dispatcher.has_container(container):
            function = self._dispatcher.function_of(container)
            if function.spec.restrict_access:
                return []
            author, environment = self._dispatcher.author_of(container), function.environment
        else:
            attempt = await store.jobs.attempt(container)
            if attempt is None or (job := await store.jobs.get(attempt.job_id)) is None:
                return []
            author, environment = job.owner, job.environment
        is_near = environment == endpoint.pool.function.environment
        return [Credential.of(endpoint, "code", author)] if is_near else []

    def _without_tokens(self, authorization: list[str]) -> list[str]:
        headers = CIMultiDict([("Authorization", each) for each in authorization])
        drop_tokens(self._identities, self._credentials, headers)
        return list(headers.values())

    def _find(self, head: Head) -> Place | Answered:
        domain, path, name = self._config.web.domain, head.raw_path, head.host_name
        if not path.startswith("/"):
            return plain(400, "the request names no path")
        path = _with_one_slash(path)
        if head.port_label:
            port = head.browser.port if head.browser is not None else ""
            return self._at_own_origin(head, head.port_label, path, f"{name}{port}")
        if "." in name and self._config.web.allows(name) and self._dispatcher.endpoints.find(name):
            return self._place(name, path, "", name)
        named, _, zone = name.partition(".")
        if domain and zone == domain:
            return self._place(named, path, "", name)
        if zone == LOCAL_ZONE:
            return self._at_own_origin(head, named, path, name)
        return self._by_path(head, path, "")

    def _at_own_origin(self, head: Head, label: str, path: str, own_name: str) -> Place | Answered:
        """The app is at the root there, and below its path too, with which it may be set up."""
        asked = _LABEL_IN_PATH.match(path)
        if asked is None or self._dispatcher.endpoints.find(asked[1]) is None:
            return self._place(label, path, "", own_name)
        if asked[1] != label:  # No other app's page may have this origin.
            return plain(404, f"only the web endpoint {label} answers at this address")
        return self._by_path(head, path, own_name)

    def _by_path(self, head: Head, path: str, own_name: str) -> Place | Answered:
        if not path.startswith(BY_PATH):
            return plain(404, "web endpoints are at /web/<label>/")
        path, question, query = path.partition("?")
        label, slash, rest = path[len(BY_PATH) :].partition("/")
        if not slash and head.follows_redirects:
            return Answered(308, headers={"Location": f"{BY_PATH}{label}/{question}{query}"})
        target = f"/{rest.removeprefix('/')}{question}{query}"
        return self._place(label, target, f"{BY_PATH}{label}", own_name)

    def _place(self, label: str, target: str, prefix: str, own_name: str) -> Place | Answered:
        endpoint = self._dispatcher.endpoints.find(label)
        if endpoint is None:
            return plain(404, f"there is no web endpoint {label}")
        place = _without_mark(Place(endpoint, target, prefix, own_name))
        # The code of a link follows the word with which a browser stays at the shared origin.
        return _without_mark(place) if place.random_part == SHARED else place


def _without_mark(place: Place) -> Place:
    """Take the code of a link, or the site of a cookie, off the beginning of a place's target."""
    if (marked := MARKED.match(place.target)) is None:
        return place
    rest = _with_one_slash(place.target[marked.end() :])
    place = replace(place, target=rest if rest.startswith("/") else f"/{rest}")
    if "." in marked[1]:
        return replace(place, code=marked[1])
    return replace(place, random_part=marked[1])


def _with_one_slash(path: str) -> str:
    """Addresses end with a slash, and programs add both "x" and "/x" to them."""
    return path[1:] if path.startswith("//") else path


def _refusal(error: AuthError | PermissionDeniedError) -> Answered:
    body = msgspec.json.encode(to_problem(error))
    return Answered(error.http_status, body, {"Content-Type": "application/problem+json"})


@dataclass(frozen=True)
class TokenClaim:
    """A credential, in the form that ``OpenAccess`` checks every second."""

    admission: WebAdmission
    shown: Shown | Credential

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
