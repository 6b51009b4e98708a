"""The port of users' web endpoints: has each request admitted, and carries it to its container.

A port of its own, so that no page that a user serves shares an origin with the API or the UI.
Endpoints are at their custom domains, at ``<label>.<web.domain>`` and at ``/web/<label>/``; those
by path share one origin among themselves, so ``web_browsers`` moves a browser to one of its own.

A response that has not begun after ``web.redirect_after_s`` is answered with 303 and an address
where it can be fetched: proxies and browsers give up on requests that are silent for minutes. Such
a request waits PARKED_S for somebody who asks again.
"""

from __future__ import annotations

import asyncio
import re
import ssl
from collections.abc import Coroutine
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

import aiohttp
from aiohttp import web
from msgspec.structs import replace
from multidict import CIMultiDict

from hostd.agent.functions.credentials import ContainerCredentials
from hostd.agent.functions.remote_web import host_named_by
from hostd.agent.functions.web_hub import new_key
from hostd.api.auth.endpoint_passes import MARK, without_codes
from hostd.api.auth.open_access import OpenAccess
from hostd.api.auth.proxy_auth import drop_tokens
from hostd.api.forwarding import SET_BY_HOSTS, Forwarder
from hostd.api.gateway.custom_domains import serve_challenges
from hostd.api.gateway.model_gate import ModelGate
from hostd.api.gateway.web_admission import (
    Admitted,
    Answered,
    Decision,
    Head,
    WebAdmission,
    plain,
    problem,
)
from hostd.api.gateway.web_browsers import BY_PATH, Browsers, Moving, drop_oldest_passes
from hostd.api.gateway.web_exchange import (
    Exchange,
    SmallResponse,
    WebClient,
    forwarded,
    session_of,
    small_request,
)
from hostd.api.gateway.web_leader import LEADERS_MAX, LeaderLostError
from hostd.api.gateway.web_pages import PageRequest
from hostd.api.gateway.web_ports import PROBE, WebPorts, answer_probe
from hostd.api.gateway.web_relay import relayed_container, relayed_from
from hostd.api.gateway.workspace_gate import WorkspaceGate
from hostd.carrier.client import Identity
from hostd.config import Config
from hostd.control.access.identities import Identities
from hostd.errors import ConfigError, Error
from hostd.log import get_logger
from hostd.peer import Cluster
from hostd.peer.certificates import DomainCertificates
from hostd.peer.listener import Listener, stall_limit_of, welcome
from hostd.peer.people import PeopleTLS
from hostd.peer.secured import Securing
from hostd.proxy import body_of, is_websocket, pass_answer, scheme_of, seen_from
from hostd.runtime import Runtime

log = get_logger(__name__)

Coming = asyncio.Task[aiohttp.ClientResponse | SmallResponse | Exception]
RESULT_PARAMETER = "__hostd_request"
PARKED_S = 600.0
SMALL_BYTES = 64 * 1024
"""A body of known length up to this goes out with its head, in one write."""
SHUTDOWN_TIMEOUT_S = 2.0
_PAGE = web.RequestKey("page", PageRequest)
_PREFIX = web.RequestKey("prefix", str)


@dataclass(frozen=True, slots=True)
class Parked:
    """A response that somebody will ask for again."""

    exchange: Exchange
    response: Coming
    timer: asyncio.TimerHandle


