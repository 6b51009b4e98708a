"""Writing secrets. Their values are encrypted before they reach the store."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass

from hostd.clock import Clock
from hostd.control.objects.objects import PREFIXES
from hostd.control.objects.repeats import repeatable
from hostd.errors import ConflictError, PayloadTooLargeError
from hostd.ids import new_id
from hostd.model import SecretPut
from hostd.store import Sealer, Store, WriteSecret
from hostd.store.objects import missing

VALUES_BYTES_MAX = 128 * 1024
"""Of one secret: what the kernel passes to a program in one variable (MAX_ARG_STRLEN)."""
TRIES = 5
"""Of an update that others overtake."""


def checked(env: dict[str, str]) -> dict[str, str]:
    """The variables of one secret; PayloadTooLargeError when they are too many bytes."""
    size = sum(len(key) + len(value.encode()) for key, value in env.items())
    if size > VALUES_BYTES_MAX:
        raise PayloadTooLargeError(
            f"secret is {size} bytes, at most {VALUES_BYTES_MAX} are allowed",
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
        """Make a secret of this owner, or replace or update its variables; its id."""
        checked(wanted.env)
        for _ in range(TRIES - 1):
            with suppress(ConflictError):
                return await self._write(request_id, wanted, owner)
        return await self._write(request_id, wanted, owner)

    async def _write(self, request_id: str, wanted: SecretPut, owner: str) -> str:
        owner = self.store.storable_owner(owner)
        env, based_on = wanted.env, None
        if wanted.mode == "update":
            row = await self.store.secrets.named(wanted.name, wanted.environment)
            if row is None:
                raise missing("secret", wanted.name, wanted.environment)
            env = checked({**self.sealer.open(row.sealed), **env})
            based_on = row.revision
        command = WriteSecret(
            at_us=self.clock.wall_us(),
            id=new_id(PREFIXES["secret"]),
            environment=wanted.environment,
            name=wanted.name,
            keys=tuple(sorted(env)),
            sealed=self.sealer.seal(env),
            revision=new_id("rv"),
            must_be_new=wanted.mode == "new",
            based_on=based_on,
            owner=owner,
            is_private=bool(owner) and not wanted.is_shared,
        )
        return str(await self.store.propose_once(command, request_id))
