"""The questions that every kind of work must answer.

They are abstract methods, so a kind that lacks an answer does not pass the type checker.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import IntEnum, auto
from typing import Literal, NamedTuple

from hostd.control.access import things
from hostd.errors import ConflictError, Error
from hostd.model import BucketMount, Explanation, Identity, Mount, VolumeMount
from hostd.model.work import WorkContainer, WorkInfo
from hostd.store import Store
from hostd.store.access.rule import Thing

NAMESAKES_SHOWN = 20

Privacy = Literal["listed", "private"]
"""Everybody sees ``listed`` work in the queue, and its sharing decides about the rest. ``private``
work is shown only to its owner and to admins, even in a cluster where all is shared."""


class Precedence(IntEnum):
    """Which work a name means if several kinds have it. The first one wins.

    Scripts rely on this order, so a new kind uses ``OTHER`` and ``ENDED_OTHER``.
    """

    RUNNING_APP = auto()
    OPEN_JOB = auto()
    DETACHED_APP = auto()
    ENDED_JOB = auto()
    STOPPED_APP = auto()
    OTHER = auto()
    ENDED_OTHER = auto()
    QUALIFIED_JOB = auto()
    """``OWNER/NAME`` means a job only if it means no workspace."""


class NameMatch(NamedTuple):
    """What a name means within one kind."""

    precedence: Precedence
    found: WorkInfo | Error
    """An error, such as for an ambiguous name, is raised only if this match wins."""
    is_own: bool = False
    """The error is about work of the person who asks."""

    def belongs_to(self, name: str) -> bool:
        """Return whether the match is this person's own work."""
        return self.found.owner == name if isinstance(self.found, WorkInfo) else self.is_own


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkQuery:
    """Which work is to be listed. An empty field matches everything."""

    text: str = ""
    """A part of the name, the id or the owner, in any case."""
    owner: str = ""
    host_id: str = ""
    """Only work that has a container on this host."""
    with_ended: bool = False
    limit: int = 1_000
    """The limit applies to each kind, so a sweep of jobs does not hide a workspace."""

    def matches(self, work: WorkInfo) -> bool:
        """Return whether the work belongs in the list."""
        return (
            self.text.lower() in f"{work.name} {work.owner} {work.id}".lower()
            and self.owner in ("", work.owner)
            and (not self.host_id or any(e.host_id == self.host_id for e in work.containers))
            and (self.with_ended or not work.has_ended)
        )


class Resource(NamedTuple):
    """Something that work can refer to, and that somebody can delete."""

    kind: Literal["volume", "secret", "image", "environment"]
    id: str
    name: str

    def is_among(
        self,
        environment: str,
        images: Iterable[str],
        secrets: Iterable[str] = (),
        mounts: Sequence[Mount] = (),
    ) -> bool:
        """Return whether a container with these settings refers to the resource."""
        match self.kind:
            case "environment":
                return self.id == environment
            case "image":
                return self.id in images
            case "volume":
                return any(isinstance(m, VolumeMount) and m.volume_id == self.id for m in mounts)
            case "secret":
                of_buckets = (m.secret for m in mounts if isinstance(m, BucketMount))
                return self.id in (*secrets, *of_buckets)


@dataclass(frozen=True, slots=True)
class Use:
    """Work that refers to a resource."""

    work: WorkInfo
    containers: Sequence[WorkContainer]
    """Those of its running containers that have the resource."""
    is_needed_later: bool
    """The work will start more containers that need the resource."""
    remedy: str = ""
    """How its owner lets go of the resource, if not by stopping the work."""


@dataclass(frozen=True, slots=True)
class HostFiles:
    """Files that work keeps on one host, even while it has no container there."""

    work: WorkInfo
    is_saved: bool
    """The cluster has a complete copy of them."""
    move_command: str


