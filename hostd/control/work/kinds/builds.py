"""Builds of images in the table of kinds. The id of a step also finds its build."""

from __future__ import annotations

from dataclasses import dataclass

from msgspec.structs import replace

from hostd.build import Build, Builder
from hostd.clock import Clock
from hostd.control.hosts.host_client import post_to
from hostd.control.images.build_history import BuildHistory
from hostd.control.work.kinds.kind import (
    KeepsNoFiles,
    NameMatch,
    Precedence,
    Privacy,
    Resource,
    Use,
    WorkQuery,
    only_one,
)
from hostd.errors import ConflictError, ConnectionError, NotFoundError
from hostd.functions import explain
from hostd.functions.lookup import whole_id
from hostd.model import Explanation, From, Identity
from hostd.model.builds import BuildInfo
from hostd.model.images import CommandStep
from hostd.model.work import WorkContainer, WorkInfo
from hostd.peer import Cluster
from hostd.scheduler.loop import Allocator
from hostd.store import Store

STOP_TIMEOUT_S = 30.0


@dataclass(frozen=True)
class BuildKind(KeepsNoFiles):
    """Builds and pushes. While a build runs, it has the name that its image will get."""

    store: Store
    clock: Clock
    allocator: Allocator
    builder: Builder
    history: BuildHistory
    cluster: Cluster

    privacy: Privacy = "listed"
    at_drain = "finishes its current step, and runs the next one on another host"
    without_owner = "is cancelled, unless somebody else waits for the same image"

    async def find_id(self, ref: str) -> WorkInfo | None:
        if ref.startswith("bs-"):
            steps = {key: e for e in self._running().values() for key in e.allocation_ids}
            key = whole_id(ref, steps, "build step")
            return self._info(steps[key].summary.info) if key else None
        try:
            return self._info(await self.history.find_build(ref)) if ref.startswith("bd-") else None
        except NotFoundError:
            return None

    async def find_name(self, name: str, who: Identity, environment: str) -> NameMatch | None:
        found = [self._info(e.summary.info) for e in self._running().values() if name in e.names]
        return NameMatch(Precedence.OTHER, only_one(name, "builds", found)) if found else None

    async def candidates(self, query: WorkQuery) -> list[WorkInfo]:
        if query.with_ended:
            return [self._info(e) for e in await self.history.list_builds(limit=query.limit)]
        return [self._info(each) for each in self.history.running()]

    async def explain(self, work: WorkInfo) -> Explanation:
        """Return an explanation that begins with the step that waits in the queue, if one does."""
        found, build = await self.history.explain_build(work.id), self._running().get(work.id)
        for key in build.allocation_ids if build else ():
            if (waiting := self.allocator.waiting(key)) is not None:
                sentence = explain.request(waiting, self.clock.wall_us()).sentence
                return replace(found, sentence=sentence, lines=[found.sentence, *found.lines])
        return found

    async def log_id(self, work: WorkInfo) -> str:
        return work.id

    async def container(self, work: WorkInfo) -> WorkContainer:
        raise ConflictError(
            f"{work.title} cannot be entered, because all users share the results of its steps",
            hint=f"hostctl logs -f {work.id} shows its output,"
            f" and hostctl shell {work.image_id or 'IMAGE'} opens the finished image",
        )

    async def stop(self, work: WorkInfo, who: str) -> None:
        if (build := self._running().get(work.id)) is not None:
            await build.cancel(f"{who} stopped it")
        elif (host_id := self.history.other_host_of(work.id)) is not None:
            path = f"/work/{work.id}/stop"
            if await post_to(self.cluster, host_id, path, {}, timeout_s=STOP_TIMEOUT_S) is None:
                raise ConnectionError(f"host {host_id}, which runs {work.title}, did not answer")

    async def uses(self, resource: Resource) -> list[Use]:
        """Return the builds with a base image or a mount. They have read their secrets already."""
        image = await self.store.images.find(resource.id) if resource.kind == "image" else None
        names = {image.id, *image.names} if image else set()
        return [
            Use(self._info(build.summary.info), (), is_needed_later=True)
            for build in self._running().values()
            if any(
                (isinstance(step, From) and step.image in names)
                or (isinstance(step, CommandStep) and resource.is_among("", (), (), step.mounts))
                for step in (build.recipe.steps if build.recipe else ())
            )
        ]

    def _running(self) -> dict[str, Build]:
        return {each.id: each for each in self.builder.open_builds() if each.summary.is_news}

    def _info(self, info: BuildInfo) -> WorkInfo:
        build, held = self._running().get(info.id), self.allocator.ledger.allocations
        steps = [key for key in build.allocation_ids if key in held] if build else []
        return WorkInfo(
            kind="build",
            id=info.id,
            name=min(build.names, default="") if build else "",
            owner=info.owner,
            state=info.state,
            reason=info.error.partition("\n")[0],
            has_ended=info.state != "running",
            created_at_us=info.created_at_us,
            image_id=info.image_id or "",
            containers=[WorkContainer(id=key, host_id=held[key].host_id) for key in steps],
            page=f"/builds/{info.id}",
        )
