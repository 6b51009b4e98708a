"""Routes for sandboxes and their commands."""

from __future__ import annotations

import asyncio
import functools
import math
import signal
from typing import TYPE_CHECKING

import msgspec
from aiohttp import web

from hostd.agent.entry.interactive import TERMINATED
from hostd.agent.entry.process import LastingCommand
from hostd.api.auth.border import check_environment, unguarded
from hostd.api.auth.sandbox_border import for_code, new_mount, new_process
from hostd.api.auth.unix_identity import check_may_enter
from hostd.api.forwarding import ask_its_host
from hostd.api.reader_address import sandbox_for
from hostd.api.route import V1, Route, body_of, reply, reply_list, whole_number
from hostd.api.services import services_of
from hostd.control.apps.registration import known_image
from hostd.control.hosts.host_client import HERE
from hostd.control.work.sandboxes import (
    end_while_away,
    find_running,
    info_of,
    is_reachable,
    row_of,
    set_tags,
    settled_here,
)
from hostd.errors import ConflictError, InvalidError, NotFoundError
from hostd.ids import is_guest
from hostd.model import (
    Done,
    ImageMountRequest,
    ProcessInfo,
    ProcessRequest,
    SandboxInfo,
    SnapshotReply,
    SnapshotRequest,
    TagsRequest,
)
from hostd.sandbox import Sandbox

if TYPE_CHECKING:
    from collections.abc import Callable

    from hostd.api.problems import Handler

WAIT_S_MAX = 55.0
"""Of one request; clients ask again."""
BASE = V1 + "/sandboxes"
ONE = BASE + "/{id}"
PROCESS = ONE + "/processes/{process}"


async def running_of(request: web.Request) -> Sandbox:
    """The running sandbox that the path names; errors as ``find_running``."""
    sandbox = await find_running(services_of(request), request.match_info["id"])
    await check_may_enter(request, sandbox.id)
    return sandbox


async def process_of(request: web.Request) -> LastingCommand:
    """The command that the path names, also of a sandbox that ended lately."""
    sandbox = services_of(request).agent.find(request.match_info["id"], Sandbox)
    if sandbox is not None:
        await check_may_enter(request, sandbox.id)
    return (sandbox or await running_of(request)).process(request.match_info["process"])


def there(handler: Handler) -> Handler:
    """Let the host on which the sandbox runs, or ran, answer."""

    @functools.wraps(handler)
    async def answer(request: web.Request) -> web.StreamResponse:
        return await ask_its_host(request, request.match_info["id"]) or await handler(request)

    return answer


def granting(record: type[ProcessRequest | ImageMountRequest]) -> Callable[[Handler], Handler]:
    """As ``there``; a guest may have the secrets or the image that the request names."""

    def wrap(handler: Handler) -> Handler:
        @functools.wraps(handler)
        async def answer(request: web.Request) -> web.StreamResponse:
            services = services_of(request)
            ref = request.match_info["id"]
            row = None if HERE in request.headers else await services.store.sandboxes.find(ref)
            if row is not None and is_guest(row.host_id):
                wanted: object = await body_of(request, record)
                if isinstance(wanted, ProcessRequest) and wanted.secrets:
                    await services.guests.extend(row.host_id, row.id, wanted.secrets, ())
                elif isinstance(wanted, ImageMountRequest) and wanted.image_id is not None:
                    image = await known_image(services, wanted.image_id)
                    await services.guests.extend(row.host_id, row.id, (), [image])
            return await there(handler)(request)

        return answer

    return wrap


async def list_sandboxes(request: web.Request) -> web.Response:
    """GET /api/v1/sandboxes."""
    services = services_of(request)
    rows = await services.store.sandboxes.all(ended=request.query.get("all") == "1")
    environment = check_environment(request, request.query.get("environment"))
    app, name = request.query.get("app"), request.query.get("name")
    wanted = [text.partition("=")[::2] for text in request.query.getall("tag", [])]
    return reply_list(
        [
            sandbox_for(services, request, info_of(services, row))
            for row in rows
            if (app is None or row.app == app)
            and environment in (None, row.environment)
            and (name is None or row.name == name)
            and all(row.tags.get(key) == value for key, value in wanted)
        ]
    )


