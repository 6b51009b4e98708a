"""The lab's OpenAI-compatible address: ``/v1`` on the port of web endpoints.

A request goes to the app that serves its ``model``, as any web request goes to its function. So it
starts that model, waits for it, and is cancelled when its client leaves. Only the routes of
inference are passed on; an engine's own endpoint is closed (``web_server``).
"""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final
from urllib.parse import urlencode

import aiohttp
import msgspec
from aiohttp import web
from multidict import CIMultiDict

from hostd.api.auth.open_access import OpenAccess
from hostd.api.auth.proxy_auth import PROXY_TOKEN, Offer, Shown, check_proxy_auth
from hostd.api.gateway.model_bodies import (
    BODY_BYTES_MAX,
    is_form,
    prepared,
    read_limited,
    whole_body,
    with_model,
)
from hostd.api.gateway.model_conversations import conversation_of
from hostd.api.gateway.model_refusals import RefusedError, as_json, too_many, unanswered
from hostd.api.gateway.model_routes import (
    FOR_RENAMED_ADAPTERS,
    INFERENCE,
    RESPONSES,
    engine_route,
    model_in_form,
    reading_route,
)
from hostd.api.gateway.model_tokens import TokenCount
from hostd.api.gateway.web_admission import Answered, WebAdmission
from hostd.api.gateway.web_exchange import Exchange, SmallResponse, WebClient, session_of
from hostd.api.gateway.web_leader import (
    LEADERS_MAX,
    Asker,
    LeaderLostError,
    Question,
    WebLeader,
)
from hostd.api.gateway.web_relay import relayed_from
from hostd.control.access.identities import Identities
from hostd.control.apps.served_models import ServedModels, adapters_of
from hostd.control.usage.model_usage import ModelUsage
from hostd.errors import AuthError, Error, NotFoundError, ResourceExhaustedError
from hostd.functions.endpoints import Endpoint
from hostd.ids import FunctionId
from hostd.model.served_models import (
    HEALTH,
    MODELS_PATH,
    ROUTES_BESIDE_V1,
    TOKENIZER_INFO,
    ModelPrompt,
)
from hostd.peer.listener import stall_limit_of, welcome
from hostd.peer.pace import FailedSignIns
from hostd.proxy import Passage, callers, cut_off

REPEAT_AFTER_S: Final = 0.25
"""For a dying engine's port to close after its connections have."""
EVENTS: Final = "text/event-stream"
_PATH: Final = re.compile(MODELS_PATH, re.ASCII)
_PASSED_ON: Final = ("anthropic-version", "anthropic-beta", "X-Request-Id")
_HARMLESS_TYPE: Final = re.compile(r"application/(json|octet-stream)|audio/[a-z0-9.-]+")
"""No browser runs a script from an answer of these types."""


class _Visit(msgspec.Struct, frozen=True):
    """What the leader needs to know to admit a request."""

    environment: str
    offer: Offer
    listed: str | None
    """The name of the model that a request for the list is about, or empty for all of them."""


class _Admitted(msgspec.Struct, frozen=True, tag="admitted"):
    key: Shown
    person: str


class _Wanted(msgspec.Struct, frozen=True):
    environment: str
    model: str | None
    route: str


class _Found(msgspec.Struct, frozen=True, tag="found"):
    model: str
    reference: FunctionId
    renamed: str = ""
    """What the engine must get as ``model``, if the request's own value would miss the adapter."""


class _Engine(msgspec.Struct, frozen=True):
    model: str
    container_id: str


@dataclass(frozen=True)
class _Sending:
    """A request as its engine gets it."""

    wanted: _Wanted
    asker: Asker
    body: bytes | None = None
    """Without a body, the method is GET."""
    session: str = ""
    """The name of its conversation, or the id of the one container that shall get it."""
    query: str = ""


