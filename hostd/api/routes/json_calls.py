"""Routes that call deployed functions with JSON or CBOR, for clients in any language."""

from __future__ import annotations

import asyncio

import msgspec
from aiohttp import web
from msgspec.structs import replace

from hostd.api import cbor
from hostd.api.auth.admission import RequestId, owner_of
from hostd.api.auth.ownership import check_access
from hostd.api.route import V1, decode_body, reply, route
from hostd.api.routes.calls import number_of
from hostd.control.access import things
from hostd.control.apps.app_names import deployed_app
from hostd.control.apps.json_calls import JSONCalls
from hostd.errors import InvalidError
from hostd.functions.durable import DurableCalls
from hostd.ids import CallId
from hostd.model import JSONCall, JSONResult
from hostd.runner.envelope import JSON_MAGIC
from hostd.store import Store

WAIT_S_MAX = 55
"""Proxies commonly give up after 60 s."""


@route("POST /call/{environment}/{app}/{function}", public=True, request=JSONCall, reply=JSONResult)
async def call_function(
    store: Store,
    durable: DurableCalls,
    json_calls: JSONCalls,
    request: web.Request,
    request_id: RequestId,
) -> web.Response:
    """Call a deployed function with JSON."""
    path = request.match_info
    app = await deployed_app(store, path["environment"], path["app"], owner_of(request))
    check_access(request, things.of_app(store, app), "see")
    target = json_calls.find_function(app, path["function"])
    try:
        call = await _call_of(request)
        payload = JSON_MAGIC + msgspec.json.encode((call.args, call.kwargs))
    except (RecursionError, UnicodeDecodeError) as error:
        raise InvalidError(f"request: {error}", hint="send UTF-8, nested less deeply") from None
    call = replace(call, key=call.key or request_id or None)
    call_id = await json_calls.spawn(target, call, payload, owner_of(request))
    return await _answer(store, durable, json_calls, request, call_id, call.wait_s)


async def _call_of(request: web.Request) -> JSONCall:
    body = await request.read()
    if body and request.content_type == cbor.MEDIA:
        body = await asyncio.to_thread(cbor.as_json, body)
    return await decode_body(request, body, JSONCall) if body else JSONCall()


@route(
    "GET /calls/{id}/result",
    public=True,
    reply=JSONResult,
    query=(("wait_s", "whole seconds to wait for it, 55 at most"),),
    role="user",
)
async def show_result(
    store: Store, durable: DurableCalls, json_calls: JSONCalls, request: web.Request, call_id: str
) -> web.Response:
    """The result of a call that was made with JSON."""
    wait_s = number_of(request, "wait_s", 0, WAIT_S_MAX)
    return await _answer(store, durable, json_calls, request, CallId(call_id), wait_s)


async def _answer(
    store: Store,
    durable: DurableCalls,
    json_calls: JSONCalls,
    request: web.Request,
    call_id: CallId,
    wait_s: float,
) -> web.Response:
    async with durable.watch([call_id]) as changed:
        row = await store.calls.find(call_id)
        check_access(request, things.of_call(store, json_calls.dispatcher, row), "see")
        if wait_s and not row.ended_at_us:
            await changed(wait_s)
            row = await store.calls.find(call_id)
    outcome, status = await json_calls.result_of(row), 200 if row.ended_at_us else 202
    accepted = request.headers.get("Accept", "*/*")
    if cbor.MEDIA in (request.content_type if accepted == "*/*" else accepted):
        body = await asyncio.to_thread(cbor.encode, outcome, await json_calls.returns_of(row))
        response = web.Response(body=body, status=status, content_type=cbor.MEDIA)
    else:
        response = reply(outcome, status=status)
    response.headers["Location"] = f"{V1}/calls/{call_id}/result"
    return response
