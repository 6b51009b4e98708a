"""What dicts, queues, secrets and volumes have in common: names, creation and deletion."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from msgspec.structs import asdict, replace

from hostd.clock import Clock
from hostd.control.objects.live_places import LivePlaces
from hostd.control.objects.repeats import repeatable
from hostd.control.objects.secret_names import check_name_free, find_secret
from hostd.control.objects.volume_users import VolumeUsers
from hostd.control.work.guards import Objectors, WorkGuards
from hostd.control.work.kinds.kind import Resource
from hostd.errors import (
    AlreadyExistsError,
    ConflictError,
    InvalidError,
    NotFoundError,
)
from hostd.ids import new_id
from hostd.model import ObjectInfo, ObjectKind, ObjectRequest
from hostd.model.objects import ObjectSharing
from hostd.runtime.volumes.live.requests import LiveRequests
from hostd.store import CreateObject, DeleteObject, KeepObjects, ObjectRow, RenameObject, Store
from hostd.store.access.owners import ShareObject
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


def object_info(row: ObjectRow) -> ObjectInfo:
    """An object as the API shows it."""
    return ObjectInfo(
        id=row.id,
        kind=row.kind,
        name=row.name,
        environment=row.environment,
        created_at_us=row.created_at_us,
        is_ephemeral=row.expires_at_us > 0,
        owner=row.owner_name,
        is_private=row.is_private,
        is_protected=row.is_protected,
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
    """Creates, renames, shares and deletes dicts, queues, secrets and volumes."""

    store: Store
    clock: Clock
    volume_users: VolumeUsers
    guards: WorkGuards
    live_places: LivePlaces
    live: LiveRequests

    async def find_or_create(
        self, request_id: str, wanted: ObjectRequest, user_id: str, owner: str
    ) -> ObjectRow:
        """The object of a name, or a new one, as ``wanted.create`` says.

        A new volume belongs to ``owner``, and counts against the quota of the user with that id.
        """
        if wanted.live is not None and wanted.kind != "volume":
            raise InvalidError(f"only a volume can be live, and this is a {wanted.kind}")
        row = await self._named(wanted, owner)
        if row is not None and wanted.create == "new":
            if row.owner_name not in ("", owner):
                raise AlreadyExistsError(
                    f"{row.kind} {row.name} exists already and belongs to {row.owner_name}",
                    hint="all users of an environment share its names: give yours another one",
                )
            row = None
        if row is None:
            if not wanted.may_create:
                raise missing(wanted.kind, wanted.name or "", wanted.environment)
            if wanted.kind == "secret":
                raise InvalidError("a secret is made with its content: PUT /api/v1/secrets")
            owner = owner if wanted.kind == "volume" else ""
            if wanted.is_private and not owner:
                raise InvalidError(f"this {wanted.kind} would have no owner: it cannot be private")
            if wanted.is_protected:
                self._check_protectable(wanted.kind, wanted.name or "", owner)
            row = await required(self.store, await self._create(request_id, wanted, user_id, owner))
        if wanted.live is not None and not row.is_live:
            raise ConflictError(
                f"volume {row.name} is versioned, and not live",
                hint=f"hostctl volume convert {row.name} --live makes it live",
            )
        return row

    async def _named(self, wanted: ObjectRequest, who: str) -> ObjectRow | None:
        if wanted.name is None:
            return None
        if wanted.kind == "secret":
            return await find_secret(self.store, wanted.name, wanted.environment, who)
        if "/" in wanted.name:
            raise InvalidError(
                f"the name of a {wanted.kind} cannot have a slash",
                hint=f"all users of an environment share the names of its {wanted.kind}s",
            )
        return await self.store.objects.named(wanted.kind, wanted.name, wanted.environment)

    def _check_protectable(self, kind: ObjectKind, name: str, owner: str) -> None:
        if kind != "volume":
            raise InvalidError(
                f"only volumes can be shared for reading only, and {name} is a {kind}"
            )
        if not owner:
            raise InvalidError(
                f"volume {name} has no owner, so nobody could write it",
                hint="an operator gives it one:"
                f" hostctl volume share {name} --read-only --owner USER",
            )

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
            is_private=wanted.is_private,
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
        info, is_kept = object_info(row), row.kind == "volume" and not row.expires_at_us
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
        if row.kind == "secret":
            name = await self._check_secret_name(row, name, row.owner_name, row.is_private)
        command = RenameObject(at_us=self.clock.wall_us(), id=object_id, name=name)
        await self.store.propose_once(command, request_id)

    async def _check_secret_name(
        self, row: ObjectRow, name: str, owner: str, is_private: bool
    ) -> str:
        return await check_name_free(
            self.store, name, row.environment, owner=owner, is_private=is_private, own_id=row.id
        )

    async def share(self, object_id: str, wanted: ObjectSharing, *, owner: str) -> None:
        """Make a secret or volume private or shared, and perhaps give it to another owner."""
        row, is_private = await required(self.store, object_id), wanted.is_private
        if row.kind not in ("secret", "volume"):
            raise InvalidError(f"{row.kind} {row.name} is everybody's, as all {row.kind}s are")
        if not (owner := owner or row.owner_name) and is_private:
            raise InvalidError(
                f"{row.kind} {row.name} has no owner, so it cannot be private",
                hint="an operator gives it one:"
                f" hostctl {row.kind} unshare {row.name} --owner USER",
            )
        if wanted.is_protected:
            self._check_protectable(row.kind, row.name, owner)
        if row.kind == "secret":
            await self._check_secret_name(row, row.name, owner, is_private)
        await self.store.propose(
            ShareObject(
                at_us=self.clock.wall_us(),
                id=row.id,
                is_private=is_private,
                owner=owner,
                is_protected=wanted.is_protected,
            )
        )

    async def keep(self, ids: Sequence[str], grace_s: float = 0) -> int:
        """Prolong the life of ephemeral objects; how many of them are still there."""
        now_us = self.clock.wall_us()
        expires_at_us = now_us + HOLDER_SILENT_US_MAX + round(grace_s * 1e6)
        kept = await self.store.propose(
            KeepObjects(at_us=now_us, ids=tuple(ids), expires_at_us=expires_at_us)
        )
        assert isinstance(kept, int), kept
        return kept
