"""Workspaces in the table of kinds. They alone keep files on a host between their runs."""

from __future__ import annotations

from dataclasses import dataclass

from msgspec.structs import replace

from hostd.clock import Clock
from hostd.control.work.home_copies import HomeCopies
from hostd.control.work.kinds.kind import (
    HostFiles,
    Kind,
    NameMatch,
    Precedence,
    Privacy,
    Resource,
    Use,
    WorkQuery,
    only_container,
    only_one,
)
from hostd.control.work.kinds.single_attempt import Runs
from hostd.control.work.workspaces import WorkspaceControl
from hostd.errors import NotFoundError
from hostd.functions.lookup import whole_id
from hostd.ids import HostId
from hostd.model import Explanation, Identity
from hostd.model.work import WorkContainer, WorkInfo
from hostd.store import Store
from hostd.store.files.workspaces import MoveWorkspace, WorkspaceRow


@dataclass(frozen=True)
class WorkspaceKind(Kind):
    """Workspaces. An earlier run of one is found by its container's id, and stands for itself."""

    store: Store
    clock: Clock
    runs: Runs
    workspaces: WorkspaceControl
    home_copies: HomeCopies

    privacy: Privacy = "private"
    at_drain = "is stopped and saved at the deadline"
    without_owner = "is stopped, and its files stay until an admin deletes it"

    async def find_id(self, ref: str) -> WorkInfo | None:
        if ref.startswith("ws-"):
            rows = {row.id: row for row in await self.store.workspaces.all()}
            key = whole_id(ref, rows, "workspace")
            return await self._info(rows[key]) if key else None
        if (run := await self.runs.find("workspace", ref)) is None:
            return None
        if (row := await self.store.workspaces.running_in(run.id)) is not None:
            return replace(await self._info(row), named_container=run.named_container)
        return run

    async def find_name(self, name: str, who: Identity, environment: str) -> NameMatch | None:
        """Return the caller's own workspace. An admin names other people's as ``OWNER/NAME``."""
        for row in await self.store.workspaces.named(who.name, name.removeprefix(f"{who.name}/")):
            rank = Precedence.ENDED_OTHER if row.deleted_at_us else Precedence.OTHER
            return NameMatch(rank, await self._info(row))
        rows = await self.store.workspaces.all() if who.role == "admin" else []
        # The owner of a deleted user's workspace is "NAME (USER ID)".
        if named := [
            await self._info(row)
            for row in rows
            if f"{row.owner.partition(' (')[0]}/{row.name}" == name and not row.deleted_at_us
        ]:
            return NameMatch(Precedence.OTHER, only_one(name, "workspaces", named))
        if ids := [f"{e.id} of {e.owner}" for e in rows if e.name == name and not e.deleted_at_us]:
            hint = f"name another person's workspace by its id: {', '.join(ids)}"
            error = NotFoundError(f"{who.name} has no workspace {name}", hint=hint)
            return NameMatch(Precedence.ENDED_OTHER, error)
        return None

    async def candidates(self, query: WorkQuery) -> list[WorkInfo]:
        return [
            await self._info(row)
            for row in await self.store.workspaces.all()
            if query.owner in ("", row.owner) and query.host_id in ("", row.host_id)
        ]

    async def explain(self, work: WorkInfo) -> Explanation:
        if work.named_container or (row := await self.store.workspaces.get(work.id)) is None:
            return await self.runs.explain(work)
        info = await self.workspaces.info_of(row.id)
        run = await self.runs.find("workspace", row.container_id) if work.containers else None
        found = await self.runs.explain(run or self._queued_run(row) or work, work.title)
        advice = [f"try     {command}" for command in [_next_command(work)] if command]
        return replace(found, id=work.id, lines=[*info.warnings, *found.lines, *advice])

    async def log_id(self, work: WorkInfo) -> str | None:
        """Return the container of the present run, or else of the last one."""
        if work.named_container:
            return work.named_id
        row = await self.store.workspaces.get(work.id)
        attempt = await self.store.jobs.attempt(row.container_id) if row else None
        return attempt.container_id if attempt else None

    async def container(self, work: WorkInfo) -> WorkContainer:
        return only_container(work, _next_command(work))

    async def stop(self, work: WorkInfo, who: str) -> None:
        reason = f"{who} stopped it"
        row = await self.store.workspaces.get(work.id)
        if run := work if row is None else self._queued_run(row):
            await self.runs.stop(run.id, reason)
        if row is not None:
            await self.workspaces.stop(row, reason)

    async def uses(self, resource: Resource) -> list[Use]:
        """Include deleted workspaces, which can be restored, and runs with earlier settings."""
        runs = {use.work.id: use.containers for use in await self.runs.uses("workspace", resource)}
        found = []
        for row in await self.store.workspaces.all():
            asked = row.request
            refers = resource.is_among(
                asked.environment, [asked.image_id], asked.secrets, asked.mounts
            )
            if refers or row.container_id in runs:
                remedy = f"delete {row.id}"
                if resource.kind in ("volume", "secret"):
                    remedy = f"update {row.id} --remove-{resource.kind} {resource.name}"
                use = Use(
                    await self._info(row),
                    runs.get(row.container_id, ()),
                    is_needed_later=refers and not row.deleted_at_us,
                    remedy=f"hostctl workspace {remedy}",
                )
                found.append(use)
        return found

    async def files_on(self, host_id: str) -> list[HostFiles]:
        found = []
        for row in await self.store.workspaces.all():
            if row.host_id == host_id:
                work = await self._info(row)
                is_saved = row.is_saved_whole and not work.containers
                found.append(HostFiles(work, is_saved, f"hostctl workspace move {row.id} HOST"))
        return found

    async def save_files(self, files: HostFiles) -> None:
        if (row := await self.store.workspaces.get(files.work.id)) is not None:
            await self.home_copies.wait_published(row.host_id, row.id, row.moves)

    async def release_files(self, files: HostFiles) -> None:
        """Leave the workspace without a host, so that its next start chooses one."""
        for each in files.work.containers:
            await self.runs.stop(each.id, "its host is gone, so it goes on from its saved copy")
        await self.store.propose(
            MoveWorkspace(at_us=self.clock.wall_us(), id=files.work.id, host_id=HostId(""))
        )

    def _queued_run(self, row: WorkspaceRow) -> WorkInfo | None:
        queued = [] if row.deleted_at_us else self.runs.queued("workspace")
        return next((e for e in queued if (e.owner, e.name) == (row.owner, row.name)), None)

    async def _info(self, row: WorkspaceRow) -> WorkInfo:
        attempt = await self.store.jobs.attempt(row.container_id)
        state, reason = self.workspaces.state_of(row, attempt)
        runs = attempt is not None and not attempt.ended_at_us
        return WorkInfo(
            kind="workspace",
            id=row.id,
            name=row.name,
            owner=row.owner,
            state=state,
            reason=reason,
            has_ended=bool(row.deleted_at_us),
            created_at_us=row.created_at_us,
            image_id=row.request.image_id,
            containers=[WorkContainer(id=row.container_id, host_id=row.host_id)] if runs else [],
            page=f"/workspaces/{row.id}",
        )


def _next_command(work: WorkInfo) -> str:
    """Return the command that makes a workspace usable, if its state calls for one."""
    return {
        "stopped": f"hostctl workspace start {work.id}",
        "deleted": f"hostctl workspace restore {work.id}",
        "unreachable": f"hostctl workspace move {work.id} HOST",
    }.get(work.state, "")