async def show_sandbox(request: web.Request) -> web.StreamResponse:
    """GET /api/v1/sandboxes/{id}."""
    services = services_of(request)
    row = await row_of(services, request.match_info["id"])
    if row.ended_at_us is None and is_reachable(services, row):
        answer = await ask_its_host(request, request.match_info["id"])
        if answer is not None:
            return answer
    sandbox_id = row.id
    sandbox = await settled_here(services, row)
    if sandbox is not None:
        await _wait(sandbox.gone.wait(), request)
        if sandbox.failure is not None or (sandbox.ending and sandbox.container is None):
            await sandbox.gone.wait()  # It does not run, so it is not shown as running.
    info = info_of(services, await row_of(services, sandbox_id))
    return reply(sandbox_for(services, request, info))


async def terminate_sandbox(request: web.Request) -> web.StreamResponse:
    """POST /api/v1/sandboxes/{id}/terminate."""
    services = services_of(request)
    row = await row_of(services, request.match_info["id"])
    sandbox_id = row.id
    if row.ended_at_us is None and not is_reachable(services, row):
        await end_while_away(services, row)
    elif (answer := await ask_its_host(request, request.match_info["id"])) is not None:
        return answer
    sandbox = await settled_here(services, row)
    if sandbox is not None:
        sandbox.end(TERMINATED, "terminated by request", "cancelled")
        await sandbox.gone.wait()
    info = info_of(services, await row_of(services, sandbox_id))
    return reply(sandbox_for(services, request, info))


@there
async def reload_sandbox_volumes(request: web.Request) -> web.Response:
    """POST /api/v1/sandboxes/{id}/reload."""
    services = services_of(request)
    sandbox = await running_of(request)
    count = await sandbox.with_mounts(lambda mounts: mounts.reload(services.attachments))
    return reply(Done(count=count))


async def tag_sandbox(request: web.Request) -> web.Response:
    """PUT /api/v1/sandboxes/{id}/tags."""
    wanted = await body_of(request, TagsRequest)
    return reply(await set_tags(services_of(request), request.match_info["id"], wanted.tags))


@there
async def snapshot_sandbox(request: web.Request) -> web.Response:
    """POST /api/v1/sandboxes/{id}/snapshot."""
    sandbox = await running_of(request)
    wanted = await body_of(request, SnapshotRequest) if await request.read() else SnapshotRequest()
    image = await services_of(request).sandboxes.snapshots.of_files(sandbox, wanted)
    return reply(SnapshotReply(image_id=image), status=201)


@granting(ImageMountRequest)
async def mount_in_sandbox(request: web.Request) -> web.Response:
    """PUT /api/v1/sandboxes/{id}/mounts."""
    services, wanted = services_of(request), await body_of(request, ImageMountRequest)
    sandbox = await running_of(request)
    if wanted.image_id is None:
        await sandbox.with_mounts(lambda mounts: mounts.unmount_image(wanted.path))
    else:
        await services.store.barrier()  # The image may be brand new.
        image = await known_image(services, wanted.image_id)
        await services.fs.prepare_image(image)
        await sandbox.with_mounts(lambda mounts: mounts.mount_image(wanted.path, image))
    return reply(Done(count=1))


# --- its commands ---------------------------------------------------------------------------------


async def _wait(condition: object, request: web.Request) -> None:
    """Wait for as long as ``wait_s`` of the query says; what ends in time is shown as ended."""
    assert asyncio.iscoroutine(condition)
    try:
        wait_s = min(float(request.query.get("wait_s", "0")), WAIT_S_MAX)
        if math.isnan(wait_s):
            raise ValueError(wait_s)
        async with asyncio.timeout(max(wait_s, 0)):
            await condition
    except ValueError:
        condition.close()
        raise InvalidError(f"wait_s is {request.query['wait_s']!r}, expected seconds") from None
    except TimeoutError:
        return


@granting(ProcessRequest)
async def exec_in_sandbox(request: web.Request) -> web.Response:
    """POST /api/v1/sandboxes/{id}/processes."""
    sandbox = await running_of(request)
    services, wanted = services_of(request), await body_of(request, ProcessRequest)
    if wanted.secrets and HERE in request.headers:
        await services.store.barrier()  # They may be brand new.
    env: dict[str, str] = {}
    for secret in wanted.secrets:
        env |= await services.attachments.variables(secret)
    process = await sandbox.exec(msgspec.structs.replace(wanted, env=env | wanted.env))
    return reply(process.info, status=201)