@dataclass
class ModelGate:
    """Answers at that address, on the host that the client has reached.

    The methods ``_admit``, ``_choose`` and ``_engines`` run on the leader.
    """

    models: ServedModels
    usage: ModelUsage
    identities: Identities
    sign_ins: FailedSignIns
    leader: WebLeader
    admission: WebAdmission

    def __post_init__(self) -> None:
        self._access = OpenAccess(self.identities)
        self._admitting = Question("web.admit_model", _Visit, _Admitted | Answered, self._admit)
        self._choosing = Question("web.find_model", _Wanted, _Found | Answered, self._choose)
        self._listing = Question("web.model_engines", _Wanted, list[_Engine], self._engines)
        self.leader.offer(self._listing)
        self.leader.offer(self._admitting)
        self.leader.offer(self._choosing)

    def takes(self, request: web.BaseRequest) -> bool:
        """Return whether a request that is for no web endpoint is for the models."""
        return _PATH.fullmatch(request.path) is not None

    async def answer(self, request: web.BaseRequest, client: WebClient) -> web.StreamResponse:
        """Answer a request that it ``takes``; ``client`` leads into containers."""
        found = _PATH.fullmatch(request.path)
        assert found is not None, request.path
        environment, path, listed = found[1] or "main", found[2], None
        if request.method in ("GET", "HEAD") and path.removeprefix("/v1") == HEALTH:
            return web.Response()  # As at an engine, this needs no key. It wakes no model.
        if request.method == "GET" and f"{path}/".startswith("/v1/models/"):
            listed = path.removeprefix("/v1/models").strip("/")
        try:
            if relayed_from(request) not in (None, environment):
                text = "code in containers reaches the models of its own environment"
                raise RefusedError(403, "permission_denied", text)
            offer = Offer.of(request, request.headers.get("X-Api-Key", ""))
            admitted = await self.leader.ask(self._admitting, _Visit(environment, offer, listed))
            if isinstance(admitted, _Admitted) or admitted.status != 401:
                welcome(request, is_signed_in=True)
            if isinstance(admitted, Answered):
                return admitted.response()
            with self._access.during(request, self.admission.claim(admitted.key)):
                if request.method == "GET" and (route := reading_route(path)):
                    return await self._look_up(request, client, admitted, route)
                if request.method != "POST" or (route := engine_route(path)) is None:
                    reading = f"/v1/models, {RESPONSES}ID, {TOKENIZER_INFO}, {HEALTH}"
                    routes = ", ".join(INFERENCE)
                    text = f"this address has GET {reading} and POST {routes}, and nothing else"
                    raise RefusedError(404, "unknown_url", text)
                return await self._infer(request, client, admitted, route)
        except RefusedError as refusal:
            return refusal.answered().response()

    async def _admit(self, visit: _Visit) -> _Admitted | Answered:
        """Check the key. A request for the list gets its whole response here."""
        try:
            key = await check_proxy_auth(
                self.identities, visit.offer, visit.environment, self.sign_ins
            )
            if visit.listed is not None:
                return self._list(visit.environment, visit.listed)
        except AuthError:
            text = "the API key is missing, wrong or revoked; hostctl model key makes one"
            return RefusedError(401, "invalid_api_key", text).answered()
        except RefusedError as refusal:
            return refusal.answered()
        return _Admitted(key, await self._person_of(key))

    async def _choose(self, wanted: _Wanted) -> _Found | Answered:
        model = wanted.model
        try:
            if model is None:
                model = self._only_model(wanted.environment, wanted.route)
            endpoint = self._find(wanted.environment, model)
        except RefusedError as refusal:
            return refusal.answered()
        adapters = adapters_of(endpoint)
        adapter = adapters.get(model, "")
        is_renamed = any(own == adapter and name != own for name, own in adapters.items())
        if is_renamed and wanted.route not in FOR_RENAMED_ADAPTERS:
            text = f"the engine would not apply the adapter {model!r:.200} at {wanted.route}"
            return RefusedError(400, "invalid_request", text).answered()
        return _Found(model, endpoint.reference, "" if adapter == wanted.model else adapter)

    async def _engines(self, wanted: _Wanted) -> list[_Engine]:
        """Return the running engines of a model, or of all models of an environment."""
        models = self.models.all() if wanted.model is None else self.models.by_name()
        return [
            _Engine(name, container.id)
            for (place, name), endpoint in models.items()
            if place == wanted.environment and wanted.model in (None, name)
            for container in endpoint.pool.containers.values()
            if container.is_ready
        ]

    async def _person_of(self, key: Shown) -> str:
        if pair := PROXY_TOKEN.fullmatch(key.token):
            return await self.identities.store.proxy_tokens.maker_of(pair[1])
        identity = await self.identities.with_token(key.token)
        return "" if identity is None else identity.name

    def _find(self, environment: str, name: str) -> Endpoint:
        models = self.models.by_name()
        if (endpoint := models.get((environment, name))) is None:
            known = ", ".join(sorted(each for place, each in models if place == environment))
            text = f"no model {name!r:.200} is served here; there are: {known or 'none'}"
            raise RefusedError(404, "model_not_found", text)
        return endpoint

    def _only_model(self, environment: str, route: str) -> str:
        """Return the model for a request that names none, as those for a tokenizer often do."""
        names = [name for place, name in self.models.all() if place == environment]
        if len(names) != 1 or route not in (*ROUTES_BESIDE_V1, TOKENIZER_INFO):
            what = "?model=NAME" if route == TOKENIZER_INFO else "the field model"
            raise RefusedError(400, "invalid_request", f"the request needs {what}")
        return names[0]

    def _list(self, environment: str, name: str) -> Answered:
        def described(model: str, endpoint: Endpoint) -> dict[str, object]:
            info = self.models.info(endpoint, origin="")
            created = info.created_at_us // 1_000_000
            return {"id": model, "object": "model", "created": created, "owned_by": info.owner}

        if name:
            return as_json(described(name, self._find(environment, name)))
        models = sorted(self.models.by_name().items())
        data = [described(model, each) for (place, model), each in models if place == environment]
        return as_json({"object": "list", "data": data})

    async def _infer(
        self, request: web.BaseRequest, client: WebClient, admitted: _Admitted, route: str
    ) -> web.StreamResponse:
        body, hides_usage = await whole_body(request), False
        conversation = previous = ""
        if is_form(request, route):
            named = model_in_form(body, request.headers["Content-Type"])
        else:
            named, body, hides_usage = prepared(body, route)
            conversation, previous = conversation_of(body, route)
        wanted = _Wanted(admitted.key.environment, named, route)
        asker, session = _asker(request, admitted.person), session_of(request) or conversation
        if previous and named and reading_route(stored := RESPONSES + previous):
            earlier = _Sending(_Wanted(wanted.environment, named, stored), asker)
            if len(engines := await self.leader.ask(self._listing, earlier.wanted)) > 1:
                session = (await self._find_response(request, client, earlier, engines))[0]
        sending = _Sending(wanted, asker, body, session)
        return await self._ask(
            request, client, sending, person=admitted.person, hides_usage=hides_usage
        )

    async def _look_up(
        self, request: web.BaseRequest, client: WebClient, admitted: _Admitted, route: str
    ) -> web.StreamResponse:
        """Answer a GET. It generates nothing, so it does not count as usage."""
        wanted = _Wanted(admitted.key.environment, request.query.get("model"), route)
        query = urlencode([each for each in request.query.items() if each[0] != "model"])
        sending = _Sending(wanted, _asker(request, admitted.person), query=query and f"?{query}")
        if route == TOKENIZER_INFO:
            return await self._fetch(request, client, sending)
        engines = await self.leader.ask(self._listing, wanted)
        if (answer := (await self._find_response(request, client, sending, engines))[1]) is None:
            text = "no running engine has this response; an engine forgets them when it sleeps"
            raise RefusedError(404, "response_not_found", text)
        return answer

    async def _find_response(
        self, request: web.BaseRequest, client: WebClient, sending: _Sending, engines: list[_Engine]
    ) -> tuple[str, web.Response | None]:
        """Return the engine that has stored a response, and its answer. Only that engine knows."""
        for engine in engines:
            wanted = _Wanted(sending.wanted.environment, engine.model, sending.wanted.route)
            there = replace(sending, wanted=wanted, session=engine.container_id)
            with suppress(RefusedError):
                if (answer := await self._fetch(request, client, there)).status == 200:
                    return engine.container_id, answer
        return "", None

    async def _fetch(
        self, request: web.BaseRequest, client: WebClient, sending: _Sending
    ) -> web.Response:
        sent = await self._send(request, client, sending)
        if isinstance(sent, Answered):
            return sent.response()
        model, exchange, answer = sent
        try:
            async with answer:
                return await _pass_whole(answer, TokenCount(hides_usage=False))
        except (aiohttp.ClientError, ConnectionError) as error:
            raise unanswered(model, await exchange.why() or error) from None
        except BaseException:
            exchange.end("the client has gone")
            raise

    async def try_out(
        self, request: web.BaseRequest, client: WebClient, person: str, wanted: ModelPrompt
    ) -> web.StreamResponse:
        """Stream a model's answer to somebody whom the API has admitted, and count their use."""
        earlier = [
            {"role": role, "content": text}
            for turn in wanted.earlier
            for role, text in (("user", turn.prompt), ("assistant", turn.answer))
        ]
        chat = {
            "model": wanted.model,
            "messages": [*earlier, {"role": "user", "content": wanted.prompt}],
            "stream": True,
            "stream_options": {"include_usage": True},
        }
        asked = _Wanted(wanted.environment, wanted.model, "/v1/chat/completions")
        try:
            self._find(wanted.environment, wanted.model)
            sending = _Sending(asked, _asker(request, person), msgspec.json.encode(chat))
            return await self._ask(request, client, sending, person=person)
        except RefusedError as refusal:
            if refusal.code == "model_not_found":
                raise NotFoundError(str(refusal), hint="hostctl model list shows them") from None
            return refusal.answered().response()

    async def _ask(
        self,
        request: web.BaseRequest,
        client: WebClient,
        sending: _Sending,
        *,
        person: str,
        hides_usage: bool = False,
    ) -> web.StreamResponse:
        sent = await self._send(request, client, sending)
        if isinstance(sent, Answered):
            return sent.response()
        model, exchange, answer = sent
        tokens, is_counted = TokenCount(hides_usage=hides_usage), answer.ok
        try:
            async with answer:
                if answer.content_type == EVENTS:
                    return await _pass_stream(request, answer, tokens)
                return await _pass_whole(answer, tokens)
        except (aiohttp.ClientError, ConnectionError) as error:
            is_counted = False
            raise unanswered(model, await exchange.why() or error) from None
        except BaseException:
            exchange.end("the client has gone")
            raise
        finally:
            if is_counted:
                self.usage.count(
                    person,
                    model,
                    input_tokens=tokens.input_tokens,
                    output_tokens=tokens.output_tokens,
                )

    async def _send(
        self, request: web.BaseRequest, client: WebClient, sending: _Sending
    ) -> tuple[str, Exchange, aiohttp.ClientResponse] | Answered:
        """Return the model's name, and the beginning of its engine's answer.

        An engine that is dying still accepts connections. Inference changes nothing, so a request
        whose connection broke before any answer is sent once more, which reaches the next engine.
        """
        wanted, route = sending.wanted, sending.wanted.route
        method = "GET" if sending.body is None else "POST"
        headers = CIMultiDict({"Content-Type": "application/json", "Host": "localhost"})
        passed = (*_PASSED_ON, "Content-Type") if is_form(request, route) else _PASSED_ON
        headers.update({name: request.headers[name] for name in passed if name in request.headers})
        may_repeat, leaders = True, 1
        while True:
            found = await self.leader.ask(self._choosing, wanted)
            if isinstance(found, Answered):
                return found
            model, body = found.model, sending.body
            if found.renamed and body is not None:
                body = with_model(body, found.renamed)
            exchange = Exchange(
                client, found.reference, session=sending.session, asker=sending.asker
            )
            try:
                answer = await exchange.request(method, route + sending.query, headers, body)
            except BaseException as error:
                exchange.end("the request was given up")
                if isinstance(error, LeaderLostError) and leaders < LEADERS_MAX:
                    leaders += 1
                    continue
                if isinstance(error, ResourceExhaustedError) and "waiting_max" in error.fields:
                    raise too_many(model, error.fields["waiting_max"]) from None
                if not isinstance(error, Error | aiohttp.ClientError | ConnectionError):
                    raise
                if isinstance(error, Error) or not may_repeat:
                    raise unanswered(model, error) from None
                may_repeat = False
                await asyncio.sleep(REPEAT_AFTER_S)
            else:
                assert not isinstance(answer, SmallResponse), "only a small request gets one"
                return model, exchange, answer


