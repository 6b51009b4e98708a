"""The recipe that comes with a job whose image is not built yet, and the log of that build."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated

from msgspec import UNSET, Meta, UnsetType
from msgspec.structs import replace

from hostd.model.base import Record, Reply
from hostd.model.files import FileTimes, SourceFile
from hostd.model.images import BuildEvent, BuildRequest, Recipe, Step
from hostd.model.projects import ProjectReport


class Shortcut(Record, frozen=True, kw_only=True):
    """Plain steps that are tried in place of a project's step, which is not in the cache."""

    steps: Annotated[list[Step], Meta(max_length=500)]
    gives_way_on: Annotated[str, Meta(min_length=1, max_length=200)]
    """If they fail with this text in their output, the project's step runs after all."""
    warning: Annotated[str, Meta(max_length=1_000)] = ""
    """The job's owner is told this in that case."""
    fallback: Annotated[list[Step], Meta(max_length=500)] = []
    falls_back_on: Annotated[str, Meta(max_length=200)] = ""
    """If they fail with this text, the fallback is tried in the same way."""
    fallback_warning: Annotated[str, Meta(max_length=1_000)] = ""


class BuildPart(Record, frozen=True, kw_only=True):
    """One build of a job's image. A project's step ends a part, because its report is needed."""

    request: BuildRequest
    """The result of the part before, if there is one, replaces this request's first step."""
    files: Annotated[int, Meta(ge=0)] | None = None
    """Which of the recipe's lists of files its project's step gets."""
    shortcut: Shortcut | None = None


class JobRecipe(Record, frozen=True, kw_only=True):
    """All that the leader needs to build a job's image without the client. Files are uploaded."""

    parts: Annotated[list[BuildPart], Meta(min_length=1, max_length=500)]
    files: Annotated[list[list[SourceFile]], Meta(max_length=500)] = []
    times_ns: Annotated[list[FileTimes], Meta(max_length=500)] | UnsetType = UNSET
    """The modification times for each list of files."""
    is_unlisted: bool = False
    """It has no effect, since every image is private. Stored recipes have the field."""

    def __post_init__(self) -> None:
        if self.times_ns is not UNSET and len(self.times_ns) != len(self.files):
            raise ValueError("times_ns needs one item for each list of files")

    def requests(self) -> Iterator[BuildRequest]:
        """Yield a request for each part, with the steps of its shortcut after its own."""
        for part in self.parts:
            other = (*part.shortcut.steps, *part.shortcut.fallback) if part.shortcut else ()
            yield replace(part.request, recipe=Recipe(steps=[*part.request.recipe.steps, *other]))

    @property
    def needs_agent(self) -> bool:
        """Whether a step uses the SSH agent of whoever has submitted the job."""
        return any(part.request.ssh for part in self.parts)


class JobBuildEvent(Reply, frozen=True, kw_only=True):
    """One line of the log of a job's build."""

    build: BuildEvent | None = None
    """An event of one of its builds, which follow each other."""
    report: ProjectReport | None = None
    """The report of a project's step whose result is used."""
    warning: str = ""
    is_last: bool = False
    """The job has its image now, unless there is a problem."""
    problem: dict[str, object] | None = None
    notes: list[str] = []
    """The last line has what the job's owner should know about its image."""
