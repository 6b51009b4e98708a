"""Routes for sandboxes and their commands."""

from __future__ import annotations

import asyncio
import math
import signal

import msgspec
from aiohttp import web

from hostd.agent.entry.interactive import TERMINATED
from hostd.agent.entry.sent_input import KEY_PATTERN
from hostd.api.auth import owner_rules
from hostd.api.auth.admission import owner_of
from hostd.api.auth.border import check_environment, own_sandbox, unguarded
from hostd.api.auth.ownership import may_access
from hostd.api.auth.sandbox_border import new_mount, new_process
from hostd.api.auth.unix_identity import author_of
from hostd.api.entrance import Entrance, its_host
from hostd.api.reader_address import ReaderAddresses
from hostd.api.route import body_of, reply, route, whole_number
from hostd.api.routes.events import note_change
from hostd.build.ownership import Claim, record_claim
from hostd.clock import Clock
from hostd.control.access import things
from hostd.control.access.guest_grants import GuestGrants
from hostd.control.apps.registration import Registration
from hostd.control.hosts.host_client import HERE
from hostd.control.work.sandboxes import SandboxControl, row_of
from hostd.errors import ConflictError, InvalidError, NotFoundError, OutputLostError
from hostd.fs import FileSystem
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
from hostd.runtime.attachments import Attachments
from hostd.sandbox.snapshots import Snapshots
from hostd.store import SandboxRow, Store
from hostd.store.access import rule

WAIT_S_MAX = 55.0
"""Of one request; clients ask again."""


async def _guest_of(store: Store, request: web.Request) -> SandboxRow | None:
    """Return the sandbox of the path if the leader is about to ask a guest about it."""
    row = None if HERE in request.headers else await store.sandboxes.find(request.match_info["id"])
    return row if row is not None and is_guest(row.host_id) else None


async def _host_with_secrets(
    store: Store, guests: GuestGrants, entrance: Entrance, request: web.Request
) -> web.StreamResponse | None:
    """Act as ``its_host``, after letting a guest have the secrets of the new command."""
    row = await _guest_of(store, request)
    if row is not None and (secrets := (await body_of(request, ProcessRequest)).secrets):
        await guests.extend(row.host_id, row.id, secrets, ())
    return await its_host(entrance, request)


async def _host_with_image(
    store: Store,
    guests: GuestGrants,
    registration: Registration,
    entrance: Entrance,
    request: web.Request,
) -> web.StreamResponse | None:
    """Act as ``its_host``, after letting a guest have the image that is to be mounted."""
    if (row := await _guest_of(store, request)) is not None:
        ref = (await body_of(request, ImageMountRequest)).image_id
        if ref is not None:
            await guests.extend(
                row.host_id, row.id, (), [await registration.known_image(ref, owner_of(request))]
            )
    return await its_host(entrance, request)


@route(
    "GET /sandboxes",
    public=False,
    without_leader=True,
    containers=unguarded,
    query=(
        ("all", "1: also those that ended in the last week"),
        ("environment", "of this environment"),
        ("app", "of this app"),
        ("name", "of this name"),
        ("tag", "NAME=VALUE; may be repeated"),
    ),
)
async def list_sandboxes(
    store: Store, addresses: ReaderAddresses, sandbox_control: SandboxControl, request: web.Request
) -> list[SandboxInfo]:
    """List the sandboxes that the caller may read."""
    rows = await store.sandboxes.all(ended=request.query.get("all") == "1")
    environment = check_environment(request, request.query.get("environment"))
    app, name = request.query.get("app"), request.query.get("name")
    wanted = [text.partition("=")[::2] for text in request.query.getall("tag", [])]
    rows = [row for row in rows if may_access(request, things.of_sandbox(row), "read")]
    if name is not None:  # A name means one's own first, also to an operator.
        who = author_of(request)
        rows = [e for e in rows if rule.allows(store, things.of_sandbox(e), who, "read")]
        rows.sort(key=lambda row: row.owner != who)
    return [
        addresses.sandbox_for(request, sandbox_control.info_of(row))
        for row in rows
        if (app is None or row.app == app)
        and environment in (None, row.environment)
        and (name is None or row.name == name)
        and all(row.tags.get(key) == value for key, value in wanted)
    ]


