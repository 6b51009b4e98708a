"""Routes for the files of calls: from containers, for users, and by signed links for anybody."""

from __future__ import annotations

import hmac
from dataclasses import dataclass
from urllib.parse import urlencode

from aiohttp import web

from hostd.api.auth import owner_rules
from hostd.api.auth.admission import OPEN_ACCESS, caller_of, standing_of
from hostd.api.auth.border import own_call, unguarded
from hostd.api.downloads import Downloads
from hostd.api.route import V1, body_of, route
from hostd.api.routes.job_files import send_file
from hostd.clock import Clock
from hostd.control.access.identities import Identities
from hostd.control.access.standing import Standing
from hostd.control.apps.artifacts import Artifacts
from hostd.control.apps.calls import Calls
from hostd.control.jobs.job_files import JobFiles
from hostd.errors import NotFoundError, PermissionDeniedError
from hostd.fs import Node
from hostd.fs.tree import blob_file
from hostd.model import ArtifactInfo, ArtifactLink, ArtifactLinkRequest, NewArtifacts
from hostd.peer.listener import welcome
from hostd.store import Sealer, Store
from hostd.store.work.job_records import JobRow

_PATH = ("path", "as the list has it")


@route(
    "POST /artifacts",
    public=False,
    grows=True,
    request=NewArtifacts,
    containers=unguarded,
    event="attached files to a call",
)
async def add_artifacts(artifacts: Artifacts, request: web.Request) -> web.Response:
    """From a container: attach files to the calls that it works on.

    A container reaches only the calls whose inputs it has.
    """
    if (caller := caller_of(request)) is None:
        raise PermissionDeniedError("only containers add artifacts", hint="write to $HOSTD_OUTPUT")
    await artifacts.add(caller, await body_of(request, NewArtifacts))
    return web.Response(status=204)


@dataclass(frozen=True)
class CallFiles:
    """Finds and sends the files of calls. A job's are those that it wrote to ``$HOSTD_OUTPUT``."""

    store: Store
    downloads: Downloads
    job_files: JobFiles
    calls: Calls

    async def whole_id(self, ref: str) -> str:
        """Return a call's id. Its files outlast its history, which a lost leader takes along."""
        if await self.store.artifacts.has_call(ref):
            return ref
        if (found := await self._job(ref)) is not None:
            job, index = found
            return job.id if index is None else job.task_id(index)
        return (await self.calls.find_call(ref)).id

    async def entries(self, call_id: str) -> list[ArtifactInfo]:
        """Return all files of a call."""
        found = await self._job(call_id)
        if found is None or found[0].terms.function_id:
            return await self.store.artifacts.of_call(call_id)
        return [
            ArtifactInfo(path=path, size_bytes=node.size, created_at_us=node.mtime_ns // 1_000)
            for path, node, _ in filter(
                lambda each: each.is_file, await self.job_files.entries(*found, outputs=True)
            )
        ]

    async def file(self, call_id: str, path: str) -> Node:
        """Return one file of a call."""
        found = await self._job(call_id)
        if found is not None and not found[0].terms.function_id:
            return await self.job_files.one_file(*found, path, outputs=True)
        blob = await self.store.artifacts.blob(call_id, path)
        return blob_file(blob, await self.downloads.reader.size_of(blob))

    async def send(self, request: web.Request, call_id: str, path: str) -> web.StreamResponse:
        """Answer a request with one file of a call."""
        return await send_file(self.downloads, request, path, await self.file(call_id, path))

    async def _job(self, ref: str) -> tuple[JobRow, int | None] | None:
        """Return the job and index that an id names, if it names a job."""
        try:
            return await self.store.jobs.find(ref)
        except NotFoundError:
            return None


@route(
    "GET /calls/{id}/artifacts",
    public=True,
    grows=True,
    containers=own_call,
    rule=owner_rules.call_reader,
)
async def list_artifacts(files: CallFiles, ref: str) -> list[ArtifactInfo]:
    """List the files of a call."""
    return await files.entries(await files.whole_id(ref))


@route(
    "GET /calls/{id}/artifacts/file",
    public=True,
    sends_files=True,
    grows=True,
    media="application/octet-stream",
    query=(_PATH,),
    role="user",
    containers=own_call,
    rule=owner_rules.call_reader,
)
async def read_artifact(files: CallFiles, request: web.Request, ref: str) -> web.StreamResponse:
    """Download a file of a call."""
    return await files.send(request, await files.whole_id(ref), request.query.get("path", ""))


@route(
    "POST /calls/{id}/artifacts/links",
    public=False,
    request=ArtifactLinkRequest,
    rule=owner_rules.call_owner,
    event="published a file of call {}",
)
async def link_artifact(
    clock: Clock, sealer: Sealer, files: CallFiles, request: web.Request, ref: str
) -> ArtifactLink:
    """Make a public link to a file of a call."""
    call_id = await files.whole_id(ref)
    wanted = await body_of(request, ArtifactLinkRequest)
    await files.file(call_id, wanted.path)
    until_us = clock.wall_us() + wanted.expires_s * 1_000_000
    standing = standing_of(request, "user")
    until_us = min(until_us, standing.ends_at_us or until_us)
    fields = {"path": wanted.path, "until_us": str(until_us)}
    fields |= {} if standing.is_lasting else {"by": standing.text}
    signature = sealer.sign("artifact", call_id, *fields.values())
    query = urlencode(fields | {"signature": signature})
    return ArtifactLink(path=f"{V1}/artifacts/{call_id}?{query}", ends_at_us=until_us)


@route(
    "GET /artifacts/{id}",
    public=False,
    grows=True,
    media="application/octet-stream",
    query=(
        _PATH,
        ("until_us", "when the link expires"),
        ("by", "with whose access it ends"),
        ("signature", "of the link"),
    ),
    without_token=True,
)
async def read_linked_artifact(
    clock: Clock,
    identities: Identities,
    sealer: Sealer,
    files: CallFiles,
    request: web.Request,
    call_id: str,
) -> web.StreamResponse:
    """Download a file of a call by its public link."""
    path, until_us, by, given = (
        request.query.get(key, "") for key in ("path", "until_us", "by", "signature")
    )
    signature = sealer.sign("artifact", call_id, path, until_us, *filter(None, [by]))
    is_signed = given.isascii() and hmac.compare_digest(given, signature) and until_us.isdecimal()
    standing = Standing.parse(by if is_signed else "")
    is_good = is_signed and int(until_us) >= clock.wall_us()
    if not is_good or not await standing.holds(identities):
        raise PermissionDeniedError("the link is wrong or has expired", hint="ask for a new one")
    welcome(request, is_signed_in=False)
    with request.app[OPEN_ACCESS].during(request, standing):
        return await files.send(request, call_id, path)
