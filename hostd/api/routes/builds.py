"""Routes that build images; the reply is the build's log as it grows."""

from __future__ import annotations

import base64
import binascii
import re
from contextlib import aclosing

from aiohttp import web

from hostd.api.auth import owner_rules
from hostd.api.auth.admission import caller_of, owner_of
from hostd.api.auth.names import image_names_for, note_image_owner, warn_of_shadow
from hostd.api.auth.ownership import check_owner
from hostd.api.auth.redaction import build_for
from hostd.api.auth.sandbox_border import new_build
from hostd.api.forwarding import Forwarder, outlast_lead_if
from hostd.api.route import LINES, body_of, line_of, route, start_lines
from hostd.api.routes.calls import LIMIT_DEFAULT, LIMIT_MAX, number_of
from hostd.build import Build, Builder
from hostd.build.service import Mode
from hostd.control.hosts.host_client import HERE
from hostd.control.images.build_history import BuildHistory
from hostd.control.images.build_targets import BuildTargets
from hostd.control.images.builds import of_code, with_own_cache, with_secrets
from hostd.control.lifecycle import Lifecycle
from hostd.errors import InvalidError
from hostd.ids import BuildId
from hostd.model import AgentAnswer, BuildEvent, BuildRequest
from hostd.model.builds import BuildInfo
from hostd.model.images import Dockerfile, From
from hostd.runtime.attachments import Attachments
from hostd.runtime.placed import Requester
from hostd.store import Store


@route(
    "POST /builds",
    public=True,
    grows=True,
    containers=new_build,
    reply=BuildEvent,
    media=LINES,
    query=(
        ("local", "1: answer when a new image is on one host, while its copies are made"),
        ("lookup", "1: fail with the field needs_build, unless the cache has the image"),
    ),
    rule=owner_rules.build,
    event="asked for an image",
)
async def build_image(
    store: Store,
    lifecycle: Lifecycle,
    attachments: Attachments,
    builder: Builder,
    build_targets: BuildTargets,
    request: web.Request,
    wanted: BuildRequest,
) -> web.StreamResponse:
    """Build an image and follow its log.

    One person's identical builds that run at the same time share one log.
    """
    if caller_of(request) is not None:
        wanted = of_code(wanted, owner_of(request))
    requester = Requester(owner_of(request), parent=caller_of(request) or "")
    wanted = with_own_cache(await with_secrets(attachments, wanted), requester.owner)
    names = await image_names_for(request, with_makers=False)
    for ref in _bases_of(wanted):
        note_image_owner(request, names, ref)
    warn_of_shadow(request, names, wanted.name)
    targets = await build_targets.of_work(wanted.work or None, requester.owner)
    build = builder.build(
        wanted,
        requester,
        mode=_mode_of(request),
        targets=targets,
    )
    # Most requests find their image in the cache. They lose nothing by asking the next leader,
    # while here they might wait for the hung disk that has cost this host the lead.
    outlast_lead_if(lifecycle, request, lambda: build.summary.is_news)
    return await follow(request, build)


def _mode_of(request: web.Request) -> Mode:
    if request.query.get("lookup") == "1":
        return Mode.LOOKUP
    is_local = request.query.get("local") == "1"
    return Mode.LOCAL if is_local else Mode.REPLICATED


def _bases_of(wanted: BuildRequest) -> list[str]:
    """Return the images that a recipe starts from, as far as it names them without variables."""
    first = wanted.recipe.steps[0]
    if isinstance(first, Dockerfile):
        return re.findall(r"(?im)^FROM +(?:--\S+ +)?(\S+)", first.text)
    return [first.image] if isinstance(first, From) else []


@route("GET /builds", public=False, query=(("limit", "how many, 1,000 at most"),))
async def list_builds(build_history: BuildHistory, request: web.Request) -> list[BuildInfo]:
    """List builds that ran a step or failed, newest first."""
    limit = number_of(request, "limit", LIMIT_DEFAULT, LIMIT_MAX)
    return [build_for(request, each) for each in await build_history.list_builds(limit=limit)]


@route("GET /builds/{id}", public=False)
async def show_build(build_history: BuildHistory, request: web.Request, ref: str) -> BuildInfo:
    """Show a build."""
    return build_for(request, await build_history.find_build(ref))


@route(
    "POST /builds/{id}/agent",
    public=False,
    request=AgentAnswer,
    event="lent an SSH agent to build {}",
)
async def answer_for_agent(
    build_history: BuildHistory,
    forwarder: Forwarder,
    builder: Builder,
    request: web.Request,
    ref: str,
) -> web.StreamResponse:
    """Answer a build step's question to an SSH agent.

    The step is one with ``RUN --mount=type=ssh``.
    """
    if HERE not in request.headers and (host_id := build_history.other_host_of(ref)):
        return await forwarder.forward(request, host_id, path=request.raw_path)
    build = builder.find(BuildId(ref))
    check_owner(request, build.summary.info.owner, f"build {build.id}")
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