class WebServer:
    """Serves the web endpoints of this daemon."""

    def __init__(  # noqa: PLR0913 - one for each part that it uses
        self,
        config: Config,
        cluster: Cluster,
        identities: Identities,
        credentials: ContainerCredentials,
        client: WebClient,
        admission: WebAdmission,
        tls: PeopleTLS,
        certificates: DomainCertificates,
        forwarder: Forwarder,
        workspaces: WorkspaceGate,
        models: ModelGate,
        browsers: Browsers,
        runtime: Runtime,
    ) -> None:
        self._socket = config.web_socket
        self._cluster = cluster
        self._identities = identities
        self._credentials = credentials
        self._admission = admission
        self._tls = tls
        self._certificates = certificates
        self._forwarder = forwarder
        self._workspaces = workspaces
        self._models = models
        self._browsers = browsers
        self._runtime = runtime
        self._config = config
        self._client = client
        self._parked: dict[str, Parked] = {}
        self._access = OpenAccess(identities)
        self._listeners: list[Listener] = []
        self._ports = WebPorts(config.data_dir / "web-ports.json")
        self._tasks: asyncio.TaskGroup | None = None
        server = web.Server(
            self._serve, handler_cancellation=True, access_log=None, auto_decompress=False
        )
        self._runner = web.ServerRunner(server, shutdown_timeout=SHUTDOWN_TIMEOUT_S)
        plain = web.Server(partial(serve_challenges, config, certificates), access_log=None)
        self._challenges = web.ServerRunner(plain, shutdown_timeout=SHUTDOWN_TIMEOUT_S)

    async def run(self) -> None:
        """Carry requests that outlive their connection, until cancelled."""
        async with asyncio.TaskGroup() as self._tasks:
            if self._config.web.custom_domains:
                self._tasks.create_task(self._certificates.follow())
            await asyncio.Event().wait()

    async def start(self) -> None:
        """Listen, when an address is configured.

        Raises:
            ConfigError: the port is taken.
        """
        await self._runner.setup()
        path = self._socket
        path.unlink(missing_ok=True)
        await web.UnixSite(self._runner, str(path)).start()
        path.chmod(0o600)
        if not self._config.web.listen:
            return
        context = await self._tls.context(self._config.web.listen)
        if context is not None and self._config.web.custom_domains:
            await self._certificates.load()
            context = self._certificates.context(context)
            if self._config.web.acme_directory:
                await self._challenges.setup()
                plain = self._config.web.acme_listen
                self._listeners += [await _listen(self._challenges, "web.acme_listen", plain, None)]
        # The carrier speaks TLS with the clients, so that it can take over their long answers.
        secure, address = Securing(self._client.carrier, self._identity), self._config.web.listen
        self._listeners += [await _listen(self._runner, "web.listen", address, context, secure)]
        await self._ports.start(self._listeners[-1], address)

    def _identity(self) -> Identity:
        return Identity("web", {**self._certificates.pems, "": self._tls.pem})

    async def close(self) -> None:
        """Stop listening and end every request."""
        for key in list(self._parked):
            self._drop(key, "hostd stops")
        for listener in self._listeners:
            await listener.close()
        await self._runner.cleanup()
        await self._challenges.cleanup()
        await self._client.close()

    # --- a request ----------------------------------------------------------------------------

    async def _serve(self, request: web.BaseRequest) -> web.StreamResponse:
        """Answer one request; an error before the app's own answer becomes a problem document."""
        if label := self._ports.label_of(request):
            if request.raw_path.startswith(PROBE):
                return answer_probe(request, label)
        elif self._workspaces.takes(request):
            return await self._workspaces.answer(request)
        try:
            if request.body_exists and _is_small(request):
                await request.read()  # In a stranger's time, and before anything is spent on it.
            again = request.query.get(RESULT_PARAMETER)
            for _ in range(LEADERS_MAX - 1 if again is None else 0):
                # No container has seen the request then, and its body is still here.
                with suppress(LeaderLostError):
                    return await self._route(request, again)
            return await self._route(request, again)
        except Error as error:
            log.info(
                "a web request was not answered", path=without_codes(request.path), why=error.text
            )
            return problem(error).response()
        except web.RequestPayloadError:
            return _plain(400, "the body of the request cannot be read")
        except (aiohttp.ClientError, ConnectionError) as error:
            log.info("a web function broke off", path=without_codes(request.path), why=str(error))
            return _plain(502, "the function ended before it answered")

    async def _route(self, request: web.BaseRequest, again: str | None) -> web.StreamResponse:
        """Carry a request, or pass it on to the host that must; ``again`` names a parked one."""
        cluster = self._cluster
        if not cluster.leads:
            if relayed_from(request) is not None:  # The next leader would not know whose it is.
                return _plain(503, "the leader has changed")
            welcome(request, is_signed_in=False)
        if cluster.is_guest:
            return await self._forwarder.forward(request, await cluster.wait_leader(), target="web")
        # A parked response stays on the host that the client has reached first.
        home = host_named_by(again, cluster) if again else None
        if home is not None and relayed_from(request) is None:
            welcome(request, is_signed_in=False)
            return await self._forwarder.forward(request, home, target="web")
        place = await self._admit(request, is_repeat=again is not None)
        if isinstance(place, Moving):
            return await self._ports.move(request, place)
        if isinstance(place, Answered):
            if place.status == 404 and self._models.takes(request):
                return await self._models.answer(request, self._client)
            response = place.response()
            if "Set-Cookie" in place.headers:
                drop_oldest_passes(request, response)
            return response
        request[_PAGE], request[_PREFIX] = PageRequest.of(request), place.prefix
        welcome(request, is_signed_in=place.shown is not None)
        with self._access.during(request, self._admission.claim(place.shown)):
            if again is not None:
                return await self._take_up(request, again)
            if is_websocket(request):
                return await self._websocket(request, place)
            return await self._http(request, place)

    async def _admit(self, request: web.BaseRequest, *, is_repeat: bool) -> Decision:
        label = self._ports.label_of(request)
        browser = self._browsers.describe(request, is_own_port=bool(label))
        head = Head.of(request, browser, is_repeat=is_repeat)
        if label:
            head = replace(head, port_label=label)
        if head.environment is not None:
            head = replace(head, container_id=relayed_container(request))
        place = await self._admission.admit(head)
        # A container may also reach the port itself, where the lab has opened that address to it.
        is_unknown = isinstance(place, Answered) and place.status == 401 and not head.offer.tokens
        if is_unknown and (container_id := self._runtime.container_at(request.remote or "")):
            return await self._admission.admit(replace(head, container_id=container_id))
        return place

    def _exchange(self, request: web.BaseRequest, place: Admitted, small: bytes = b"") -> Exchange:
        page = request[_PAGE]
        session = session_of(request, page.browser_id)
        return Exchange(self._client, place.reference, small, session=session, page=page.role)

    async def _http(self, request: web.BaseRequest, place: Admitted) -> web.StreamResponse:
        headers = _request_headers(self._identities, self._credentials, request, place)
        body, small = await body_of(request), b""
        # Another host's request stays out of its input, so that it can wait for the next leader.
        is_direct = self._cluster.leads and _is_small(request)
        if is_direct and not isinstance(body, aiohttp.StreamReader):
            small = small_request(request.method, place.target, headers, body or b"")
        exchange = self._exchange(request, place, small)
        if small:
            try:
                whole = await exchange.response_within(self._config.web.redirect_after_s or None)
            except BaseException:
                exchange.end("the client has gone")
                raise
            if whole is not None:
                return _whole(request, whole)
        assert self._tasks is not None
        response = self._tasks.create_task(
            _quietly(exchange.request(request.method, place.target, headers, body))
        )
        if small and not exchange.begin().done():
            return self._park(request, exchange, response)
        return await self._answer(request, exchange, response)

    async def _answer(
        self, request: web.BaseRequest, exchange: Exchange, response: Coming
    ) -> web.StreamResponse:
        """Pass the response on, or say where it will be."""
        limit_s = self._config.web.redirect_after_s or None
        try:
            while not response.done():
                await asyncio.wait({response}, timeout=limit_s)
                if not response.done() and request.content.at_eof():
                    return self._park(request, exchange, response)
            result = response.result()
            if isinstance(result, Exception):
                raise await exchange.why() or result
            if isinstance(result, SmallResponse):
                return _whole(request, result)
            async with result:
                return await _pass_on(request, result)
        except BaseException:
            response.cancel()
            exchange.end("the client has gone")
            raise

    # --- responses that take long -----------------------------------------------------------------

    def _park(self, request: web.BaseRequest, exchange: Exchange, response: Coming) -> web.Response:
        key = new_key(self._cluster.host_id)  # The client may ask another host for it.
        timer = asyncio.get_running_loop().call_later(
            PARKED_S, self._drop, key, "nobody asked for the response"
        )
        self._parked[key] = Parked(exchange, response, timer)
        path = request.raw_path.partition("?")[0]
        location = f"{path}?{RESULT_PARAMETER}={key}"
        return web.Response(status=303, headers={"Location": location, "Cache-Control": "no-store"})

    async def _take_up(self, request: web.BaseRequest, key: str) -> web.StreamResponse:
        parked = self._parked.pop(key, None)
        if parked is None:
            return _plain(410, "this response was fetched already, or nobody asked for it in time")
        parked.timer.cancel()
        return await self._answer(request, parked.exchange, parked.response)

    def _drop(self, key: str, reason: str) -> None:
        parked = self._parked.pop(key, None)
        if parked is not None:
            parked.timer.cancel()
            parked.response.cancel()
            parked.exchange.end(reason)

    # --- WebSockets -------------------------------------------------------------------------------

    async def _websocket(self, request: web.BaseRequest, place: Admitted) -> web.StreamResponse:
        exchange = self._exchange(request, place)
        headers = _request_headers(self._identities, self._credentials, request, place)
        is_refused = False
        try:
            container = await exchange.connect()
            assert not isinstance(container, SmallResponse), "only a small request gets one"
            response = await container.pass_on(request, place.target, headers)
            is_refused = not response.prepared
            return response
        finally:
            if not is_refused:  # The call of a refusal ends by itself.
                exchange.end("the client has gone")


