"""The route for the log of any work, as JSON lines."""

from __future__ import annotations

from contextlib import aclosing

from aiohttp import web

from hostd.api.auth import owner_rules
from hostd.api.route import LINES, line_of, route, start_lines
from hostd.api.routes.calls import number_of
from hostd.control.hosts.host_client import HERE
from hostd.control.work import logs
from hostd.control.work.logs import LogReader
from hostd.model import LogLine
from hostd.runtime.logs.logread import Lines

TAIL_DEFAULT = 100
TAIL_MAX = 1_000_000
LINES_AT_ONCE = 1_000


@route(
    "GET /logs/{id}",
    reply=LogLine,
    media=LINES,
    rule=owner_rules.log_owner,
    query=(
        ("tail", "how many of the last lines"),
        ("follow", "1: go on with new lines"),
        ("since_us", "only lines from then on: to follow again after a break"),
        ("until_us", "only lines until then, that moment included: for earlier pages"),
        ("text", "only lines that contain this, in any case"),
        ("rank", "of a job with several nodes: only the lines of this rank"),
    ),
)
async def read_logs(log_reader: LogReader, request: web.Request, ref: str) -> web.StreamResponse:
    """Read or follow logs.

    The answer has the last ``tail`` lines, then new ones while ``follow`` is 1.
    """
    wanted = Lines(
        count=number_of(request, "tail", TAIL_DEFAULT, TAIL_MAX),
        since_us=number_of(request, "since_us", 0, 2**62),
        until_us=number_of(request, "until_us", 0, 2**62) or None,
        text=request.query.get("text", ""),
    )
    for_others = str(request.rel_url.update_query(follow=0))
    query = logs.LogQuery(
        ref=ref,
        lines=wanted,
        follow=request.query.get("follow") == "1" and wanted.until_us is None,
        rank=number_of(request, "rank", 0, 2**31) if "rank" in request.query else None,
        path_for_others=None if HERE in request.headers else for_others,
    )
    async with aclosing(log_reader.read(query)) as pages:
        # The reply begins with the first page: until then an unknown id can be told as such.
        page = await anext(pages, None)
        response = await start_lines(request)
        while page is not None:
            for start in range(0, len(page), LINES_AT_ONCE):
                await response.write(b"".join(map(line_of, page[start : start + LINES_AT_ONCE])))
            page = await anext(pages, None)
    await response.write_eof()
    return response
