"""Sandboxes in the table of kinds. The notebook of ``hostctl jupyter`` is one of them."""

from __future__ import annotations

from dataclasses import dataclass

from msgspec.structs import replace

from hostd.control.work.kinds.kind import (
    KeepsNoFiles,
    NameMatch,
    Precedence,
    Privacy,
    Resource,
    Use,
    WorkQuery,
    only_container,
    only_one,
)
from hostd.control.work.kinds.single_attempt import Runs, kind_of_run
from hostd.model import Explanation, Identity
from hostd.model.work import WorkContainer, WorkInfo
from hostd.store import SandboxRow, Store


@dataclass(frozen=True)
class SandboxKind(KeepsNoFiles):
    """Sandboxes, each of which has a row of its own beside its attempt."""

    store: Store
    runs: Runs

    privacy: Privacy = "listed"
    at_drain = "is ended at the deadline"
    without_owner = "goes on until its time limit"

    async def find_id(self, ref: str) -> WorkInfo | None:
        if kind_of_run(ref) != "sandbox":
            return None
        if (row := await self.store.sandboxes.find(ref)) is None:
            return await self.runs.find("sandbox", ref)
        return replace(_info(row), named_container=WorkContainer(id=row.id, host_id=row.host_id))

    async def find_name(self, name: str, who: Identity, environment: str) -> NameMatch | None:
        """Prefer running sandboxes, and among those the caller's own."""
        rows = await self.store.sandboxes.named(name)
        found = [each for each in self.runs.queued("sandbox") if each.name == name]
        found += [_info(row) for row in rows if environment in ("", row.environment)]
        live = [each for each in found if not each.has_ended]
        found = [each for each in live or found if each.owner == who.name] or live or found
        if live:
            return NameMatch(Precedence.OTHER, only_one(name, "sandboxes", found))
        return NameMatch(Precedence.ENDED_OTHER, found[0]) if found else None

    async def candidates(self, query: WorkQuery) -> list[WorkInfo]:
        rows = await self.store.sandboxes.all(ended=False)
        if query.with_ended:
            rows += [row for row in await self.store.sandboxes.all(ended=True) if row.ended_at_us]
        return [*self.runs.queued("sandbox"), *map(_info, rows)]

    async def explain(self, work: WorkInfo) -> Explanation:
        return await self.runs.explain(work)

    async def log_id(self, work: WorkInfo) -> str | None:
        return None if work.state == "queued" else work.id

    async def container(self, work: WorkInfo) -> WorkContainer:
        return only_container(work)

    async def stop(self, work: WorkInfo, who: str) -> None:
        await self.runs.stop(work.id, "terminated by request")

    async def uses(self, resource: Resource) -> list[Use]:
        return await self.runs.uses("sandbox", resource)


def _info(row: SandboxRow) -> WorkInfo:
    has_ended = row.ended_at_us is not None
    return WorkInfo(
        kind="sandbox",
        id=row.id,
        name=row.name or "",
        owner=row.owner,
        state="stopped" if has_ended else "running",
        reason=row.reason,
        has_ended=has_ended,
        created_at_us=row.created_at_us,
        image_id=row.image_id,
        containers=[] if has_ended else [WorkContainer(id=row.id, host_id=row.host_id)],
        page=f"/sandboxes/{row.id}",
    )
