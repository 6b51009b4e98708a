"""Builds that run and those that have ended: the list, and what ``explain`` says of one."""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import chain

from hostd.build import Builder
from hostd.clock import Clock
from hostd.errors import NotFoundError
from hostd.functions.lookup import whole_id
from hostd.ids import HostId
from hostd.model import Explanation
from hostd.model.builds import BuildInfo
from hostd.shared.units import spell_microseconds as span
from hostd.store import History


@dataclass(frozen=True)
class BuildHistory:
    """Shows running and past builds."""

    clock: Clock
    history: History
    builder: Builder
    elsewhere: dict[HostId, list[BuildInfo]] = field(default_factory=dict)
    """The builds that former leaders still carry. ``past.py`` keeps this up to date."""

    def running(self) -> list[BuildInfo]:
        """Return the builds that run on this host or on a former leader, oldest first."""
        return [*chain.from_iterable(self.elsewhere.values()), *self.builder.running()]

    def other_host_of(self, build_id: str) -> HostId | None:
        """Return the former leader that carries a build, if one does."""
        hosts = {each.id: key for key, builds in self.elsewhere.items() for each in builds}
        return hosts.get(build_id)

    async def list_builds(self, *, limit: int) -> list[BuildInfo]:
        """Those that run, then those that have ended; newest first."""
        ended = await self.history.builds(limit=limit)
        known = {each.id for each in ended}
        running = [each for each in self.running() if each.id not in known]
        return [*reversed(running), *ended][:limit]

    async def find_build(self, ref: str) -> BuildInfo:
        """A build by id or unique prefix; NotFoundError, ConflictError."""
        running = {each.id: each for each in self.running()}
        if (found := whole_id(ref, running, "build")) is not None:
            return running[found]
        if (ended := await self.history.build(ref)) is None:
            raise NotFoundError(
                f"build {ref} does not exist", hint="hostctl image builds lists them"
            )
        return ended

    async def explain_build(self, ref: str) -> Explanation:
        """Where a build is, where its time went, or why it has failed."""
        build, now_us = await self.find_build(ref), self.clock.wall_us()
        wall_us = (build.finished_at_us or now_us) - build.created_at_us
        lines = []
        for step in build.steps:
            took_us = now_us - step.started_at_us if step.state == "running" else step.duration_us
            took = "cached" if step.state == "cached" else f"{step.state}, {span(took_us)}"
            lines.append(f"step    {step.text}: {took}")
        lines += [f"output  {line}" for line in build.output]
        lines += [f"try     {build.hint}"] if build.hint else []
        sentence = f"{build.id} {_why(build, span(wall_us))}"
        return Explanation(id=build.id, sentence=sentence, lines=lines, wall_us=wall_us)


def _why(build: BuildInfo, took: str) -> str:
    if build.state == "running":
        steps = [each.text for each in build.steps if each.state == "running"]
        return f"runs for {took}" + (f", at {' and '.join(steps)}" if steps else "")
    if build.state != "succeeded":
        return f"{build.state} after {took}: {build.error.partition(chr(10))[0]}"
    longest = max(build.steps, key=lambda each: each.duration_us)
    return f"made {build.image_id} in {took}, of which {span(longest.duration_us)} {longest.text}"