async def _listen(
    runner: web.ServerRunner,
    setting: str,
    address: str,
    context: ssl.SSLContext | None,
    secure: Securing | None = None,
) -> Listener:
    assert runner.server is not None, "not set up"
    listener = Listener(runner.server, context, secure)
    try:
        await listener.start(address)
    except OSError as error:
        flag = "--" + setting.replace(".", "-").replace("_", "-")
        raise ConfigError(
            f"{setting} {address} cannot be used: {error.strerror}",
            hint=f"another program has this port: choose another with {flag}",
        ) from error
    return listener


async def _quietly(
    coming: Coroutine[Any, Any, aiohttp.ClientResponse | SmallResponse],
) -> aiohttp.ClientResponse | SmallResponse | Exception:
    """A task's result, or its error as a value: the task group must not hear of it."""
    try:
        return await coming
    except Exception as error:  # noqa: BLE001 - raised again by whoever waits for the response
        return error


def _is_small(request: web.BaseRequest) -> bool:
    """Whether all of it may wait here and go to the container at once."""
    if request.method == "HEAD" or "Expect" in request.headers:
        return False
    return not request.body_exists or 0 < (request.content_length or 0) <= SMALL_BYTES


def _request_headers(
    identities: Identities,
    credentials: ContainerCredentials,
    request: web.BaseRequest,
    place: Admitted,
) -> CIMultiDict[str]:
    headers = forwarded(request.headers, SET_BY_HOSTS)
    if not request.body_exists and request.method not in aiohttp.ClientRequest.GET_METHODS:
        headers.setdefault("Content-Length", "0")  # A host that passes the request on adds it too.
    if headers.popall("Authorization", None):
        headers.extend([("Authorization", each) for each in place.authorization])
    drop_tokens(identities, credentials, headers)
    headers["X-Forwarded-For"] = "127.0.0.1" if relayed_from(request) else seen_from(request)
    headers["X-Forwarded-Proto"] = scheme_of(request)
    headers.setdefault("X-Forwarded-Host", request.headers.get("Host", ""))
    headers.popall("X-Forwarded-Prefix", None)
    if place.prefix:
        headers["X-Forwarded-Prefix"] = place.prefix
    return headers


