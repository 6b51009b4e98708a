"""What dicts, queues, secrets and volumes have in common: names, creation and deletion."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from hostd.control.repeats import repeatable
from hostd.control.services import Services
from hostd.errors import InvalidError, NotFoundError
from hostd.ids import new_id
from hostd.model import ObjectInfo, ObjectKind, ObjectRequest
from hostd.store import CreateObject, DeleteObject, KeepObjects, ObjectRow, RenameObject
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
    )


async def required(services: Services, object_id: str, kind: ObjectKind | None = None) -> ObjectRow:
    """The object with this id.

    Raises:
        NotFoundError: there is none of that kind.
    """
    row = await services.store.objects.find(object_id)
    if row is None or kind not in (None, row.kind):
        if kind is not None:
            raise missing(kind, object_id)
        raise NotFoundError(f"object {object_id} does not exist")
    return row


async def find_or_create(
    services: Services, request_id: str, wanted: ObjectRequest, user_id: str
) -> ObjectInfo:
    """The object of a name, or a new one, as ``wanted.create`` says."""
    row = None
    if wanted.name is not None and wanted.create != "new":
        row = await services.store.objects.named(wanted.kind, wanted.name, wanted.environment)
    if row is None:
        if wanted.name is not None and wanted.create == "never":
            raise missing(wanted.kind, wanted.name, wanted.environment)
        if wanted.kind == "secret":
            raise InvalidError("a secret is made with its content: PUT /api/v1/secrets")
        row = await required(services, await _create(services, request_id, wanted, user_id))
    return object_info(row)


@repeatable
async def _create(services: Services, request_id: str, wanted: ObjectRequest, owner: str) -> str:
    now_us = services.clock.wall_us()
    new = new_id(PREFIXES[wanted.kind])
    is_ephemeral = wanted.name is None
    command = CreateObject(
        at_us=now_us,
        id=new,
        object_kind=wanted.kind,
        environment=wanted.environment,
        name=wanted.name or new,
        owner=owner,
        expires_at_us=now_us + HOLDER_SILENT_US_MAX if is_ephemeral else 0,
        must_be_new=wanted.create == "new",
    )
    return str(await services.store.propose_once(command, request_id))


@repeatable
async def delete(services: Services, request_id: str, object_id: str) -> ObjectInfo:
    """Delete an object with everything it holds."""
    info = object_info(await required(services, object_id))
    command = DeleteObject(at_us=services.clock.wall_us(), id=info.id)
    await services.store.propose_once(command, request_id, info)
    return info


@repeatable
async def rename(services: Services, request_id: str, object_id: str, name: str) -> None:
    """Give an object another name."""
    command = RenameObject(at_us=services.clock.wall_us(), id=object_id, name=name)
    await services.store.propose_once(command, request_id)


async def keep(services: Services, ids: Sequence[str]) -> int:
    """Prolong the life of ephemeral objects; how many of them are still there."""
    now_us = services.clock.wall_us()
    expires_at_us = now_us + HOLDER_SILENT_US_MAX
    kept = await services.store.propose(
        KeepObjects(at_us=now_us, ids=tuple(ids), expires_at_us=expires_at_us)
    )
    assert isinstance(kept, int), kept
    return kept
