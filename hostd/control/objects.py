"""What dicts, queues, secrets and volumes have in common: names, creation and deletion."""

from __future__ import annotations

from typing import Final

from hostd.control.services import Services
from hostd.errors import NotFoundError
from hostd.ids import new_id
from hostd.model import (
    ObjectInfo,
    ObjectKind,
    ObjectRequest,
)
from hostd.store import CreateObject, ObjectRow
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


async def _create(services: Services, wanted: ObjectRequest, owner: str) -> str:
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
    return str(await services.store.propose(command))
