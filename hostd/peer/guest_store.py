"""The state as a guest sees it: each query and command of its containers is put to the leader.

The leader answers only what is about containers on this guest (``guest_requests.py``).
The guest's own database stays empty, and every other query finds nothing there.
"""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import math
import sys
from collections import OrderedDict
from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, Any, Literal

import msgspec

from hostd.errors import ConnectionError, Error, TimeoutError
from hostd.ids import ImageId
from hostd.store import ImageRow, SandboxRow, Store, VersionRow, domains
from hostd.store.change import Change
from hostd.store.files import fences
from hostd.store.identity import Issuer
from hostd.store.images import Images
from hostd.store.lab.accounting import Accounting
from hostd.store.objects import ObjectRow, Objects
from hostd.store.sandboxes import SandboxRecords
from hostd.store.stalls import WAIT_S
from hostd.store.volumes import Volumes
from hostd.store.work.attempt_orders import Order
from hostd.store.work.job_records import JobAttemptRow, JobRecords, JobRow, TaskRow

if TYPE_CHECKING:
    from hostd.clock import Clock
    from hostd.peer.cluster import Cluster
    from hostd.store import Sealer

REQUEST = "guest.request"
ASK_S = 60.0
"""For a leader to be there and answer: an election, or a restart of the only member."""
CURVE_S = 2.0
DELIVER_S = math.inf
"""The lab's fetch of an image ends when it falls silent, and the instance's lease ends a wait for a
lab that is gone."""
AGAIN_S = 0.1
CREDENTIALS_MAX = 10_000

Subject = Literal[
    "attempts",
    "attempt",
    "job",
    "task",
    "order",
    "curve",
    "volume",
    "version",
    "restraint",
    "commits",
    "lock",
    "sandbox",
    "image",
    "secret",
    "identity",
    "credential",
    "deliver",
    "propose",
]


class Request(msgspec.Struct, frozen=True, array_like=True):
    """What a guest asks the leader."""

    subject: Subject
    key: str = ""
    """An id or a name; of ``propose`` the command, and of ``commits`` and ``lock`` the question."""
    number: int = 0


class Answer(msgspec.Struct, frozen=True, array_like=True):
    """The leader's answer."""

    value: msgspec.Raw


class Lab:
    """A guest's way to the leader."""

    cluster: Cluster
    """Set as soon as there is one, which needs the store."""

    def __init__(self) -> None:
        self._credentials: OrderedDict[str, str] = OrderedDict()

    async def ask(self, request: Request, kind: Any, timeout_s: float = ASK_S) -> Any:
        """The answer, of this type. When a leader is lost, the next one is asked.

        Raises:
            PermissionDeniedError: no container of this guest needs it.
            TimeoutError: no leader answered; a command may have happened all the same.
        """
        with contextlib.suppress(builtins.TimeoutError):
            async with asyncio.timeout(None if math.isinf(timeout_s) else timeout_s):
                while True:
                    with contextlib.suppress(ConnectionError, TimeoutError):
                        leader, peers = await self.cluster.wait_leader(), self.cluster.peers
                        assert peers is not None, "who has a leader has peers"
                        answer = await peers.request(
                            leader, REQUEST, request, Answer, timeout_s=DELIVER_S
                        )
                        # Not strict: rows have SQLite's 0 and 1 for booleans.
                        return msgspec.msgpack.decode(answer.value, type=kind, strict=False)
                    await asyncio.sleep(AGAIN_S)
        raise TimeoutError(f"the lab's leader did not answer within {timeout_s:g} s", certain=False)

    async def variables(self, secret: str) -> dict[str, str]:
        """What a secret of one of this guest's containers holds."""
        found: dict[str, str] = await self.ask(Request("secret", secret), dict[str, str])
        return found

    async def order(self, container_id: str) -> Order | None:
        """Return the opened order of a single attempt on this guest; None if it has ended."""
        found: Order | None = await self.ask(Request("order", container_id), Order | None)
        return found

    async def deliver(self, image: ImageId) -> None:
        """Return when the lab has all of an image that was made here."""
        await self.ask(Request("deliver", image), None, DELIVER_S)

    async def credential(self, container_id: str) -> str:
        """What the lab's API takes from a container here; its own counts on this guest only."""
        if container_id not in self._credentials:
            self._credentials[container_id] = await self.ask(
                Request("credential", container_id), str
            )
            if len(self._credentials) > CREDENTIALS_MAX:
                self._credentials.popitem(last=False)
        return self._credentials[container_id]