@route(
    "GET /sandboxes/{id}",
    public=False,
    reply=SandboxInfo,
    query=(("wait_s", "wait so long for its end"),),
    containers=own_sandbox,
    rule=owner_rules.sandbox_user,
)
async def show_sandbox(
    store: Store,
    addresses: ReaderAddresses,
    entrance: Entrance,
    sandbox_control: SandboxControl,
    request: web.Request,
    ref: str,
) -> web.StreamResponse:
    """Show a sandbox."""
    row = await row_of(store, ref)
    if row.ended_at_us is None and sandbox_control.is_reachable(row):
        answer = await entrance.ask_its_host(request, ref)
        if answer is not None:
            return answer
    sandbox_id = row.id
    sandbox = await sandbox_control.settled_here(row)
    if sandbox is not None:
        await _wait(sandbox.gone.wait(), request)
        if sandbox.failure is not None or (sandbox.ending and sandbox.container is None):
            await sandbox.gone.wait()  # It does not run, so it is not shown as running.
    info = sandbox_control.info_of(await row_of(store, sandbox_id))
    return reply(addresses.sandbox_for(request, info))


@route(
    "POST /sandboxes/{id}/terminate",
    public=False,
    grows=True,
    reply=SandboxInfo,
    containers=own_sandbox,
    rule=owner_rules.sandbox_user,
    event="ended sandbox {}",
)
async def terminate_sandbox(
    store: Store,
    addresses: ReaderAddresses,
    entrance: Entrance,
    sandbox_control: SandboxControl,
    request: web.Request,
    ref: str,
) -> web.StreamResponse:
    """End a sandbox."""
    row = await row_of(store, ref)
    sandbox_id = row.id
    if not sandbox_control.is_reachable(row):
        if row.ended_at_us is None:
            await sandbox_control.end_while_away(row)
    elif (answer := await entrance.ask_its_host(request, ref)) is not None:
        return answer
    sandbox = await sandbox_control.settled_here(row)
    if sandbox is not None:
        sandbox.end(TERMINATED, "terminated by request", "cancelled")
        await sandbox.gone.wait()
    info = sandbox_control.info_of(await row_of(store, sandbox_id))
    return reply(addresses.sandbox_for(request, info))


@route(
    "POST /sandboxes/{id}/reload",
    public=False,
    grows=True,
    on_host=its_host,
    containers=own_sandbox,
    rule=owner_rules.sandbox_user,
    event="reloaded the volumes of sandbox {}",
)
async def reload_sandbox_volumes(
    attachments: Attachments, entrance: Entrance, request: web.Request, ref: str
) -> Done:
    """Show it the newest versions of its volumes."""
    sandbox = await entrance.sandbox(request, ref)
    count = await sandbox.with_mounts(lambda _: attachments.reload_all(sandbox.id))
    return Done(count=count)


@route(
    "PUT /sandboxes/{id}/tags",
    public=False,
    containers=own_sandbox,
    rule=owner_rules.sandbox_user,
    event="tagged sandbox {}",
)
async def tag_sandbox(
    store: Store,
    sandbox_control: SandboxControl,
    request: web.Request,
    ref: str,
    wanted: TagsRequest,
) -> SandboxInfo:
    """Set its tags."""
    if old := await store.sandboxes.find(ref):
        note_change(request, "tags", old.tags, wanted.tags, is_private=True)
    return await sandbox_control.set_tags(ref, wanted.tags)


@route(
    "POST /sandboxes/{id}/snapshot",
    public=False,
    grows=True,
    on_host=its_host,
    request=SnapshotRequest,
    status=201,
    containers=own_sandbox,
    rule=owner_rules.sandbox_user,
    event="made an image of sandbox {}",
)
async def snapshot_sandbox(
    store: Store,
    clock: Clock,
    entrance: Entrance,
    snapshots: Snapshots,
    request: web.Request,
    ref: str,
) -> SnapshotReply:
    """Make an image of its files."""
    sandbox = await entrance.sandbox(request, ref)
    wanted = await body_of(request, SnapshotRequest) if await request.read() else SnapshotRequest()
    image = await snapshots.of_files(sandbox, wanted)
    await record_claim(store, image, Claim(owner_of(request)), clock.wall_us())
    return SnapshotReply(image_id=image)


@route(
    "PUT /sandboxes/{id}/mounts",
    public=False,
    grows=True,
    on_host=_host_with_image,
    containers=new_mount,
    rule=owner_rules.sandbox_user,
    event="changed the mounts of sandbox {}",
)
async def mount_in_sandbox(
    store: Store,
    fs: FileSystem,
    registration: Registration,
    entrance: Entrance,
    request: web.Request,
    ref: str,
    wanted: ImageMountRequest,
) -> Done:
    """Mount or unmount an image in it."""
    sandbox = await entrance.sandbox(request, ref)
    if wanted.image_id is None:
        await sandbox.with_mounts(lambda mounts: mounts.unmount_image(wanted.path))
    else:
        await store.barrier()  # The image may be brand new.
        image = await registration.known_image(wanted.image_id, author_of(request))
        await fs.prepare_image(image)
        await sandbox.with_mounts(lambda mounts: mounts.mount_image(wanted.path, image))
    return Done(count=1)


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