class Kind(ABC):
    """One row of the table of kinds. The leader calls its methods, unless they say otherwise."""

    @property
    @abstractmethod
    def privacy(self) -> Privacy:
        """Who finds work of this kind in lists."""

    @property
    @abstractmethod
    def at_drain(self) -> str:
        """What a drain does to running work, as a predicate: "is stopped at the deadline"."""

    @property
    @abstractmethod
    def without_owner(self) -> str:
        """What becomes of the work when its owner is deleted, as a predicate."""

    @abstractmethod
    async def find_id(self, ref: str) -> WorkInfo | None:
        """Return the work whose id, or whose container's id, is or begins with ``ref``.

        Raises:
            ConflictError: several ids begin with it.
        """

    @abstractmethod
    async def find_name(self, name: str, who: Identity, environment: str) -> NameMatch | None:
        """Return what a name means to a person. An empty environment means any."""

    @abstractmethod
    async def candidates(self, query: WorkQuery) -> list[WorkInfo]:
        """Return work for a list, which the index filters and sorts. Any host may call this."""

    @abstractmethod
    async def explain(self, work: WorkInfo) -> Explanation:
        """Return why the work waits, where it runs, or how it has ended."""

    @abstractmethod
    async def log_id(self, work: WorkInfo) -> str | None:
        """Return the id under which ``LogReader`` finds the log, or None if it has none yet."""

    @abstractmethod
    async def container(self, work: WorkInfo) -> WorkContainer:
        """Return the container that ``exec`` and the like enter.

        Raises:
            ConflictError: there is none, or there are several. The hint names the right command.
        """

    @abstractmethod
    async def stop(self, work: WorkInfo, who: str) -> None:
        """End the work, or only the container that was named. Ended work stays as it is."""

    @abstractmethod
    async def uses(self, resource: Resource) -> list[Use]:
        """Return the work that refers to a resource, and runs or can still run."""

    @abstractmethod
    async def files_on(self, host_id: str) -> list[HostFiles]:
        """Return what the kind keeps on a host. Any host may call this."""

    @abstractmethod
    async def save_files(self, files: HostFiles) -> None:
        """Wait while their host brings its last copy into the cluster. Any host may call this."""

    @abstractmethod
    async def release_files(self, files: HostFiles) -> None:
        """Let work go on from its saved copy, because its host leaves. Any host may call this."""

    async def thing(self, store: Store, work: WorkInfo) -> Thing:
        """Describe the work for the rule of access, which says who may read its log or stop it."""
        return things.of_work(store, work)


class KeepsNoFiles(Kind):
    """A kind that has nothing on a host once its containers have ended."""

    async def files_on(self, host_id: str) -> list[HostFiles]:
        """Return nothing."""
        return []

    async def save_files(self, files: HostFiles) -> None:
        """Fail, because ``files_on`` has returned nothing to save."""
        raise AssertionError(files.work.title)

    async def release_files(self, files: HostFiles) -> None:
        """Fail, because ``files_on`` has returned nothing to release."""
        raise AssertionError(files.work.title)


def only_one(name: str, plural: str, found: Sequence[WorkInfo]) -> WorkInfo | Error:
    """Return the one work that has a name, or an error that lists them all."""
    if len(found) == 1:
        return found[0]
    lines = (f"\n  {e.id}  {e.owner or '-'}  {e.state}" for e in found[:NAMESAKES_SHOWN])
    return ConflictError(
        f"{len(found)} {plural} have the name {name}:{''.join(lines)}", hint="name one by its id"
    )


def only_container(work: WorkInfo, hint: str = "") -> WorkContainer:
    """Return the one running container of the work. The hint is for work that has none."""
    if not work.containers:
        raise not_running(work, hint)
    if len(work.containers) > 1:
        raise ConflictError(
            f"{work.title} runs in {len(work.containers)} containers",
            hint=f"name one of those that hostctl ps shows, such as {work.containers[0].id}",
        )
    return work.containers[0]


def not_running(work: WorkInfo, hint: str = "") -> ConflictError:
    """Return the error for work that has no container."""
    verb = "has" if work.state in ("failed", "succeeded") else "is"
    state = "has no container at present" if work.state == "running" else f"{verb} {work.state}"
    return ConflictError(
        f"{work.title} does not run: it {state}", hint=hint or f"hostctl explain {work.id} says why"
    )
