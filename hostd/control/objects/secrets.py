"""Writing secrets. Their values are encrypted before they reach the store."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass

from hostd.clock import Clock
from hostd.control.objects.object_names import check_not_in_lab, no_object, secret_to_write
from hostd.control.objects.objects import PREFIXES
from hostd.control.objects.repeats import repeatable
from hostd.errors import (
    AlreadyExistsError,
    ConflictError,
    Error,
    InvalidError,
    PayloadTooLargeError,
)
from hostd.ids import new_id
from hostd.model import SecretPut
from hostd.shared.limits import SECRET_BYTES_MAX
from hostd.store import Sealer, SecretRow, Store, WriteSecret

TRIES = 5
"""Of an update that others overtake."""


def checked(env: dict[str, str]) -> dict[str, str]:
    """The variables of one secret; PayloadTooLargeError when they are too many bytes."""
    size = sum(len(key) + len(value.encode()) for key, value in env.items())
    if size > SECRET_BYTES_MAX:
        raise PayloadTooLargeError(
            f"secret is {size} bytes, at most {SECRET_BYTES_MAX} are allowed",
            hint="put files into a volume",
        )
    return env


@dataclass(frozen=True)
class Secrets:
    """Encrypts and stores secrets."""

    store: Store
    clock: Clock
    sealer: Sealer

    @repeatable
    async def put(self, request_id: str, wanted: SecretPut, owner: str) -> str:
        """Make a secret of this owner, or replace or update its variables, and return its id."""
        checked(wanted.env)
        for _ in range(TRIES - 1):
            # Another request may have written the secret between the look-up and the write.
            with suppress(ConflictError, AlreadyExistsError):
                return await self._write(request_id, wanted, owner)
        return await self._write(request_id, wanted, owner)

    def _holds(self, row: SecretRow, env: dict[str, str]) -> bool:
        try:
            return self.sealer.open(row.sealed) == env
        except Error:  # A secret that this lab's key does not open must still be replaceable.
            return False

    async def _write(self, request_id: str, wanted: SecretPut, owner: str) -> str:
        store = self.store
        known = await secret_to_write(store, wanted, owner)
        row = await store.secrets.find(known.id) if known else None
        env = wanted.env
        if wanted.mode == "update":
            if row is None:
                raise await no_object(store, "secret", wanted.name, wanted.environment, owner)
            env = checked({**self.sealer.open(row.sealed), **env})
        if known and wanted.mode == "new":
            hint = "--force replaces its variables"
            raise AlreadyExistsError(f"secret {wanted.name} exists already", hint=hint)
        name = known.name if known else wanted.name
        if "/" in name:
            raise InvalidError(
                f"there is no secret {name}, and the name of a new one cannot have a slash",
                hint="an operator gives one away with hostctl secret unshare NAME --owner USER",
            )
        if wanted.is_shared:
            own_id = known.id if known else ""
            await check_not_in_lab(store, "secret", name, wanted.environment, own_id)
        # A new revision replaces containers, and a script may write the same values every day.
        is_same = row is not None and self._holds(row, env)
        command = WriteSecret(
            at_us=self.clock.wall_us(),
            id=known.id if known else new_id(PREFIXES["secret"]),
            environment=wanted.environment,
            name=name,
            keys=tuple(sorted(env)),
            sealed=self.sealer.seal(env),
            revision=row.revision if row and is_same else new_id("rv"),
            must_be_new=row is None,
            based_on=row.revision if row and wanted.mode == "update" else None,
            owner=owner,
            is_shared=wanted.is_shared,
        )
        return str(await self.store.propose_once(command, request_id))