@route(
    "POST /sandboxes/{id}/processes",
    public=False,
    on_host=_host_with_secrets,
    request=ProcessRequest,
    containers=new_process,
    status=201,
    rule=owner_rules.new_process,
    event="ran a command in sandbox {}",
)
async def exec_in_sandbox(
    store: Store, attachments: Attachments, entrance: Entrance, request: web.Request, ref: str
) -> ProcessInfo:
    """Run a command in a sandbox."""
    sandbox = await entrance.sandbox(request, ref)
    wanted = await body_of(request, ProcessRequest)
    if wanted.secrets and HERE in request.headers:
        await store.barrier()  # They may be brand new.
    env: dict[str, str] = {}
    for secret in wanted.secrets:
        env |= await attachments.variables(secret)
    process = await sandbox.exec(msgspec.structs.replace(wanted, env=env | wanted.env))
    return process.info


@route(
    "GET /sandboxes/{id}/processes/{process}",
    public=False,
    on_host=its_host,
    query=(("wait_s", "wait so long for its end"),),
    containers=own_sandbox,
    rule=owner_rules.sandbox_user,
)
async def show_process(
    entrance: Entrance, request: web.Request, ref: str, process_text: str
) -> ProcessInfo:
    """Show a command; main is the sandbox's own."""
    process = await entrance.command(request, ref, process_text)
    await _wait(process.wait(), request)
    return process.read_info()


@route(
    "GET /sandboxes/{id}/processes/{process}/{stream}",
    public=False,
    on_host=its_host,
    media="application/octet-stream",
    query=(("after", "leave out so many bytes"),),
    containers=own_sandbox,
    rule=owner_rules.sandbox_user,
)
async def read_process(
    entrance: Entrance, request: web.Request, ref: str, process_text: str, stream: str
) -> web.StreamResponse:
    """What a command writes, until it ends. Output that is not kept any more is an error."""
    process = await entrance.command(request, ref, process_text)
    spool = {"stdout": process.stdout, "stderr": process.stderr}.get(stream)
    if spool is None:
        raise NotFoundError("a command has the streams stdout and stderr")
    after = whole_number("after", request.query.get("after", "0"))
    spool.check_kept(after)
    response = web.StreamResponse(headers={"Cache-Control": "no-store"})
    response.content_type = "application/octet-stream"
    await response.prepare(request)
    try:
        async for piece in spool.read(after):
            await response.write(piece)
    except OutputLostError:
        if request.transport is not None:
            request.transport.abort()  # The client asks again, and then gets the error.
    return response


@route(
    "POST /sandboxes/{id}/processes/{process}/stdin",
    public=False,
    on_host=its_host,
    query=(
        ("eof", "1: this was the last"),
        ("key", "letters, digits and '-'; a request that comes again with it writes nothing twice"),
    ),
    containers=own_sandbox,
    rule=owner_rules.sandbox_user,
    event="wrote to a command in sandbox {}",
)
async def write_process(
    entrance: Entrance, request: web.Request, ref: str, process_text: str
) -> ProcessInfo:
    """Give a command input."""
    process = await entrance.command(request, ref, process_text)
    key, place = request.query.get("key", ""), 0
    if not KEY_PATTERN.fullmatch(key):
        raise InvalidError(f"key is {key!r:.80}, expected up to 64 letters, digits and '-'")
    async for piece in request.content.iter_any():
        if not await process.write(piece, key=key, place=place):
            raise ConflictError(f"command {process.id} does not read its input (any more)")
        place += len(piece)
    if request.query.get("eof") == "1":
        await process.write_eof(key=key, place=place)
    return process.info


@route(
    "POST /sandboxes/{id}/processes/{process}/signal/{number}",
    public=False,
    on_host=its_host,
    containers=own_sandbox,
    rule=owner_rules.sandbox_user,
    event="signalled a command in sandbox {}",
)
async def signal_process(
    entrance: Entrance, request: web.Request, ref: str, process_text: str, number: str
) -> ProcessInfo:
    """Signal a command."""
    process = await entrance.command(request, ref, process_text)
    try:
        process.signal(signal.Signals(int(number)))
    except ValueError:
        raise InvalidError(f"there is no signal {number}") from None
    return process.info
