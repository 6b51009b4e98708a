"""The leader's side of workspaces: it creates, starts, stops, moves and deletes them."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from dataclasses import dataclass, field

from msgspec import UNSET
from msgspec.structs import replace

from hostd.allocations.single_attempts import SingleAttempts
from hostd.clock import Clock, retention_time_us, scaled
from hostd.control.access.identities import Identities
from hostd.control.access.standing import tie_to_workspace, untie_from_workspace
from hostd.control.apps.registration import Registration
from hostd.control.work.home_copies import HomeCopies
from hostd.control.work.homes.options import updated, usable
from hostd.control.work.placer import Placer
from hostd.errors import (
    ConflictError,
    ConnectionError,
    ContainerStartError,
    Error,
    InvalidError,
    NoCapacityError,
    NotFoundError,
    PermissionDeniedError,
    ResourceExhaustedError,
    TimeoutError,
)
from hostd.ids import ImageId, is_guest, new_id
from hostd.log import get_logger
from hostd.model import Identity, VolumeMount
from hostd.model.conflicts import WarningCode, conflicts_text
from hostd.model.workspaces import (
    UNDO_US,
    WorkspaceInfo,
    WorkspaceMove,
    WorkspaceRequest,
    WorkspaceState,
    WorkspaceUpdate,
)
from hostd.shared.units import spell_duration
from hostd.store import Store
from hostd.store.cloud.guests import Grant
from hostd.store.files import workspaces
from hostd.store.files.purging import PurgeWorkspace
from hostd.store.files.workspace_options import AddWorkspaceNotice, UpdateWorkspace
from hostd.store.files.workspaces import WorkspaceRow
from hostd.store.work.job_records import JobAttemptRow
from hostd.workspace.file_warnings import changing_warning, copy_alerts
from hostd.workspace.furnishing import home_of
from hostd.workspace.workspace import WorkspaceOrder

log = get_logger(__name__)

LOOK_S, TEND_EVERY_S = 0.02, scaled(5.0)
WAIT_S = 600.0
"""How long a request waits for a start or a stop while its host copies no files."""


@dataclass(frozen=True)
class WorkspaceControl:
    """Carries out what people ask of their workspaces. It is used while this host leads."""

    store: Store
    clock: Clock
    identities: Identities
    placer: Placer
    attempts: SingleAttempts
    registration: Registration
    home_copies: HomeCopies
    _starts: defaultdict[str, asyncio.Lock] = field(
        default_factory=lambda: defaultdict(asyncio.Lock)
    )
    """An editor opens several connections at once, and each of them asks for the start."""
    _waits: dict[str, str] = field(default_factory=dict)
    """Why each workspace waits that is in the queue."""

    async def find(self, who: Identity, ref: str, *, is_deleted: bool = False) -> WorkspaceRow:
        """Return the caller's workspace of a name, or the one with an id or ``OWNER/NAME``.

        Raises:
            NotFoundError: there is none, or it is not in the state that ``is_deleted`` names.
            PermissionDeniedError: it is somebody else's, and the caller is no admin.
        """
        row = await self.store.workspaces.get(ref)
        if row is not None and row.owner != who.name and who.role != "admin":
            raise PermissionDeniedError(
                f"workspace {row.name} belongs to {row.owner} and is private",
                hint="hostctl workspace create NAME makes one of your own",
            )
        owner, _, name = ref.rpartition("/")
        if (owner := owner or who.name) != who.name and who.role != "admin":
            raise PermissionDeniedError(f"the workspaces of {owner:.80} are private")
        rows = [row] if row is not None else await self.store.workspaces.named(owner, name)
        if not rows and owner != who.name:  # A deleted user's are those of "NAME (USER ID)".
            every = reversed(await self.store.workspaces.all())
            rows = [e for e in every if e.name == name and e.owner.startswith(f"{owner} (")]
        for each in rows:
            if bool(each.deleted_at_us) == is_deleted:
                return each
        if rows and not is_deleted:
            hint = f"hostctl workspace restore {ref} brings it back"
            raise NotFoundError(f"workspace {rows[0].name} is deleted", hint=hint)
        which, flag = ("deleted workspace", " --deleted") if is_deleted else ("workspace", "")
        hint = f"hostctl workspace list{flag} shows yours"
        if who.role == "admin":
            hint += ", and with --all the ids of everybody's"
        raise NotFoundError(f"{owner:.80} has no {which} {name:.80}", hint=hint)

    async def info_of(self, workspace_id: str) -> WorkspaceInfo:
        """Return a workspace as the API shows it."""
        row = await self._row(workspace_id)
        state, reason = self.state_of(row, await self._attempt(row))
        _, notices = await usable(self.store, row)
        if state == "running":
            notices += await self.store.workspaces.notices(row.container_id)
        warnings = await self._warnings(row, notices)
        return WorkspaceInfo(
            id=row.id,
            name=row.name,
            owner=row.owner,
            state=state,
            reason=reason,
            container_id=row.container_id,
            host_id=row.host_id,
            host=self.attempts.host(row.host_id).name if row.host_id else "",
            home=home_of(row.owner, row.request),
            request=row.request,
            saved_at_us=row.saved.as_of_us,
            created_at_us=row.created_at_us,
            deleted_at_us=row.deleted_at_us,
            warnings=[text for _, text in warnings],
            warning_codes=[code for code, _ in warnings],
            is_used_for_jobs=row.request.use_for_jobs is True,
            gpu_waits=self.placer.gpu_waits(row.owner, row.name, row.host_id),
        )

    async def _warnings(
        self, row: WorkspaceRow, notices: list[str]
    ) -> list[tuple[WarningCode, str]]:
        alerts = await copy_alerts(self.store, row, self.clock.wall_us())
        groups = await self.store.conflicts.of_work([row.id])
        found: dict[WarningCode, list[str]] = {
            "options": notices,
            "unsaved": [*alerts.values(), changing_warning(row.saved)],
            "conflicts": [conflicts_text(each.latest, each.files) for each in groups],
        }
        return [(code, text) for code, texts in found.items() for text in texts if text]

    async def create(self, who: Identity, wanted: WorkspaceRequest) -> WorkspaceInfo:
        """Record a new workspace, unless no host could ever run it."""
        if wanted.has_home_of_job is not UNSET:
            raise InvalidError("has_home_of_job cannot be given", hint="hostctl job open sets it")
        wanted = replace(
            wanted, image_id=await self.registration.known_image(wanted.image_id, who.name)
        )
        self.placer.check_workspace(who.name, wanted)
        command = workspaces.CreateWorkspace(
            at_us=self.clock.wall_us(),
            id=new_id("ws"),
            owner=who.name,
            user_id=who.user_id,
            request=wanted,
        )
        await self.store.propose(command)
        return await self.info_of(command.id)

    async def update(self, row: WorkspaceRow, wanted: WorkspaceUpdate) -> WorkspaceInfo:
        """Change a workspace's options, unless its host could never run it with the new ones."""
        old, now_us = row.request, self.clock.wall_us()
        new = await updated(self.store, old, wanted)
        has_host = bool(row.host_id) and self.attempts.host(row.host_id).is_connected
        if (new.cpu, new.memory_mib, new.gpu) != (old.cpu, old.memory_mib, old.gpu):
            hosts = [str(row.host_id)] if has_host else []
            self.placer.check_workspace(row.owner, replace(new, hosts=hosts, labels={}))
        await self.store.propose(UpdateWorkspace(at_us=now_us, id=row.id, before=old, request=new))
        if row.container_id:
            await self._note_outdated(row.container_id, old, new)
        return await self.info_of(row.id)

    async def _note_outdated(
        self, container_id: str, old: WorkspaceRequest, new: WorkspaceRequest
    ) -> None:
        """Record that a run lacks a change, unless the change applies at once."""
        if replace(new, idle_s=old.idle_s, use_for_jobs=old.use_for_jobs) != old:
            text = (
                "it runs with its earlier options until its next start;"
                f" hostctl workspace update {new.name} --restart applies the new ones"
            )
            await self._add_notice(container_id, text)

    async def _add_notice(self, container_id: str, text: str) -> None:
        await self.store.propose(
            AddWorkspaceNotice(at_us=self.clock.wall_us(), container_id=container_id, text=text)
        )

    async def note_connection(self, who: Identity, row: WorkspaceRow) -> None:
        """Let a run outlast the workspace that started it, once its owner connects from outside."""
        if who.name == row.owner and not who.workspace:
            await untie_from_workspace(self.store, self.clock, row.container_id)

    async def start(self, workspace_id: str, started_from: str = "") -> WorkspaceInfo:
        """Start a workspace unless it runs, and return when it does.

        Args:
            started_from: the container of the workspace that asks. The new run ends with it,
                because two workspaces could otherwise keep a revoked access alive in turns.
        """
        async with self._starts[workspace_id]:
            row = await self._row(workspace_id)
            attempt = await self._attempt(row)
            if await self.identities.of_workspace(row) is None:
                raise ConflictError(
                    f"workspace {row.name} cannot run, because the access of {row.owner} has ended;"
                    f" hostctl workspace get {row.id} --to DIR fetches its files"
                )
            self._check_host(row)
            if attempt is not None and attempt.stop is not None:
                attempt = await self._wait(row, attempt.container_id, until_end=True)
            if attempt is None or attempt.ended_at_us:
                attempt = await self._place_on_remaining_hosts(workspace_id, started_from)
            else:
                attempt = await self._wait(row, attempt.container_id)
        if attempt is None or attempt.ended_at_us:
            reason = attempt.reason if attempt is not None else "its attempt is gone"
            raise ContainerStartError(
                f"workspace {row.name} did not start: {reason}", hint=_ways_out(row)
            )
        return await self.info_of(workspace_id)

    async def stop(self, row: WorkspaceRow, reason: str) -> WorkspaceInfo:
        """Stop a workspace if it runs, and return when its files are saved."""
        if (attempt := await self._attempt(row)) is not None and not attempt.ended_at_us:
            await self.attempts.stop(attempt, "cancelled", reason)
            await self._wait(row, attempt.container_id, until_end=True)
        return await self.info_of(row.id)

    async def mark(self, row: WorkspaceRow, *, is_deleted: bool) -> WorkspaceInfo:
        """Delete and stop a workspace, or restore it."""
        now_us = self.clock.wall_us()
        await self.store.propose(
            workspaces.MarkWorkspace(at_us=now_us, id=row.id, is_deleted=is_deleted)
        )
        if is_deleted:
            return await self.stop(await self._row(row.id), "it was deleted")
        return await self.info_of(row.id)

    async def purge(self, row: WorkspaceRow) -> WorkspaceInfo:
        """Give up a deleted workspace before its day is over."""
        info = await self.stop(row, "it was deleted")
        await self.store.propose(PurgeWorkspace(at_us=self.clock.wall_us(), workspace_id=row.id))
        return info

    async def move(self, row: WorkspaceRow, wanted: WorkspaceMove) -> WorkspaceInfo:
        """Stop a workspace, and give it another host.

        Raises:
            ConflictError: the host is a guest, or files would be lost without the caller's leave.
        """
        host = await self.store.hosts.find(wanted.host)
        if is_guest(host.id):
            raise ConflictError(f"{host.name} is a cloud instance, which cannot keep a workspace")
        if host.id == row.host_id:
            return await self.info_of(row.id)
        self.placer.check_workspace(row.owner, replace(row.request, hosts=[host.id], labels={}))
        if row.host_id and not self.attempts.host(row.host_id).is_connected:
            self._check_saved(row, wanted)  # Giving its run up cannot be undone.
        await self.stop(row, f"it was moved to host {host.name}")
        if row.host_id and not (await self._row(row.id)).is_saved_whole:
            await self.home_copies.wait_published(row.host_id, row.id, row.moves)
        self._check_saved(await self._row(row.id), wanted)
        await self.store.propose(
            workspaces.MoveWorkspace(at_us=self.clock.wall_us(), id=row.id, host_id=host.id)
        )
        return await self.info_of(row.id)

    async def run(self) -> None:
        """Stop the workspaces of people who have lost their access, and purge deleted ones."""
        while True:
            await asyncio.sleep(TEND_EVERY_S)
            try:
                await self._tend()
            except Error as error:
                log.warning("the workspaces were not looked after", why=str(error))

    async def _tend(self) -> None:
        rows, now_us = await self.store.workspaces.all(), retention_time_us(self.clock.wall_us())
        if any(0 < row.deleted_at_us <= now_us - UNDO_US for row in rows):
            await self.store.propose(workspaces.PurgeWorkspaces(at_us=now_us))
        for row in rows:
            if (attempt := await self._attempt(row)) is None or attempt.ended_at_us:
                continue
            if row.deleted_at_us:
                await self.attempts.stop(attempt, "cancelled", "it was deleted")
            elif await self.identities.of_workspace(row) is None:
                await self.attempts.stop(attempt, "cancelled", "its owner's access has ended")
            elif not await self.store.workspace_ties.is_live(row.container_id):
                reason = "the workspace from which it was started has stopped"
                await self.attempts.stop(attempt, "cancelled", reason)

    async def _row(self, workspace_id: str) -> WorkspaceRow:
        if (row := await self.store.workspaces.get(workspace_id)) is None:
            raise NotFoundError(f"there is no workspace {workspace_id}")
        return row

    async def _attempt(self, row: WorkspaceRow) -> JobAttemptRow | None:
        return await self.attempts.find(row.container_id) if row.container_id else None

    def state_of(
        self, row: WorkspaceRow, attempt: JobAttemptRow | None
    ) -> tuple[WorkspaceState, str]:
        """Return the state of a workspace with this latest attempt, and the reason for it."""
        if row.deleted_at_us:
            return "deleted", ""
        if row.host_id and not (host := self.attempts.host(row.host_id)).is_connected:
            return "unreachable", host.cause("removed" if host.is_removed else "overdue")
        if attempt is None or attempt.ended_at_us:
            if row.id in self._waits:
                return "starting", self._waits[row.id]
            return "stopped", attempt.reason if attempt is not None else ""
        if attempt.stop is not None:
            return "stopping", attempt.stop_reason
        return "running" if attempt.began_at_us else "starting", ""

    def _check_host(self, row: WorkspaceRow) -> None:
        if row.host_id and not (host := self.attempts.host(row.host_id)).is_connected:
            raise ConnectionError(
                f"workspace {row.name} cannot be reached:"
                f" {host.cause('removed' if host.is_removed else 'overdue')}",
                hint=f"hostctl workspace move {row.name} HOST goes on from its saved copy, and"
                f" hostctl workspace get {row.name} fetches that copy",
            )

    def _check_saved(self, row: WorkspaceRow, wanted: WorkspaceMove) -> None:
        if row.is_saved_whole or wanted.accepts_loss:
            return
        copy = "no copy of its files"
        if row.saved.root or row.saved.home:
            age_s = max(round((self.clock.wall_us() - row.saved.as_of_us) / 1e6), 1)
            copy = f"only a copy that was saved {spell_duration(age_s)} ago, while it ran"
        raise ConflictError(
            f"workspace {row.name} is not moved, because the cluster has {copy}",
            hint=f"try again when host {self.attempts.host(row.host_id).name} has saved the rest;"
            " with --force, the move gives up all later changes",
        )

    async def _volumes_away(self, row: WorkspaceRow) -> dict[str, str]:
        """Return a notice for the path of each live volume whose host does not answer."""
        away = {}
        for mount in (each for each in row.request.mounts if isinstance(each, VolumeMount)):
            live = await self.store.live_volumes.get(mount.volume_id)
            if live is not None and not self.attempts.host(live.host_id).is_connected:
                away[mount.path] = (
                    f"it has started without {mount.path}, because host {live.host_name} with"
                    f" {live.title} was away; hostctl workspace update {row.name} --restart tries"
                    " again"
                )
        return away

    async def _files_to_restore(self, row: WorkspaceRow) -> tuple[str, ...]:
        """Return the saved images that a start reads. A host that has run it still has the home."""
        images = [row.saved.root]
        last = await self._attempt(row)
        if last is not None and (last.host_id != row.host_id or not last.began_at_us):
            images.append(row.saved.home)
        return tuple(each for each in images if each is not None)

    async def _place_on_remaining_hosts(
        self, workspace_id: str, started_from: str
    ) -> JobAttemptRow | None:
        """Place a workspace, and choose again if its host leaves the cluster while it waits."""
        try:
            return await self._place(await self._row(workspace_id), started_from)
        except NoCapacityError:
            self._check_host(row := await self._row(workspace_id))
            return await self._place(row, started_from)

    async def _place(self, row: WorkspaceRow, started_from: str) -> JobAttemptRow | None:
        """Wait in the queue, write the attempt, and return it when it runs or has ended."""
        away = await self._volumes_away(row)
        present = [each for each in row.request.mounts if each.path not in away]
        request = replace(row.request, mounts=present)

        def on_wait(reason: str) -> None:
            self._waits[row.id] = reason

        saved_files = await self._files_to_restore(row)
        placing = self.placer.workspace(row.owner, request, row.host_id, on_wait, saved_files)
        on_wait("")
        try:
            async with placing as placed:
                held, host_id = placed.held, placed.host_id
                await tie_to_workspace(self.store, self.clock, started_from, held.id)
                await self.store.propose(
                    workspaces.RunWorkspace(
                        at_us=self.clock.wall_us(), id=row.id, container_id=held.id, host_id=host_id
                    )
                )
                await self._note_outdated(held.id, row.request, (await self._row(row.id)).request)
                for text in away.values():
                    await self._add_notice(held.id, text)
                request, notices = await usable(self.store, replace(row, request=request))
                order = WorkspaceOrder(
                    id=row.id,
                    moves=row.moves,
                    request=request,
                    saved=row.saved,
                    token=self.identities.workspace_token(held.id),
                    notices=[*notices, *away.values()],
                )
                needs = Grant(
                    held=held,
                    host_id=host_id,
                    environment=request.environment,
                    images=(ImageId(request.image_id),),
                    secrets=tuple(request.secrets),
                    mounts=tuple(request.mounts),
                )
                await self.attempts.place(needs, order)
                try:
                    return await self._wait(row, held.id)
                finally:
                    self.placer.hand_over(held.id)
        except (NoCapacityError, ResourceExhaustedError) as error:
            error.hint = "; ".join(filter(None, (error.hint, _ways_out(row))))
            raise
        finally:
            del self._waits[row.id]

    async def _wait(
        self, row: WorkspaceRow, container_id: str, *, until_end: bool = False
    ) -> JobAttemptRow | None:
        """Return an attempt when it has ended, or without ``until_end`` when it runs."""
        asked_s = asyncio.get_running_loop().time()
        until_s = asked_s + WAIT_S
        while asyncio.get_running_loop().time() < until_s:
            found = await self.attempts.find(container_id)
            if found is None or found.ended_at_us or (found.began_at_us and not until_end):
                return found
            self._check_host(row)
            if (now_s := asyncio.get_running_loop().time()) > asked_s + WAIT_S / 10:
                asked_s = now_s
                if await self.home_copies.is_copying(found.host_id, row.id, row.moves):
                    until_s = now_s + WAIT_S
            await asyncio.sleep(LOOK_S)
        raise TimeoutError(
            f"workspace {row.name} still {'stops' if until_end else 'starts'} after"
            f" {spell_duration(WAIT_S)}",
            hint="it goes on with that; hostctl workspace list shows its state",
        )


def _ways_out(row: WorkspaceRow) -> str:
    """Return the hint for a workspace that does not start."""
    return (
        f"hostctl workspace update {row.name} changes its options, and"
        f" hostctl workspace get {row.name} fetches its files"
    )
