"""Shells, and commands that borrow GPUs in a workspace, in the table of kinds."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from hostd.control.work.kinds.kind import (
    KeepsNoFiles,
    Privacy,
    Resource,
    Use,
    WorkQuery,
    only_container,
)
from hostd.control.work.kinds.single_attempt import Runs
from hostd.model import Explanation, Identity
from hostd.model.work import WorkContainer, WorkInfo, WorkKind


@dataclass(frozen=True)
class ShellKind(KeepsNoFiles):
    """Shells. They have no names, and their logs hold only hostd's own lines."""

    runs: Runs

    kind: ClassVar[WorkKind] = "shell"
    privacy: Privacy = "listed"
    at_drain = "is ended at the deadline"
    without_owner = "is ended"

    async def find_id(self, ref: str) -> WorkInfo | None:
        return await self.runs.find(self.kind, ref)

    async def find_name(self, name: str, who: Identity, environment: str) -> None:
        return None

    async def candidates(self, query: WorkQuery) -> list[WorkInfo]:
        return await self.runs.listed(self.kind, ended_max=query.limit if query.with_ended else 0)

    async def explain(self, work: WorkInfo) -> Explanation:
        return await self.runs.explain(work)

    async def log_id(self, work: WorkInfo) -> str | None:
        return None if work.state == "queued" else work.id

    async def container(self, work: WorkInfo) -> WorkContainer:
        return only_container(work)

    async def stop(self, work: WorkInfo, who: str) -> None:
        await self.runs.stop(work.id, f"{who} stopped it")

    async def uses(self, resource: Resource) -> list[Use]:
        return await self.runs.uses(self.kind, resource)


@dataclass(frozen=True)
class GPURunKind(ShellKind):
    """Commands of ``hostctl gpu run``. Their workspaces answer for their volumes and secrets."""

    kind: ClassVar[WorkKind] = "gpu-run"
    privacy: Privacy = "private"
