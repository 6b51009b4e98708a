"""The route for the log of any work, as JSON lines.

The leader finds the work and checks the reader's rights. For lasting work it then refers back to
the host that the reader has reached, so the lines do not pass through the leader.
"""

from __future__ import annotations

import asyncio
import math
import re
from collections.abc import Callable
from contextlib import aclosing, suppress
from functools import partial

import msgspec
from aiohttp import web

from hostd.api.auth.admission import is_from_host
from hostd.api.auth.names import requested_work
from hostd.api.auth.ownership import is_exempt
from hostd.api.auth.redaction import may_see_call
from hostd.api.auth.work_access import check_work
from hostd.api.forwarding import ITSELF, REFER, Forwarder, Referral, wants_referral
from hostd.api.route import IS_LEADERLESS, LEADER_TO_ASK, LINES, V1, line_of, route, start_lines
from hostd.api.routes.calls import number_of
from hostd.clock import Clock
from hostd.control.hosts.host_client import HERE
from hostd.control.images.build_history import BuildHistory
from hostd.control.work import logs
from hostd.control.work.index import WorkIndex
from hostd.control.work.logs import LogReader
from hostd.errors import Error, NotFoundError
from hostd.ids import HostId
from hostd.model import LogLine
from hostd.runtime.logs.logread import Lines
from hostd.shared.log_prefixes import prefix
from hostd.shared.terminal_text import harmless_output
from hostd.store import Store

TAIL_DEFAULT = 100
TAIL_MAX = 1_000_000
LINES_AT_ONCE = 1_000
CATCH_UP_S = 2.0
"""If this host's copy of the state is not current within this time, the leader reads the log."""
_COLOURS = re.compile(r"\x1b\[[0-9;:]*[mK]")
_OPEN_WITHOUT_RECORD = re.compile(r"(ap|fc|fu|ct|bd)-(?!w)")
"""Logs that operators may read even if the leader has no record of their work, because that has
expired, or comes back with its client. The ids of private containers begin with ``ct-w``."""


async def _log_id(index: WorkIndex, request: web.Request, ref: str) -> str | None:
    """Return the id of the log that the caller means and may read; None if it has not begun."""
    if HERE in request.headers and is_from_host(request):  # The leader asks for this host's part.
        return ref
    try:
        work = await requested_work(index, request, ref)
    except NotFoundError:
        if _OPEN_WITHOUT_RECORD.match(ref) and is_exempt(request):
            return ref
        raise
    await check_work(index, request, work, "see")
    return await index.kind_of(work).log_id(work)


async def _ask_leader(
    log_reader: LogReader, forwarder: Forwarder, request: web.Request, leader: HostId
) -> web.StreamResponse | str:
    """Return the id of the log that this host may read for the caller, or the leader's answer."""
    answer = await forwarder.answer_or_referral(request, leader, offer=ITSELF)
    if not isinstance(answer, Referral):
        return answer
    with suppress(Error):
        await log_reader.store.barrier(timeout_s=CATCH_UP_S)
        return answer.path.rpartition("/")[2]
    return await forwarder.forward(request, leader)


