"""Routes that start sandboxes, new ones and those that go on from a snapshot of another's memory.

The leader waits for an allocation and writes the attempt. It then passes the request on to that
host, which claims the attempt and answers when the sandbox runs.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from aiohttp import web
from msgspec.structs import replace
from yarl import URL

from hostd.agent.agent import Agent
from hostd.agent.entry.interactive import CREATOR_LEFT
from hostd.api.auth import owner_rules
from hostd.api.auth.admission import (
    IDEMPOTENCY_KEY,
    caller_of,
    is_from_host,
    owner_of,
    request_id_of,
)
from hostd.api.auth.border import own_sandbox, unguarded
from hostd.api.auth.sandbox_border import check_sandbox, new_sandbox
from hostd.api.auth.unix_identity import author_of, has_host_directories
from hostd.api.entrance import Entrance, its_host
from hostd.api.forwarding import Forwarder
from hostd.api.reader_address import ReaderAddresses
from hostd.api.route import body_of, reply, route, whole_number
from hostd.clock import Clock
from hostd.control.apps.registration import Registration
from hostd.control.hosts.host_client import HERE
from hostd.control.work.sandbox_makers import Creation, SandboxMakers
from hostd.control.work.sandbox_start import SandboxStarter
from hostd.control.work.sandboxes import SandboxControl, row_of
from hostd.errors import (
    CancelledError,
    ConnectionError,
    Error,
    InvalidError,
    NotFoundError,
    PermissionDeniedError,
)
from hostd.functions import Scheduler
from hostd.ids import ContainerId, HostId, ImageId
from hostd.model import (
    MemorySnapshotInfo,
    MemorySnapshotRequest,
    RestoreRequest,
    SandboxInfo,
    SandboxRequest,
)
from hostd.model.allocations import WaitingRequest
from hostd.sandbox import Sandbox, SandboxOrder
from hostd.sandbox.snapshots import Snapshots
from hostd.scheduler.loop import Allocator
from hostd.store import Store
from hostd.store.memory_snapshots import MemorySnapshot
from hostd.store.sandboxes import Maker

WAITED = "Hostd-Waited"
"""A repeated request says in this header how many milliseconds ago it was first sent."""
_APP_ID = re.compile(r"ap-[0-9a-z]{26}")


@dataclass(frozen=True)
class StartAnswers:
    """Answers a request for a new sandbox: on the leader, and on the host that it has chosen."""

    store: Store
    addresses: ReaderAddresses
    forwarder: Forwarder
    agent: Agent
    sandbox_starter: SandboxStarter
    sandbox_control: SandboxControl
    dispatcher: Scheduler

    async def claim_for_leader(self, request: web.Request) -> web.Response | None:
        """Answer if the leader asks for an attempt that it has placed on this host."""
        if HERE not in request.headers:
            return None
        if not is_from_host(request):
            raise PermissionDeniedError(
                "only the leader chooses the host of a sandbox", hint=f"leave the header {HERE} out"
            )
        if (attempt := request.query.get("attempt")) is None:
            raise InvalidError("the leader's request names no attempt of a sandbox")
        return await self.claim(request, await self.agent.wait_for(attempt, Sandbox))

    async def start(
        self,
        request: web.Request,
        wanted: SandboxRequest,
        image: ImageId,
        snapshot: MemorySnapshot | None = None,
    ) -> web.StreamResponse:
        """Have the sandbox placed, and answer when it runs."""
        order, starter = SandboxOrder(wanted, image, snapshot), self.sandbox_starter
        creation = await _creation_of(self.store, self.dispatcher, request, wanted)
        return await starter.start(order, creation, _Answers(self, request))

    async def claim(self, request: web.Request, sandbox: Sandbox) -> web.Response:
        """Let a sandbox of this host start, and answer when it runs."""
        try:
            await sandbox.wait_started(may_return=IDEMPOTENCY_KEY in request.headers)
        except Error:
            await _ask_to_repeat(request, sandbox)
            raise
        await _ask_to_repeat(request, sandbox)
        return await self.from_state(request, sandbox.id)

    async def from_state(self, request: web.Request, sandbox_id: str) -> web.Response:
        """Answer with the record of a sandbox that was made for a request."""
        info = self.sandbox_control.info_of(await row_of(self.store, sandbox_id))
        return reply(self.addresses.sandbox_for(request, info), status=201)


@dataclass(frozen=True)
class _Answers:
    """The ``Answers`` to one request."""

    starts: StartAnswers
    request: web.Request

    async def here(self, sandbox: Sandbox) -> web.StreamResponse:
        return await self.starts.claim(self.request, sandbox)

    async def ask(
        self, host_id: HostId, query: Mapping[str, str | Sequence[str]]
    ) -> web.StreamResponse:
        path = str(URL(self.request.path).with_query(query))
        return await self.starts.forwarder.forward(self.request, host_id, path=path)

    async def from_state(self, sandbox_id: str) -> web.StreamResponse:
        return await self.starts.from_state(self.request, sandbox_id)


async def _ask_to_repeat(request: web.Request, sandbox: Sandbox) -> None:
    """Let a client that can do so ask again if a restart has cut its sandbox's start short."""
    ending = sandbox.ending
    if ending is None or sandbox.main is not None or IDEMPOTENCY_KEY not in request.headers:
        return
    if ending.outcome in ("lost", "interrupted") or ending.reason == CREATOR_LEFT:
        await sandbox.gone.wait()
        raise ConnectionError(f"sandbox {sandbox.id} ended while it started: {ending.reason}")