async def _pass_on(request: web.BaseRequest, answer: aiohttp.ClientResponse) -> web.StreamResponse:
    """The app's response to the client, piece by piece."""
    headers = forwarded(answer.headers)
    _adapt(request, headers)
    if 0 < (answer.content_length or 0) <= SMALL_BYTES and request.method != "HEAD":
        body = await answer.read()
        return web.Response(status=answer.status, reason=answer.reason, headers=headers, body=body)
    return await pass_answer(request, answer, headers, stall_s=stall_limit_of(request))


def below_prefix(location: str, prefix: str, host: str) -> str:
    """Return where a redirect leads, for an app that does not know the prefix of its path."""
    found = re.fullmatch(rf"((?:https?:)?//{re.escape(host)})?(/(?!/).*)", location, re.IGNORECASE)
    if found is None or found[2].startswith(BY_PATH):
        return location
    return f"{found[1] or ''}{prefix}{found[2]}"


def _adapt(request: web.BaseRequest, headers: CIMultiDict[str]) -> None:
    """Fit the headers of an app's response to the way by which its request has come."""
    if (prefix := request[_PREFIX]) and "Location" in headers:
        headers["Location"] = below_prefix(headers["Location"], prefix, request.host)
    if cookie := request[_PAGE].new_cookie:
        headers.add("Set-Cookie", cookie)
    # This keeps a page from telling others the secret part of its path (``web_browsers``).
    if MARK in request.raw_path and headers.get("Referrer-Policy") != "no-referrer":
        headers["Referrer-Policy"] = "origin"


def _whole(request: web.BaseRequest, small: SmallResponse) -> web.Response:
    _adapt(request, small.headers)
    return web.Response(
        status=small.status, reason=small.reason, headers=small.headers, body=small.body
    )


def _plain(status: int, text: str) -> web.Response:
    return plain(status, text).response()