@route(
    "GET /logs/{id}",
    public=True,
    without_leader=True,
    asks_leader=True,
    reply=LogLine,
    media=LINES,
    query=(
        ("tail", "how many of the last lines"),
        ("follow", "1: go on with new lines"),
        ("since_us", "only lines from then on"),
        ("resumed", "1: following again after a break, so wait for work that comes back"),
        ("until_us", "only lines until then, that moment included; following ends then"),
        ("text", "only lines that contain this, in any case"),
        ("rank", "of a job with several nodes: only the lines of this rank"),
        ("format", "text: only what was written, as a plain file"),
    ),
)
async def read_logs(
    store: Store,
    index: WorkIndex,
    log_reader: LogReader,
    builds: BuildHistory,
    forwarder: Forwarder,
    clock: Clock,
    request: web.Request,
    ref: str,
) -> web.StreamResponse:
    """Read or follow logs.

    The answer has the last ``tail`` lines, then new ones while ``follow`` is 1. The log of a call
    includes the lines of its nested calls.
    """
    wanted = Lines(
        count=number_of(request, "tail", TAIL_DEFAULT, TAIL_MAX),
        since_us=number_of(request, "since_us", 0, 2**62),
        until_us=number_of(request, "until_us", 0, 2**62) or None,
        text=request.query.get("text", ""),
    )
    # The key is removed, because this host may lead when the request is repeated.
    if leader := request.pop(LEADER_TO_ASK, None):
        log_id = await _ask_leader(log_reader, forwarder, request, HostId(leader))
    else:
        log_id = await _log_id(index, request, ref) or web.Response(content_type=LINES)
    if not isinstance(log_id, str):
        return log_id
    is_offered = wants_referral(request) and request.headers[REFER] == ITSELF
    if is_offered and await log_reader.is_readable_anywhere(log_id):
        return Referral(HostId(""), f"{V1}/logs/{log_id}", "").response()
    by_id = request.rel_url.with_path(f"{V1}/logs/{log_id}").with_query(request.query)
    if HERE not in request.headers and (host_id := builds.other_host_of(log_id)):
        return await forwarder.forward(request, host_id, path=str(by_id))
    for_others = str(by_id.update_query(follow=0).without_query_params("format"))
    is_part = HERE in request.headers and is_from_host(request)
    body = await request.read() if is_part else b""
    now_us = clock.wall_us()
    query = logs.LogQuery(
        ref=log_id,
        lines=wanted,
        follow=request.query.get("follow") == "1" and (wanted.until_us or math.inf) > now_us,
        is_resumed=request.query.get("resumed") == "1",
        rank=number_of(request, "rank", 0, 2**31) if "rank" in request.query else None,
        path_for_others=None if HERE in request.headers else for_others,
        is_from_host=is_part,
        call_ids=msgspec.json.decode(body, type=list[str]) if body else (),
        may_see=partial(may_see_call, request),
    )
    needs_new_lines = query.follow and IS_LEADERLESS in request
    if needs_new_lines and await log_reader.attempt_logs.find_log(log_id) is None:
        raise log_reader.cluster.no_leader_error()  # The lines of functions go to the leader.
    pages = log_reader.read(query)
    if query.follow and wanted.until_us is not None:
        pages = log_reader.follow_until(query, wanted.until_us, now_us=now_us)
    async with aclosing(pages):
        # The reply begins with the first page: until then an unknown id can be told as such.
        page = await anext(pages, None)
        is_text = request.query.get("format") == "text"
        spell: Callable[[LogLine], bytes] = line_of
        if is_text:
            job = await store.jobs.get(log_id)
            spell = partial(_text_of, log_id, is_array=job is not None and bool(job.terms.array))
        response = await (_start_text(request, log_id) if is_text else start_lines(request))
        lines_in_turn = lines_sent = 0
        while page is not None:
            for start in range(0, len(page), LINES_AT_ONCE):
                lines = page[start : start + LINES_AT_ONCE]
                await response.write(b"".join(map(spell, lines)))
                lines_sent += len(lines)
                lines_in_turn += len(lines)
                if lines_in_turn >= LINES_AT_ONCE:  # A write to a quick client never gives way.
                    lines_in_turn = 0
                    await asyncio.sleep(0)
            page = await anext(pages, None)
    if is_text and lines_sent == TAIL_MAX:
        await response.write(f"hostd: these are the last {TAIL_MAX:,} lines\n".encode())
    await response.write_eof()
    return response


async def _start_text(request: web.Request, log_id: str) -> web.StreamResponse:
    name = re.sub(r"[^\w-]", "_", log_id, flags=re.ASCII)
    headers = {
        "Cache-Control": "no-store",
        "Content-Type": "text/plain; charset=utf-8",
        "Content-Disposition": f'attachment; filename="{name}.log"',
        "X-Content-Type-Options": "nosniff",
    }
    response = web.StreamResponse(headers=headers)
    await response.prepare(request)
    return response


def _text_of(log_id: str, line: LogLine, *, is_array: bool) -> bytes:
    """Return a line without escape sequences, since a colleague may print it in a terminal."""
    is_named = log_id.startswith("ap-") or (log_id.startswith("fc-") and line.call_id != log_id)
    marks = prefix(msgspec.to_builtins(line), task=is_array, function=is_named)
    return f"{_COLOURS.sub('', harmless_output(marks + line.text))}\n".encode(errors="replace")
