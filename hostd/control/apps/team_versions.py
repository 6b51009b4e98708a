"""Checks a new version of an app that several people deploy, and that keeps its owner's rights."""

from __future__ import annotations

from collections.abc import Sequence

from hostd.control.access import things
from hostd.control.access.guest_consent import names_of
from hostd.control.access.object_rights import objects_in, written_volumes
from hostd.errors import ConflictError, PermissionDeniedError
from hostd.model import FunctionSpec
from hostd.model.sharing import Access
from hostd.shared.names import is_same_person
from hostd.store import ObjectRow, Store
from hostd.store.access import rule
from hostd.store.apps import ENVIRONMENT_DEFAULT, AppRow


def _used_by(specs: Sequence[FunctionSpec]) -> set[str]:
    return {each for spec in specs for each in objects_in(spec.secrets, spec.mounts)}


async def _rows(store: Store, ids: set[str]) -> list[ObjectRow]:
    return [row for each in sorted(ids) if (row := await store.objects.find(each)) is not None]


async def check_version(
    store: Store, app: AppRow, wanted: Sequence[FunctionSpec], who: str
) -> None:
    """Refuse a version that changes in silence which data the app has, or where its secrets go."""
    is_owner = is_same_person(who, app.owner)
    if is_owner and all(each.access != "change" for each in store.grants.of(app.id).values()):
        return
    present = (await store.apps.definition(app.id, app.version)).functions
    await _check_same_objects(store, app, present, wanted, who)
    if not is_owner:
        await _check_same_machines(store, app, present, wanted)


async def _check_same_machines(
    store: Store, app: AppRow, present: Sequence[FunctionSpec], wanted: Sequence[FunctionSpec]
) -> None:
    """Naming a rented machine is the owner's word that it may have their secrets."""
    named = {(spec.name, host) for spec in present for host in spec.hosts}
    added = {host for spec in wanted for host in spec.hosts if (spec.name, host) not in named}
    for machine in await store.hosts.all() if added else ():
        if machine.rental is not None and names_of(machine, tuple(added)):
            raise PermissionDeniedError(
                f"app {app.name} belongs to {app.owner}, who has not named the rented machine"
                f" {machine.name} for it",
                hint=f"{app.owner} deploys the first version that runs there",
            )


async def _check_same_objects(
    store: Store,
    app: AppRow,
    present: Sequence[FunctionSpec],
    wanted: Sequence[FunctionSpec],
    who: str,
) -> None:
    """Refuse to replace a volume or secret of the app by somebody else's namesake.

    A name means one's own object first. So the same file, deployed by somebody else, can name an
    empty new volume or a personal key.
    """
    before, after = _used_by(present), _used_by(wanted)
    added = {(row.kind, row.name): row for row in await _rows(store, after - before)}
    for old in await _rows(store, before - after):
        new = added.get((old.kind, old.name))
        if new is None or new.owner_name == old.owner_name:
            continue
        is_written = any(old.id in written_volumes(spec.mounts) for spec in present)
        needed: Access = "change" if is_written else "read"
        thing = things.of_object(old)
        where = "" if new.environment == ENVIRONMENT_DEFAULT else f" --env {new.environment}"
        hint = (
            f"name it {old.owner_name}/{old.name} in the code, or remove the other one, which"
            f" create_if_missing may have made just now:"
            f" hostctl {new.kind} delete {new.name}{where}"
        )
        if not rule.allows(store, thing, who, needed):
            command = rule.share_command(thing, who, needed)
            hint = f"{old.owner_name} can share it: {command}; then {hint}"
        raise ConflictError(
            f"app {app.name} has the {old.kind} {old.name} of {old.owner_name}, but that name means"
            f" the one of {new.owner_name} to you",
            hint=hint,
        )
