"""How the hosts of a gang ask each other about their ranks."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, Literal

import msgspec

from hostd.errors import ConnectionError, NotFoundError
from hostd.ids import HostId, ImageId
from hostd.model.gangs import Member
from hostd.peer import Cluster, Peers
from hostd.runtime.volumes.volumes import Staged
from hostd.store.work.rank_findings import Finding

SERVICE: Final = "jobs.rank"
ANSWER_S: Final = 30.0
ENDED_MAX: Final = 256
Action = Literal[
    "save", "save_paused", "wait_paused", "resume", "stage", "confirm", "lead", "removed"
]
"""``moments.py`` has the first four, ``left_behind.py`` the last, and ``commits.py`` the rest."""


class Removal(msgspec.Struct, frozen=True, array_like=True):
    """A directory that a rank has renamed or deleted, by the path that it had in the container."""

    path: bytes
    is_renamed: bool


class Request(msgspec.Struct, frozen=True):
    """What is asked of one rank."""

    action: Action
    container_id: str = ""
    """The rank that is asked."""
    pause_id: str = ""
    pause_s_max: float = 0
    takes_any: bool = False
    """A file that is being rewritten is saved as it is."""
    sender: int = 0
    """The rank that has removed the directories."""
    removals: tuple[Removal, ...] = ()
    is_for_volumes: bool = False
    """It concerns the rank's versioned volumes, and not its root."""
    staged: Staged | None = None
    key: str = ""
    """The changes that are to be staged or confirmed."""


class Answer(msgspec.Struct, frozen=True):
    """The result of a save, or of a look at removed directories."""

    layer: ImageId | None = None
    is_exact: bool = False
    """Each file is as the reading has found it, and the rank stayed paused if it was to."""
    rest_s: float = 0
    """The rank's next save is due after so long."""
    lines: tuple[str, ...] = ()
    """A rank that has ended has no log, so the asking rank writes these lines into its own."""
    findings: tuple[Finding, ...] = ()
    keys: dict[str, str] = {}
    """The volumes in which the rank has uncommitted changes, each with a key of those."""
    staged: Staged | None = None
    has_left: bool = False
    """The rank takes no further part in common commits, so the next one must lead."""


class RankRequests:
    """Sends requests to ranks, and hands those for this host's ranks on. Used on the event loop."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.ranks: dict[str, Callable[[Request], Awaitable[Answer]]] = {}
        """What answers for each rank on this host, by its container."""
        self._ended: dict[str, Callable[[Request], Awaitable[Answer]]] = {}
        self._left: set[str] = set()

    def note_left(self, container_id: str) -> None:
        """Answer for a rank that has nothing more to commit together with the others."""
        self._left.add(container_id)

    def note_end(self, container_id: str, hear: Callable[[Request], Awaitable[Answer]]) -> None:
        """Let a rank that has ended hear of removals, which may still concern its files."""
        del self.ranks[container_id]
        self._ended[container_id] = hear
        if len(self._ended) > ENDED_MAX:
            del self._ended[oldest := next(iter(self._ended))]
            self._left.discard(oldest)

    def offer(self, peers: Peers) -> None:
        """Let other hosts ask."""
        peers.answer(SERVICE, Request, self._answer)

    async def ask(self, member: Member, request: Request, timeout_s: float = ANSWER_S) -> Answer:
        """Return a rank's answer. Raises NotFoundError if its host has no such rank, or Error."""
        request = msgspec.structs.replace(request, container_id=member.container_id)
        if member.host_id == self._cluster.host_id:
            return await self._answer(member.host_id, request)
        if (peers := self._cluster.peers) is None:
            raise ConnectionError(f"host {member.host_id} cannot be reached")
        return await peers.request(member.host_id, SERVICE, request, Answer, timeout_s=timeout_s)

    async def _answer(self, _: HostId, request: Request) -> Answer:
        if request.action == "removed" and (hear := self._ended.get(request.container_id)):
            return await hear(request)
        if request.is_for_volumes and request.container_id in self._left:
            return Answer(is_exact=True, has_left=True)
        if (answer := self.ranks.get(request.container_id)) is None:
            raise NotFoundError(f"{request.container_id} does not run at present")
        return await answer(request)
