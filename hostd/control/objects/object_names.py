"""Finds the volume, dict, queue or secret that a name means to a person.

In one environment, a name belongs to at most one object of a kind for each owner. Work refers to
its objects by id, so it never gets a namesake in place of one that was deleted.
"""

from __future__ import annotations

from collections.abc import Collection

from hostd.control.access import things
from hostd.errors import NotFoundError
from hostd.model import ObjectKind, SecretPut
from hostd.model.sharing import LAB
from hostd.store import ObjectRow, Store
from hostd.store.access import rule
from hostd.store.objects import missing


async def find_object(
    store: Store,
    kind: ObjectKind,
    ref: str,
    environment: str,
    who: str,
    given: Collection[str] = (),
) -> ObjectRow | None:
    """Return the object that ``NAME`` or ``OWNER/NAME`` means. This checks no rights.

    Args:
        given: the ids of the objects that a container has. Its code means those first, whoever has
            resolved their names, and whatever namesakes have been made since.
    """
    rows = await store.objects.named(kind, ref.rpartition("/")[2], environment)
    mounted = [row for row in rows if row.id in given]
    if len(mounted) == 1 and "/" not in ref:
        return mounted[0]
    found = rule.meant_thing(store, ref, who, [things.of_object(row) for row in rows])
    return next((row for row in rows if found and row.id == found.id), None)


async def no_object(
    store: Store, kind: ObjectKind, ref: str, environment: str, who: str
) -> NotFoundError:
    """Return the error for a name that means nothing to a person, with the colleague who has it."""
    if not (rows := await store.objects.named(kind, ref, environment)):
        return missing(kind, ref, environment)
    own = f"hostctl {kind} create {ref}{' KEY=VALUE' if kind == 'secret' else ''} makes your own"
    return rule.not_shared([things.of_object(row) for row in rows], who, own)


async def check_not_in_lab(
    store: Store, kind: ObjectKind, name: str, environment: str, own_id: str
) -> None:
    """Refuse a second object of a name for the whole lab, to which it would be ambiguous."""
    for row in await store.objects.named(kind, name, environment):
        if row.id != own_id and rule.allows(store, things.of_object(row), LAB, "read"):
            raise rule.taken_in_lab(things.of_object(row))


async def secret_to_write(store: Store, wanted: SecretPut, who: str) -> ObjectRow | None:
    """Return the existing secret that a request is about, or None if it makes a new one."""
    if wanted.mode != "new" or "/" in wanted.name:
        return await find_object(store, "secret", wanted.name, wanted.environment, who)
    return await find_object(store, "secret", f"{who}/{wanted.name}", wanted.environment, who)
