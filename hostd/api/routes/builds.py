"""Routes that build images; the reply is the build's log as it grows."""

from __future__ import annotations

import base64
import binascii
from contextlib import aclosing

import msgspec
from aiohttp import web

from hostd.api.auth.admission import caller_of, owner_of
from hostd.api.auth.sandbox_border import plain_build
from hostd.api.route import LINES, V1, Route, body_of, line_of, reply, reply_list, start_lines
from hostd.api.routes.calls import LIMIT_DEFAULT, LIMIT_MAX, number_of
from hostd.api.services import services_of
from hostd.build import Build
from hostd.control.images import build_history
from hostd.control.images.builds import with_own_cache, with_secrets
from hostd.errors import InvalidError
from hostd.ids import BuildId
from hostd.model import AgentAnswer, BuildEvent, BuildRequest
from hostd.model.builds import BuildInfo
from hostd.runtime.placed import Requester


async def build_image(request: web.Request) -> web.StreamResponse:
    """POST /api/v1/builds: JSON lines of BuildEvent; identical builds at once share one log."""
    services = services_of(request)
    wanted = await body_of(request, BuildRequest)
    if caller_of(request) is not None:
        wanted = msgspec.structs.replace(wanted, shares_packages=False)
    requester = Requester(owner_of(request), parent=caller_of(request) or "")
    wanted = with_own_cache(await with_secrets(services, wanted), requester.owner)
    build = services.builder.build(wanted, requester)
    return await follow(request, build)


async def list_builds(request: web.Request) -> web.Response:
    """GET /api/v1/builds."""
    limit = number_of(request, "limit", LIMIT_DEFAULT, LIMIT_MAX)
    return reply_list(await build_history.list_builds(services_of(request), limit=limit))


async def show_build(request: web.Request) -> web.Response:
    """GET /api/v1/builds/{id}."""
    return reply(await build_history.find_build(services_of(request), request.match_info["id"]))


async def answer_for_agent(request: web.Request) -> web.Response:
    """POST /api/v1/builds/{id}/agent: for a step with ``RUN --mount=type=ssh``."""
    build = services_of(request).builder.find(BuildId(request.match_info["id"]))
    answer = await body_of(request, AgentAnswer)
    try:
        message = base64.b64decode(answer.message, validate=True)
    except binascii.Error as error:
        raise InvalidError("message is no base64") from error
    build.agents.answer(answer.seq, message)
    return web.Response(status=204)


async def follow(request: web.Request, build: Build) -> web.StreamResponse:
    """Answer with a build's log as it grows."""
    response = await start_lines(request, {"Hostd-Build": build.id})
    # Closed at once when the client goes: a build goes on only while somebody reads its log.
    async with aclosing(build.events()) as events:
        async for event in events:
            await response.write(line_of(event))
    await response.write_eof()
    return response


ROUTES = (
    Route(
        "GET",
        V1 + "/builds",
        list_builds,
        "List builds that ran a step or failed, newest first",
        reply=BuildInfo,
        many=True,
        query=(("limit", "how many, 1,000 at most"),),
    ),
    Route("GET", V1 + "/builds/{id}", show_build, "Show a build", reply=BuildInfo),
    Route(
        "POST",
        V1 + "/builds",
        build_image,
        "Build an image and follow its log",
        request=BuildRequest,
        containers=plain_build,
        reply=BuildEvent,
        media=LINES,
    ),
    Route(
        "POST",
        V1 + "/builds/{id}/agent",
        answer_for_agent,
        "Answer a build step's question to an SSH agent",
        request=AgentAnswer,
    ),
)