class LabIssuer(Issuer):
    """Has the leader sign identity tokens."""

    def __init__(self, lab: Lab, *, sealer: Sealer, clock: Clock) -> None:
        super().__init__("", sealer=sealer, clock=clock)
        self._lab = lab

    async def token(self, subject: str, *, life_s: float) -> str:
        """For a container here that asked for one."""
        return str(await self._lab.ask(Request("identity", subject, int(life_s)), str))


class _Asking:
    def __init__(self, local: Any, lab: Lab) -> None:
        self._reader = local
        self._lab = lab


class _Jobs(_Asking, JobRecords):
    async def open_on(self, host_id: str) -> list[JobAttemptRow]:
        return list(await self._lab.ask(Request("attempts"), list[JobAttemptRow]))

    # A new daemon asks these two about what runs here, and can do nothing else without them.
    async def attempt(self, container_id: str) -> JobAttemptRow | None:
        request = Request("attempt", container_id)
        found: JobAttemptRow | None = await self._lab.ask(request, JobAttemptRow | None, math.inf)
        return found

    async def get(self, job_id: str) -> JobRow | None:
        found: JobRow | None = await self._lab.ask(Request("job", job_id), JobRow | None, math.inf)
        return found

    async def by_ids(self, ids: Collection[str]) -> list[JobRow]:
        asked = (self._lab.ask(Request("job", job_id), JobRow | None) for job_id in ids)
        return [job for job in await asyncio.gather(*asked) if job is not None]

    async def task(self, job_id: str, position: int) -> TaskRow | None:
        found: TaskRow | None = await self._lab.ask(
            Request("task", job_id, position), TaskRow | None
        )
        return found


class _Accounting(_Asking, Accounting):
    async def curves(self, container_ids: Sequence[str]) -> dict[str, str]:
        found: dict[str, str] = {}
        for each in container_ids:
            with contextlib.suppress(Error):  # Its curve begins anew.
                found |= await self._lab.ask(Request("curve", each), dict[str, str], CURVE_S)
        return found


class _Objects(_Asking, Objects):
    async def find(self, object_id: str) -> ObjectRow | None:
        found: ObjectRow | None = await self._lab.ask(
            Request("volume", object_id), ObjectRow | None
        )
        return found


class _Volumes(_Asking, Volumes):
    async def latest(self, volume_id: str) -> VersionRow | None:
        found: VersionRow | None = await self._lab.ask(
            Request("version", volume_id), VersionRow | None
        )
        return found


class _Fences(_Asking, fences.Fences):
    async def restraint_of(self, container_id: str) -> fences.Restraint | None:
        request = Request("restraint", container_id)
        found: fences.Restraint | None = await self._lab.ask(request, fences.Restraint | None)
        return found


class _Sandboxes(_Asking, SandboxRecords):
    async def find(self, ref: str) -> SandboxRow | None:
        found: SandboxRow | None = await self._lab.ask(Request("sandbox", ref), SandboxRow | None)
        return found


class _Images(_Asking, Images):
    async def find(self, ref: str) -> ImageRow | None:
        found: ImageRow | None = await self._lab.ask(Request("image", ref), ImageRow | None)
        return found


class GuestStore(Store):
    """A ``Store`` that is no member of the replicated log; open it with ``joins``."""

    def follow(self, lab: Lab) -> None:
        """Ask the leader from now on."""
        self._lab = lab
        self.jobs = _Jobs(self._reader, lab)
        self.accounting = _Accounting(self._reader, lab)
        self.objects = _Objects(self._reader, lab)
        self.volumes = _Volumes(self._reader, lab)
        self.fences = _Fences(self._reader, lab)
        self.sandboxes = _Sandboxes(self._reader, lab)
        self.images = _Images(self._reader, lab)

    async def propose(self, command: Change, *, timeout_s: float | None = None) -> object:
        """Have the leader check and propose it; PermissionDeniedError, else as ``Store``."""
        request = Request("propose", domains.encode(command).decode())
        return await self._lab.ask(request, Any, timeout_s or WAIT_S)

    def newest_version(self, volume_id: str) -> int:
        """Return a number beyond all versions, so that the caller asks the leader."""
        return sys.maxsize

    async def barrier(self, *, timeout_s: float | None = None) -> None:
        """Nothing here can be behind: the leader answers each query after its own barrier."""
