"""Finds the secret that a name means, and keeps the names of secrets apart.

In one environment, a name belongs to at most one secret of each owner, and to one shared secret.
Work refers to its secrets by id, so it never gets a namesake in place of one that was deleted.
"""

from __future__ import annotations

from hostd.errors import AlreadyExistsError, InvalidError
from hostd.model import SecretPut
from hostd.shared.names import meant_among
from hostd.store import ObjectRow, Store


async def find_secret(store: Store, ref: str, environment: str, who: str) -> ObjectRow | None:
    """Return the secret that ``NAME`` or ``OWNER/NAME`` means to a person."""
    namesakes = await store.objects.secrets_named(ref.rpartition("/")[2], environment)
    found = meant_among(namesakes, ref, who, lambda row: (row.name, row.owner_name))
    return found[0] if found else None


async def secret_to_write(store: Store, wanted: SecretPut, who: str) -> ObjectRow | None:
    """Return the existing secret that a request is about, or None if it makes a new one.

    Even an admin replaces another person's private secret only by the name ``OWNER/NAME``.
    """
    row = await find_secret(store, wanted.name, wanted.environment, who)
    if row is None or row.owner_name in ("", who) or "/" in wanted.name:
        return row
    is_out_of_reach = row.is_private and store.policy.ownership
    if wanted.mode == "new" or (wanted.mode == "replace" and is_out_of_reach):
        return None
    return row


async def check_name_free(
    store: Store, name: str, environment: str, *, owner: str, is_private: bool, own_id: str = ""
) -> str:
    """Check that a secret may have a name, and return the name under which it is stored.

    Raises:
        AlreadyExistsError: nobody could tell it from another secret.
    """
    if "/" in name:
        raise InvalidError(
            f"there is no secret {name}, and the name of a new one cannot have a slash",
            hint="an operator gives one away with hostctl secret unshare NAME --owner USER",
        )
    others = [e for e in await store.objects.secrets_named(name, environment) if e.id != own_id]
    for other in others:
        if not owner or other.owner_name in ("", owner):
            hint = "choose another name"
        elif not (is_private or other.is_private):
            hint = "only one secret of a name can be shared: keep yours private, or rename it"
        else:
            continue
        whose = other.owner_name or "everybody"
        raise AlreadyExistsError(f"secret {name} exists already and belongs to {whose}", hint=hint)
    stored_name = name
    while any(other.stored_name == stored_name for other in others):
        stored_name += f"/{owner}"
    return stored_name
