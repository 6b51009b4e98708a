"""Routes for logs: of a container, a call, a job, a function, an app or a build, as JSON lines."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing

import aiohttp
import msgspec
from aiohttp import web

from hostd.api.route import LINES, V1, Route, line_of, start_lines
from hostd.api.routes.calls import number_of
from hostd.api.services import services_of
from hostd.control.hosts.host_client import HERE, session_with
from hostd.control.services import Services
from hostd.control.work import job_logs
from hostd.errors import NotFoundError
from hostd.functions.variants import Reference
from hostd.ids import BuildId, HostId
from hostd.model import LogLine
from hostd.runtime.logs.logread import Lines

TAIL_DEFAULT = 100
TAIL_MAX = 1_000_000
BUILD_PREFIX = "bd-"
LINES_AT_ONCE = 1_000
COMEBACK_S = 10.0
"""For a client to make its app again after a break; it tries at least once a second."""
LOOK_S = 0.2
PEER_TIMEOUT_S = 10.0
"""For another host's part of a log; then it is shown without."""

_decoder = msgspec.json.Decoder(LogLine)


async def _build_lines(services: Services, build_id: str) -> AsyncGenerator[LogLine, None]:
    """The log of one of the last builds, to its end."""
    build = services.builder.find(BuildId(build_id))
    async with aclosing(build.events()) as events:
        async for event in events:
            if event.kind in ("step", "line", "cached"):
                yield LogLine(
                    at_us=event.at_us,
                    container_id=build_id,
                    stream=event.stream if event.kind == "line" else "system",
                    text=event.text,
                )


async def _stored_lines(request: web.Request, ident: str) -> AsyncGenerator[LogLine, None]:
    services = services_of(request)
    tail = number_of(request, "tail", TAIL_DEFAULT, TAIL_MAX)
    since_us = number_of(request, "since_us", 0, 2**62)
    until_us = number_of(request, "until_us", 0, 2**62) or None
    follow = request.query.get("follow") == "1" and until_us is None
    function_id = Reference.parse(ident).function_id if ident.startswith("fu-") else None
    if function_id and HERE not in request.headers:  # Only the leader knows the function's app.
        ident = services.scheduler.definition(function_id).app_id
    if follow:
        await _wait_live(services, ident, is_resumed=since_us > 0)
    return services.logs.read(
        ident,
        tail=tail,
        follow=follow,
        since_us=since_us,
        until_us=until_us,
        text=request.query.get("text", ""),
        function_id=function_id or "",
        elsewhere=await _of_earlier_leaders(request),
    )


async def _wait_live(services: Services, ident: str, *, is_resumed: bool) -> None:
    """Wait for what this scheduler does not have yet; a client that leaves cancels it.

    A spawned call may wait in the store. Other things come back to a new leader with their clients.
    """
    loop = asyncio.get_running_loop()
    until_s = loop.time() + (COMEBACK_S if is_resumed else 0)
    while not services.logs.is_live(ident):
        try:
            if (await services.store.calls.find(ident)).ended_at_us:
                return
        except NotFoundError:
            if loop.time() >= until_s:
                return
        await asyncio.sleep(LOOK_S)


async def _of_earlier_leaders(request: web.Request) -> list[list[LogLine]]:
    """The answers of other hosts that have a part of the log: each wrote it while it led."""
    services = services_of(request)
    peers = services.cluster.peers
    if peers is None or HERE in request.headers:
        return []
    url = f"http://localhost{request.rel_url.update_query(follow=0)}"

    async def ask(host_id: HostId) -> list[LogLine] | None:
        try:
            async with (
                session_with(services, host_id, timeout_s=PEER_TIMEOUT_S) as session,
                session.get(url) as answer,
            ):
                return _decoder.decode_lines(await answer.read())
        except (aiohttp.ClientError, OSError):
            return None  # It has no such log, or has just been lost.

    return [each for each in await asyncio.gather(*map(ask, peers.lab)) if each is not None]


async def _send_job_log(request: web.Request, log: job_logs.JobLog) -> web.StreamResponse:
    services = services_of(request)
    if "rank" in request.query:
        log = log.of_rank(number_of(request, "rank", 0, 2**31))
    wanted = Lines(
        count=number_of(request, "tail", TAIL_DEFAULT, TAIL_MAX),
        since_us=number_of(request, "since_us", 0, 2**62),
        until_us=number_of(request, "until_us", 0, 2**62) or None,
        text=request.query.get("text", ""),
    )
    follow = request.query.get("follow") == "1" and wanted.until_us is None
    pages = job_logs.read(
        services,
        log,
        wanted,
        follow=follow,
        elsewhere=await _of_earlier_leaders(request),
        with_saved=HERE not in request.headers,
    )
    async with aclosing(pages):
        lines: list[LogLine] | None = await anext(pages)
        response = await start_lines(request)
        while lines is not None:
            for start in range(0, len(lines), LINES_AT_ONCE):
                await response.write(b"".join(map(line_of, lines[start : start + LINES_AT_ONCE])))
            lines = await anext(pages, None)
    await response.write_eof()
    return response


async def read_logs(request: web.Request) -> web.StreamResponse:
    """GET /api/v1/logs/{id}: the last ``tail`` lines, then new ones while ``follow`` is 1."""
    ident = request.match_info["id"]
    if (log := await job_logs.find_log(services_of(request), ident)) is not None:
        return await _send_job_log(request, log)
    if ident.startswith(BUILD_PREFIX):
        lines = _build_lines(services_of(request), ident)
    else:
        lines = await _stored_lines(request, ident)
    async with aclosing(lines):
        # The reply begins with the first line: until then an unknown id can be told as such.
        line = await anext(lines, None)
        response = await start_lines(request)
        while line is not None:
            await response.write(line_of(line))
            line = await anext(lines, None)
    await response.write_eof()
    return response


ROUTES = (
    Route(
        "GET",
        V1 + "/logs/{id}",
        read_logs,
        "Read or follow logs",
        reply=LogLine,
        media=LINES,
        query=(
            ("tail", "how many of the last lines"),
            ("follow", "1: go on with new lines"),
            ("since_us", "only lines from then on: to follow again after a break"),
            ("until_us", "only lines until then, that moment included: for earlier pages"),
            ("text", "only lines that contain this, in any case"),
            ("rank", "of a job with several nodes: only the lines of this rank"),
        ),
    ),
)
