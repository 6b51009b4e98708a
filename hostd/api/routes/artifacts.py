"""Routes for the files of calls: from containers, for users, and by signed links for anybody."""

from __future__ import annotations

import hmac
from urllib.parse import urlencode

from aiohttp import web

from hostd.api.auth import owner_rules
from hostd.api.auth.admission import OPEN_ACCESS, caller_of, standing_of
from hostd.api.auth.border import own_call, unguarded
from hostd.api.route import V1, body_of, route
from hostd.api.routes.job_files import send_file
from hostd.api.services import services_of
from hostd.control.access.standing import Standing
from hostd.control.apps import artifacts
from hostd.control.apps.calls import find_call
from hostd.control.services import Services
from hostd.control.work import job_files
from hostd.errors import NotFoundError, PermissionDeniedError
from hostd.fs import Node
from hostd.fs.tree import blob_file
from hostd.model import ArtifactInfo, ArtifactLink, ArtifactLinkRequest, NewArtifacts
from hostd.peer.listener import welcome
from hostd.store.job_records import JobRow

_PATH = ("path", "as the list has it")


@route(
    "POST /artifacts", request=NewArtifacts, containers=unguarded, event="attached files to a call"
)
async def add_artifacts(services: Services, request: web.Request) -> web.Response:
    """From a container: attach files to the calls that it works on.

    A container reaches only the calls whose inputs it has.
    """
    if (caller := caller_of(request)) is None:
        raise PermissionDeniedError("only containers add artifacts", hint="write to $HOSTD_OUTPUT")
    await artifacts.add(services, caller, await body_of(request, NewArtifacts))
    return web.Response(status=204)


async def _job(services: Services, ref: str) -> tuple[JobRow, int | None] | None:
    """The job and index that an id names. What it wrote to ``$HOSTD_OUTPUT`` are its artifacts."""
    try:
        return await services.store.jobs.find(ref)
    except NotFoundError:
        return None


async def _file(services: Services, call_id: str, path: str) -> Node:
    found = await _job(services, call_id)
    if found is not None and not found[0].terms.function_id:
        return await job_files.one_file(services, *found, path, outputs=True)
    return blob_file(await services.store.artifacts.blob(call_id, path), 0)


async def _call_id(request: web.Request) -> str:
    """The whole one. Files outlast the history of their call, which a lost leader takes along."""
    services, ref = services_of(request), request.match_info["id"]
    if await services.store.artifacts.has_call(ref):
        return ref
    if (found := await _job(services, ref)) is not None:
        job, index = found
        return job.id if index is None else job.task_id(index)
    return (await find_call(services, ref)).id


@route("GET /calls/{id}/artifacts", containers=own_call)
async def list_artifacts(services: Services, request: web.Request) -> list[ArtifactInfo]:
    """List the files of a call."""
    call_id = await _call_id(request)
    found = await _job(services, call_id)
    if found is None or found[0].terms.function_id:
        return await services.store.artifacts.of_call(call_id)
    return [
        ArtifactInfo(path=path, size_bytes=node.size, created_at_us=node.mtime_ns // 1_000)
        for path, node, _ in filter(
            lambda each: each.is_file, await job_files.entries(services, *found, outputs=True)
        )
    ]


@route(
    "GET /calls/{id}/artifacts/file",
    media="application/octet-stream",
    query=(_PATH,),
    role="user",
    containers=own_call,
    rule=owner_rules.call_owner,
)
async def read_artifact(request: web.Request) -> web.StreamResponse:
    """Download a file of a call."""
    return await _send(request, await _call_id(request), request.query.get("path", ""))


@route(
    "POST /calls/{id}/artifacts/links",
    request=ArtifactLinkRequest,
    rule=owner_rules.call_owner,
    event="published a file of call {}",
)
async def link_artifact(services: Services, request: web.Request) -> ArtifactLink:
    """Make a public link to a file of a call."""
    call_id = await _call_id(request)
    wanted = await body_of(request, ArtifactLinkRequest)
    await _file(services, call_id, wanted.path)
    until_us = services.clock.wall_us() + wanted.expires_s * 1_000_000
    standing = standing_of(request, "user")
    until_us = min(until_us, standing.ends_at_us or until_us)
    fields = {"path": wanted.path, "until_us": str(until_us)}
    fields |= {} if standing.is_lasting else {"by": standing.text}
    signature = services.sealer.sign("artifact", call_id, *fields.values())
    query = urlencode(fields | {"signature": signature})
    return ArtifactLink(path=f"{V1}/artifacts/{call_id}?{query}", ends_at_us=until_us)


@route(
    "GET /artifacts/{id}",
    media="application/octet-stream",
    query=(
        _PATH,
        ("until_us", "when the link expires"),
        ("by", "with whose access it ends"),
        ("signature", "of the link"),
    ),
    public=True,
)
async def read_linked_artifact(
    services: Services, request: web.Request, call_id: str
) -> web.StreamResponse:
    """Download a file of a call by its public link."""
    path, until_us, by, given = (
        request.query.get(key, "") for key in ("path", "until_us", "by", "signature")
    )
    signature = services.sealer.sign("artifact", call_id, path, until_us, *filter(None, [by]))
    is_signed = given.isascii() and hmac.compare_digest(given, signature) and until_us.isdecimal()
    standing = Standing.parse(by if is_signed else "")
    is_good = is_signed and int(until_us) >= services.clock.wall_us()
    if not is_good or not await standing.holds(services):
        raise PermissionDeniedError("the link is wrong or has expired", hint="ask for a new one")
    welcome(request, is_signed_in=False)
    with request.app[OPEN_ACCESS].during(request, standing):
        return await _send(request, call_id, path)


async def _send(request: web.Request, call_id: str, path: str) -> web.StreamResponse:
    return await send_file(request, path, await _file(services_of(request), call_id, path))