@there
async def show_process(request: web.Request) -> web.Response:
    """GET /api/v1/sandboxes/{id}/processes/{process}."""
    process = await process_of(request)
    await _wait(process.wait(), request)
    return reply(process.info)


@there
async def read_process(request: web.Request) -> web.StreamResponse:
    """GET /api/v1/sandboxes/{id}/processes/{process}/{stream}."""
    process = await process_of(request)
    spool = {"stdout": process.stdout, "stderr": process.stderr}.get(request.match_info["stream"])
    if spool is None:
        raise NotFoundError("a command has the streams stdout and stderr")
    after = whole_number("after", request.query.get("after", "0"))
    response = web.StreamResponse(headers={"Cache-Control": "no-store"})
    response.content_type = "application/octet-stream"
    await response.prepare(request)
    async for piece in spool.read(after):
        await response.write(piece)
    return response


@there
async def write_process(request: web.Request) -> web.Response:
    """POST /api/v1/sandboxes/{id}/processes/{process}/stdin."""
    process = await process_of(request)
    async for piece in request.content.iter_any():
        if not await process.write(piece):
            raise ConflictError(f"command {process.id} does not read its input (any more)")
    if request.query.get("eof") == "1":
        await process.write_eof()
    return reply(process.info)


@there
async def signal_process(request: web.Request) -> web.Response:
    """POST /api/v1/sandboxes/{id}/processes/{process}/signal/{number}."""
    process = await process_of(request)
    try:
        process.signal(signal.Signals(int(request.match_info["number"])))
    except ValueError:
        raise InvalidError(f"there is no signal {request.match_info['number']}") from None
    return reply(process.info)


ROUTES = for_code(
    Route(
        "GET",
        BASE,
        list_sandboxes,
        "List sandboxes",
        reply=SandboxInfo,
        many=True,
        containers=unguarded,
        query=(
            ("all", "1: also those that ended in the last week"),
            ("environment", "of this environment"),
            ("app", "of this app"),
            ("name", "of this name"),
            ("tag", "NAME=VALUE; may be repeated"),
        ),
    ),
    Route(
        "GET",
        ONE,
        show_sandbox,
        "Show a sandbox",
        reply=SandboxInfo,
        query=(("wait_s", "wait so long for its end"),),
    ),
    Route("POST", ONE + "/terminate", terminate_sandbox, "End a sandbox", reply=SandboxInfo),
    Route(
        "POST",
        ONE + "/reload",
        reload_sandbox_volumes,
        "Show it the newest versions of its volumes",
        reply=Done,
    ),
    Route(
        "PUT", ONE + "/tags", tag_sandbox, "Set its tags", request=TagsRequest, reply=SandboxInfo
    ),
    Route(
        "POST",
        ONE + "/snapshot",
        snapshot_sandbox,
        "Make an image of its files",
        request=SnapshotRequest,
        reply=SnapshotReply,
    ),
    Route(
        "PUT",
        ONE + "/mounts",
        mount_in_sandbox,
        "Mount or unmount an image in it",
        request=ImageMountRequest,
        containers=new_mount,
        reply=Done,
    ),
    Route(
        "POST",
        ONE + "/processes",
        exec_in_sandbox,
        "Run a command in a sandbox",
        request=ProcessRequest,
        containers=new_process,
        reply=ProcessInfo,
    ),
    Route(
        "GET",
        PROCESS,
        show_process,
        "Show a command; main is the sandbox's own",
        reply=ProcessInfo,
        query=(("wait_s", "wait so long for its end"),),
    ),
    Route(
        "GET",
        PROCESS + "/{stream}",
        read_process,
        "What a command writes, until it ends",
        media="application/octet-stream",
        query=(("after", "leave out so many bytes"),),
    ),
    Route(
        "POST",
        PROCESS + "/stdin",
        write_process,
        "Give a command input",
        reply=ProcessInfo,
        query=(("eof", "1: this was the last"),),
    ),
    Route(
        "POST", PROCESS + "/signal/{number}", signal_process, "Signal a command", reply=ProcessInfo
    ),
)
