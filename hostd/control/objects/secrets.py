"""Writing secrets. Their values are encrypted before they reach the store."""

from __future__ import annotations

from contextlib import suppress

from hostd.control.objects.objects import PREFIXES
from hostd.control.objects.repeats import repeatable
from hostd.control.services import Services
from hostd.errors import ConflictError, PayloadTooLargeError
from hostd.ids import new_id
from hostd.model import SecretPut
from hostd.store import WriteSecret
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


@repeatable
async def put(services: Services, request_id: str, wanted: SecretPut, owner: str) -> str:
    """Make a secret of this owner, or replace or update its variables; its id."""
    checked(wanted.env)
    for _ in range(TRIES - 1):
        with suppress(ConflictError):
            return await _write(services, request_id, wanted, owner)
    return await _write(services, request_id, wanted, owner)


async def _write(services: Services, request_id: str, wanted: SecretPut, owner: str) -> str:
    owner = services.store.storable_owner(owner)
    env, based_on = wanted.env, None
    if wanted.mode == "update":
        row = await services.store.secrets.named(wanted.name, wanted.environment)
        if row is None:
            raise missing("secret", wanted.name, wanted.environment)
        env = checked({**services.sealer.open(row.sealed), **env})
        based_on = row.revision
    command = WriteSecret(
        at_us=services.clock.wall_us(),
        id=new_id(PREFIXES["secret"]),
        environment=wanted.environment,
        name=wanted.name,
        keys=tuple(sorted(env)),
        sealed=services.sealer.seal(env),
        revision=new_id("rv"),
        must_be_new=wanted.mode == "new",
        based_on=based_on,
        owner=owner,
        is_private=bool(owner) and not wanted.is_shared,
    )
    return str(await services.store.propose_once(command, request_id))
