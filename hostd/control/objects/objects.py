"""What dicts, queues, secrets and volumes have in common: names, creation and deletion."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final

from msgspec.structs import asdict, replace

from hostd.clock import Clock
from hostd.control.access import things
from hostd.control.objects.live_places import LivePlaces
from hostd.control.objects.object_names import check_not_in_lab, find_object, no_object
from hostd.control.objects.repeats import repeatable
from hostd.control.objects.volume_users import VolumeUsers
from hostd.control.work.guards import Objectors, WorkGuards
from hostd.control.work.kinds.kind import Resource
from hostd.errors import (
    ConflictError,
    InvalidError,
    NotFoundError,
)
from hostd.ids import new_id
from hostd.model import ObjectInfo, ObjectKind, ObjectRequest
from hostd.model.sharing import LAB, covers
from hostd.runtime.volumes.live.requests import LiveRequests
from hostd.store import CreateObject, DeleteObject, KeepObjects, ObjectRow, RenameObject, Store
from hostd.store.access import rule
from hostd.store.change import Change
from hostd.store.files.deleted_volumes import KEPT_US, DeleteVolume
from hostd.store.files.live_volumes import CreateLiveVolume
from hostd.store.objects import missing

PREFIXES: Final[dict[ObjectKind, str]] = {
    "dict": "di",
    "queue": "qu",
    "secret": "se",
    "volume": "vo",
}
HOLDER_SILENT_US_MAX: Final = 300 * 1_000_000
"""Holders send a heartbeat each minute."""


def object_info(store: Store, row: ObjectRow) -> ObjectInfo:
    """An object as the API shows it."""
    grants = rule.grants_of(store, things.of_object(row))
    return ObjectInfo(
        id=row.id,
        kind=row.kind,
        name=row.name,
        environment=row.environment,
        created_at_us=row.created_at_us,
        is_ephemeral=row.expires_at_us > 0,
        owner=row.owner_name,
        is_private=bool(row.owner_name) and not grants,
        is_protected=bool(grants) and all(each.access != "change" for each in grants),
        shared_with=grants,
        is_live=row.is_live,
    )


async def required(store: Store, object_id: str, kind: ObjectKind | None = None) -> ObjectRow:
    """The object with this id.

    Raises:
        NotFoundError: there is none of that kind.
    """
    row = await store.objects.find(object_id)
    if row is None or kind not in (None, row.kind):
        if kind is not None:
            raise missing(kind, object_id)
        raise NotFoundError(f"object {object_id} does not exist")
    return row


@dataclass(frozen=True)
class Objects:
    """Creates, renames and deletes dicts, queues, secrets and volumes."""

    store: Store
    clock: Clock
    volume_users: VolumeUsers
    guards: WorkGuards
    live_places: LivePlaces
    live: LiveRequests

    async def find_or_create(
        self,
        request_id: str,
        wanted: ObjectRequest,
        user_id: str,
        owner: str,
        given: Collection[str] = (),
    ) -> ObjectRow:
        """The object that a name means to ``owner``, or a new one, as ``wanted.create`` says.

        A new volume counts against the quota of the user with that id. ``given`` is as in
        ``find_object``.
        """
        kind, name, environment = wanted.kind, wanted.name, wanted.environment
        if wanted.live is not None and kind != "volume":
            raise InvalidError(f"only a volume can be live, and this is a {kind}")
        row = None
        if name is not None and wanted.create != "new":
            row = await find_object(self.store, kind, name, environment, owner, given)
        if row is None:
            if not wanted.may_create:
                raise await no_object(self.store, kind, name or "", environment, owner)
            await self._check_new(wanted, owner)
            row = await required(self.store, await self._create(request_id, wanted, user_id, owner))
        if wanted.live is not None and not row.is_live:
            raise ConflictError(
                f"volume {row.name} is versioned, and not live",
                hint=f"hostctl volume convert {row.name} --live makes it live",
            )
        return row

    async def _check_new(self, wanted: ObjectRequest, owner: str) -> None:
        kind, name = wanted.kind, wanted.name or ""
        if kind == "secret":
            raise InvalidError("a secret is made with its content: PUT /api/v1/secrets")
        if "/" in name:
            raise InvalidError(
                f"there is no {kind} {name}, and the name of a new one cannot have a slash",
                hint="OWNER/NAME names one that its owner has made",
            )
        if not owner and (wanted.is_private or wanted.is_protected):
            raise InvalidError(f"this {kind} would have no owner, so it belongs to everybody")
        for row in await self.store.objects.named(kind, name, wanted.environment) if name else ():
            # A script that creates the lab's volume if it can must not get an empty namesake.
            of_lab = rule.access_of(self.store, things.of_object(row), [LAB])
            is_taken = covers(of_lab, "read" if wanted.is_protected else "change")
            if is_taken and row.owner_name not in ("", owner):
                raise rule.taken_in_lab(things.of_object(row))

    @repeatable
    async def _create(
        self, request_id: str, wanted: ObjectRequest, user_id: str, owner: str
    ) -> str:
        now_us = self.clock.wall_us()
        new = new_id(PREFIXES[wanted.kind])
        is_ephemeral = wanted.name is None
        command = CreateObject(
            at_us=now_us,
            id=new,
            object_kind=wanted.kind,
            environment=wanted.environment,
            name=wanted.name or new,
            owner=user_id,
            owner_name=owner,
            is_private=not wanted.is_protected,
            is_protected=wanted.is_protected,
            expires_at_us=now_us + HOLDER_SILENT_US_MAX if is_ephemeral else 0,
            must_be_new=wanted.create == "new",
        )
        if wanted.live is None:
            return str(await self.store.propose_once(command, request_id))
        place = await self.live_places.choose(wanted.live)
        command = CreateLiveVolume(**asdict(command), place=place)
        volume_id = str(await self.store.propose_once(command, request_id))
        await self.live_places.tell_scheduler()
        return volume_id

    @repeatable
    async def delete(self, request_id: str, object_id: str, objectors: Objectors) -> ObjectInfo:
        """Delete an object with everything it holds; a volume with a name can be brought back.

        Raises:
            ConflictError: such a volume is mounted, or one of the ``objectors`` needs the volume
                or secret later. An ephemeral object ends with its holder's block.
        """
        row = await required(self.store, object_id)
        info, is_kept = object_info(self.store, row), row.kind == "volume" and not row.expires_at_us
        if is_kept:
            await self.volume_users.check_unused(row)
        if row.kind in ("volume", "secret") and not row.expires_at_us:
            resource = Resource(row.kind, row.id, row.name)
            info = replace(info, notes=await self.guards.deletion_notes(resource, objectors))
        if is_kept and row.is_live and (outdated := await self.live.refresh(row.id)):
            info = replace(info, notes=[*info.notes, outdated])
        now_us = self.clock.wall_us()
        command: Change = DeleteObject(at_us=now_us, id=info.id)
        if is_kept:
            command = DeleteVolume(at_us=now_us, id=row.id, owner=row.owner_name)
            info = replace(info, kept_until_us=now_us + KEPT_US)
        await self.store.propose_once(command, request_id, info)
        return info

    @repeatable
    async def rename(self, request_id: str, object_id: str, name: str) -> None:
        """Give an object another name."""
        row = await required(self.store, object_id)
        if rule.allows(self.store, things.of_object(row), LAB, "read"):
            await check_not_in_lab(self.store, row.kind, name, row.environment, row.id)
        command = RenameObject(at_us=self.clock.wall_us(), id=object_id, name=name)
        await self.store.propose_once(command, request_id)

    async def keep(self, ids: Sequence[str], grace_s: float = 0) -> int:
        """Prolong the life of ephemeral objects; how many of them are still there."""
        now_us = self.clock.wall_us()
        expires_at_us = now_us + HOLDER_SILENT_US_MAX + round(grace_s * 1e6)
        kept = await self.store.propose(
            KeepObjects(at_us=now_us, ids=tuple(ids), expires_at_us=expires_at_us)
        )
        assert isinstance(kept, int), kept
        return kept
