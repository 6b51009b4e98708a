"""Builds the parts of a job's recipe one after the other.

It chooses between cached results and shortcuts as ``sdk/projects/building.py`` does for the images
that a client builds itself, so each finds the other's results in the cache.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass

from msgspec import UNSET
from msgspec.structs import replace

from hostd.build import Build, Builder
from hostd.build.service import Mode
from hostd.build.targets import Targets
from hostd.control.images.builds import with_own_cache, with_secrets
from hostd.control.jobs.build_logs import BuildLog
from hostd.errors import Error, ImageBuildError, InvalidError, from_problem
from hostd.ids import ImageId
from hostd.model import BuildRequest, From, Recipe, SourceFile
from hostd.model.images import Step
from hostd.model.job_builds import BuildPart, JobBuildEvent, JobRecipe, Shortcut
from hostd.model.projects import SetUpProject
from hostd.runtime.attachments import Attachments
from hostd.runtime.placed import Requester
from hostd.shared.project_inputs import LOOKUPS_MAX, Entry, digest_of, input_digests


@dataclass(kw_only=True)
class RecipeBuild:
    """The builds of one job's image."""

    builder: Builder
    attachments: Attachments
    recipe: JobRecipe
    owner: str
    targets: Targets
    log: BuildLog
    on_step: Callable[[Build], None]
    """This is called whenever one of the builds begins a step."""
    last: Build | None = None
    _has_ended: bool = False

    @property
    def needs_agent_now(self) -> bool:
        """Whether a build that may ask the user's SSH agent is still to end."""
        return self.recipe.needs_agent and not self._has_ended

    async def run(self, *, pull: bool = False) -> ImageId:
        """Return the image, whose copies may still be under way.

        Args:
            pull: ask the registry for the base, even if the lab knows an image of its name.

        Raises:
            Error: a build has failed.
        """
        first, *others = self.recipe.parts
        image = await self._part(first, replace(first.request, pull=first.request.pull or pull))
        for part in others:
            steps = [From(image=image), *part.request.recipe.steps[1:]]
            image = await self._part(part, replace(part.request, recipe=Recipe(steps=steps)))
        self._has_ended = True
        return image

    async def _part(self, part: BuildPart, request: BuildRequest) -> ImageId:
        step = request.recipe.steps[-1]
        if not isinstance(step, SetUpProject):
            return await self._build(request)
        assert part.files is not None, "JobRecipes.check has refused that"
        files = self.recipe.files[part.files]
        times_ns = UNSET if self.recipe.times_ns is UNSET else self.recipe.times_ns[part.files]
        step = replace(step, times_ns=UNSET if times_ns is UNSET else {})
        for _ in range(LOOKUPS_MAX):
            try:
                image = await self._build(_ending_with(request, [step]))
            except Error as error:
                if not error.fields.get("needs_files"):
                    raise
                if part.shortcut and (plain := await self._shortcut(request, part.shortcut)):
                    return plain
                step = replace(step, files=files, times_ns=times_ns)
                image = await self._build(_ending_with(request, [step]))
            assert self.last is not None
            report = self.last.report
            assert report is not None, "the last step is a project's"
            present = _digests(list(report.inputs), files, times_ns or {})
            if present == report.inputs or (step.files is not None and self.last.summary.is_news):
                self.log.add(JobBuildEvent(report=report))
                return image
            step = replace(step, identity=digest_of(step.identity, present))
        raise InvalidError(f"the files that {step.title} reads keep changing")

    async def _shortcut(self, request: BuildRequest, shortcut: Shortcut) -> ImageId | None:
        """Return the result of the plain steps, or None if the project's step must run."""
        for steps in (shortcut.steps, shortcut.fallback):
            try:
                return await self._build(_ending_with(request, steps))
            except ImageBuildError as error:
                output = str(error.fields.get("output"))
                if shortcut.gives_way_on in output:
                    self.log.add(JobBuildEvent(warning=shortcut.warning))
                    return None
                has_fallback = steps is shortcut.steps and bool(shortcut.falls_back_on)
                if not (has_fallback and shortcut.falls_back_on in output):
                    raise
            self.log.add(JobBuildEvent(warning=shortcut.fallback_warning))
        return None

    async def _build(self, request: BuildRequest) -> ImageId:
        """Begin a build or join it, and follow it to its end."""
        self.last = build = self.builder.build(
            with_own_cache(await with_secrets(self.attachments, request), self.owner),
            Requester(self.owner),
            mode=Mode.LOCAL,
            targets=self.targets,
        )
        async with aclosing(build.events()) as events:
            async for event in events:
                self.log.add(JobBuildEvent(build=event))
                if event.kind == "step":
                    self.on_step(build)
                elif event.problem is not None:
                    raise from_problem(event.problem)
        assert build.image_id is not None, build.id
        return build.image_id


def _ending_with(request: BuildRequest, steps: Sequence[Step]) -> BuildRequest:
    """Return a request with other steps in place of its last one."""
    return replace(request, recipe=Recipe(steps=[*request.recipe.steps[:-1], *steps]))


def _digests(
    paths: Sequence[str], files: Sequence[SourceFile], times_ns: Mapping[str, int]
) -> dict[str, str]:
    digests = {each.path.removeprefix("/"): each.digest for each in files}
    entries = {
        each.path.removeprefix("/"): None
        if each.kind == "dir"
        else Entry(each.mode, each.target, times_ns.get(each.path, 0))
        for each in files
    }
    return input_digests(paths, entries, digests.get)