def _asker(request: web.BaseRequest, person: str) -> Asker:
    """Those whose keys name nobody take their turns together."""
    return Asker(person or "/", callers.container_of(request))


async def _pass_whole(answer: aiohttp.ClientResponse, tokens: TokenCount) -> web.Response:
    if (body := await read_limited(answer.content)) is None:
        text = f"the answer is over {BODY_BYTES_MAX >> 20} MiB; ask for less at once"
        raise RefusedError(400, "answer_too_large", text)
    tokens.read_whole(body)
    kind = answer.content_type if _HARMLESS_TYPE.fullmatch(answer.content_type) else "text/plain"
    headers = {e: answer.headers[e] for e in ("Retry-After", "X-Request-Id") if e in answer.headers}
    return web.Response(status=answer.status, body=body, content_type=kind, headers=headers)


async def _pass_stream(
    request: web.BaseRequest, answer: aiohttp.ClientResponse, tokens: TokenCount
) -> web.StreamResponse:
    """Pass each event on as it comes. An engine that breaks off becomes an error event."""
    headers = {"Content-Type": EVENTS, "Cache-Control": "no-cache", "X-Accel-Buffering": "no"}
    response = web.StreamResponse(status=answer.status, headers=headers)
    try:
        await response.prepare(request)
        try:
            stall_s = stall_limit_of(request)
            await Passage(request, answer, response, through=tokens, stall_s=stall_s).run()
        except aiohttp.ClientPayloadError:
            error = {"message": "the model's engine ended in the middle of this answer"}
            event = msgspec.json.encode(
                {"type": "error", "error": {**error, "type": "server_error"}}
            )
            await response.write(b"\nevent: error\ndata: %b\n\n" % event)
    except aiohttp.ClientError, ConnectionError:  # The client must not take a part for all.
        cut_off(request)
    return response