async def _creation_of(
    store: Store, dispatcher: Scheduler, request: web.Request, wanted: SandboxRequest
) -> Creation:
    """Return who asks for a sandbox, and with whom it ends."""
    caller, makers = caller_of(request), []
    if caller is not None:
        attempt = await store.jobs.attempt(caller)
        if attempt is not None and attempt.stop == "cancelled":
            raise CancelledError(f"job {attempt.job_id} was cancelled, and gets no more sandboxes")
        app_id = dispatcher.function_of(caller).app_id
        makers.append(Maker(app_id, attempt.position if attempt else 0))
    if named := request.query.get("app_id", ""):
        if not _APP_ID.fullmatch(named):
            raise InvalidError(f"app_id is {named[:40]!r}, expected the whole id of an app")
        makers.append(Maker(named))
    return Creation(
        wanted=wanted,
        # A function's code must not get the Unix account of whoever calls the function.
        owner=author_of(request) if has_host_directories(wanted.mounts) else owner_of(request),
        parent=caller or "",
        makers=tuple(makers),
        request_id=await request_id_of(request),
        ticket=_ticket(request, request.headers.get(IDEMPOTENCY_KEY, "")),
        waited_s=whole_number(WAITED, request.headers.get(WAITED, "0")) / 1_000,
    )


def _ticket(request: web.Request, key: str) -> tuple[str, str]:
    return caller_of(request) or owner_of(request), key


async def _snapshot_of(store: Store, clock: Clock, request: web.Request) -> MemorySnapshot:
    snapshot_id = request.match_info["snapshot"]
    return await store.memory_snapshots.get(snapshot_id, clock.wall_us())


def _info(snapshot: MemorySnapshot) -> MemorySnapshotInfo:
    return MemorySnapshotInfo(
        id=snapshot.id, sandbox_id=snapshot.sandbox_id, expires_at_us=snapshot.expires_at_us
    )


async def _own_snapshot(
    store: Store, clock: Clock, request: web.Request, caller: ContainerId
) -> None:
    """The container could have made the sandbox that it is of."""
    await check_sandbox(request, caller, (await _snapshot_of(store, clock, request)).request)


@route(
    "POST /sandboxes",
    public=False,
    reads_volumes=True,
    request=SandboxRequest,
    containers=new_sandbox,
    query=(("app_id", "the sandbox ends when somebody stops this app"),),
    reply=SandboxInfo,
    rule=owner_rules.new_sandbox,
    event="started sandbox {}",
)
async def create_sandbox(
    registration: Registration, starts: StartAnswers, request: web.Request
) -> web.StreamResponse:
    """Start a sandbox.

    The request waits in the queue for up to an hour. An ``Idempotency-Key`` lets it be repeated.
    """
    if (answer := await starts.claim_for_leader(request)) is not None:
        return answer
    wanted = await body_of(request, SandboxRequest)
    return await starts.start(
        request, wanted, await registration.known_image(wanted.image_id, owner_of(request))
    )


@route("GET /sandbox-requests/{key}", public=False, containers=unguarded)
async def show_sandbox_request(
    allocator: Allocator, sandbox_makers: SandboxMakers, request: web.Request, key: str
) -> WaitingRequest:
    """Say why the sandbox waits that the caller has requested with this ``Idempotency-Key``."""
    for sandbox_id in sandbox_makers.requested_with(_ticket(request, key)):
        if (waiting := allocator.waiting(sandbox_id)) is not None:
            return waiting
    raise NotFoundError(f"no sandbox of yours waits under the key {key[:80]}")


@route(
    "POST /memory-snapshots/{snapshot}/sandboxes",
    public=False,
    grows=True,
    request=RestoreRequest,
    containers=_own_snapshot,
    reply=SandboxInfo,
    rule=owner_rules.restored_sandbox,
    event="started a sandbox from a snapshot",
)
async def restore_sandbox(
    store: Store, clock: Clock, starts: StartAnswers, request: web.Request
) -> web.StreamResponse:
    """Start a sandbox that goes on where the snapshot was taken."""
    if (answer := await starts.claim_for_leader(request)) is not None:
        return answer
    snapshot = await _snapshot_of(store, clock, request)
    wanted = replace(snapshot.request, name=(await body_of(request, RestoreRequest)).name)
    return await starts.start(request, wanted, ImageId(wanted.image_id), snapshot)


@route(
    "POST /sandboxes/{id}/memory-snapshots",
    public=False,
    grows=True,
    on_host=its_host,
    request=MemorySnapshotRequest,
    status=201,
    containers=own_sandbox,
    rule=owner_rules.sandbox_user,
    event="saved the memory of sandbox {}",
)
async def snapshot_memory(
    entrance: Entrance, snapshots: Snapshots, request: web.Request, ref: str
) -> MemorySnapshotInfo:
    """Save a sandbox's running programs with its files."""
    sandbox = await entrance.sandbox(request, ref)
    wanted = await body_of(request, MemorySnapshotRequest)
    snapshot = await snapshots.of_memory(sandbox, wanted.ttl_s)
    return _info(snapshot)


@route(
    "GET /memory-snapshots/{snapshot}",
    public=False,
    containers=_own_snapshot,
    rule=owner_rules.snapshot_reader,
)
async def show_memory_snapshot(
    store: Store, clock: Clock, request: web.Request
) -> MemorySnapshotInfo:
    """Show a snapshot of a sandbox's memory."""
    return _info(await _snapshot_of(store, clock, request))
