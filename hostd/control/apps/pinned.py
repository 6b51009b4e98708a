"""Earlier versions of deployed apps, for those who ask for one by its number.

Such a version runs beside the newest as a detached app of its own: calls within it stay within it.
It ends some minutes after somebody asked for it last, when none of its calls is open.
"""

from __future__ import annotations

from dataclasses import dataclass

from msgspec.structs import replace

from hostd.clock import Clock
from hostd.control.apps.deployments import Deployments
from hostd.errors import InternalError
from hostd.functions import Scheduler
from hostd.model import DeployRequest, FunctionSpec
from hostd.store import Store
from hostd.store.apps import AppRow


@dataclass(frozen=True)
class EarlierVersions:
    """Starts an earlier version of a deployed app on request."""

    store: Store
    clock: Clock
    dispatcher: Scheduler
    deployments: Deployments

    async def with_version(self, newest: AppRow, version: int) -> AppRow:
        """The app that runs this version of a deployed one.

        Raises:
            NotFoundError: there was none with this number, or it is too old to be known.
        """
        if version == newest.version:
            return newest
        # Of a detached app nobody else writes the tag.
        tag = f"version {version} of {newest.id}"
        row = await self._running(newest.name, tag)
        if row is None:
            definition = await self.store.apps.definition(newest.id, version)
            request = DeployRequest(
                name=newest.name,
                environment=newest.environment,
                functions=[_quiet(spec) for spec in definition.specs() if spec.web is None],
                kind="detached",
                tag=tag,
            )
            published = await self.deployments.publish("", request, newest.owner, newest.id)
            row = await self.store.apps.get(published.app_id)
            if row is None:
                raise InternalError(f"{tag} was published and is not there")
        self.deployments.pinned[row.id] = self.clock.monotonic_us()
        return row

    async def _running(self, name: str, tag: str) -> AppRow | None:
        for row in await self.store.apps.live():
            if row.state == "detached" and row.name == name:
                versions = await self.store.apps.versions(row.id)
                if versions[0].tag == tag and self.dispatcher.has_app(row.id):
                    return row
        return None


def _quiet(spec: FunctionSpec) -> FunctionSpec:
    """What only the newest version does: run by itself, and keep containers without work."""
    methods = [each for each in spec.methods if each.web is None]
    return replace(spec, schedule=None, min_containers=0, buffer_containers=0, methods=methods)
