"""Functions made of functions: with other options, or a class with parameters; and methods.

A client names what it calls by a reference that says everything:

    fu-01j9…                      a function
    fu-01j9…:predict              a method of a class
    fu-01j9…+eyJwYXJh…:predict    the same of a variant: base64url of a JSON object with
                                  ``parameters`` (of the class) and ``options`` (of FunctionSpec)

So nothing must be registered, stored or found again after a restart: the first call of a variant
makes its pool, with containers and limits of its own. A new version of the app makes new ones.
"""

from __future__ import annotations

import hashlib
from binascii import Error as Base64Error
from collections.abc import Mapping
from dataclasses import dataclass, replace

import msgspec

from hostd.errors import (
    InvalidError,
    NotFoundError,
    PermissionDeniedError,
    ResourceExhaustedError,
)
from hostd.functions.differences import change_of
from hostd.functions.dispatch import Pool
from hostd.functions.engine import Engine
from hostd.ids import FunctionId, derived_id
from hostd.model import BucketMount, FunctionDefinition, FunctionSpec, HostMount
from hostd.model.apps import MEMORY_SNAPSHOT
from hostd.store.sealing import PREFIX as SEALED

VARIANTS_MAX = 10_000
"""Pools in memory, of all apps together. Those without work make room for new ones."""
_FIXED = frozenset(FunctionSpec.__struct_fields__) & {
    "name", "image_id", "module", "qualname", "source", "serialized", "python_version",
    "is_generator", "is_class", "methods", "parameters", "signatures", "allow_submit",
}  # fmt: skip
"""What makes it this function; everything else is an option."""


@dataclass(frozen=True, slots=True)
class Reference:
    """A reference in its parts."""

    function_id: FunctionId
    """Of the function itself, without anything."""
    difference: str
    method: str

    @classmethod
    def parse(cls, text: str) -> Reference:
        """Take it apart; whether the parts mean something is found out later."""
        rest, _, method = text.partition(":")
        function_id, _, difference = rest.partition("+")
        return cls(FunctionId(function_id), difference, method)


def variant_of(base: FunctionDefinition, difference: str) -> FunctionDefinition:
    """The function with what is different.

    Raises:
        InvalidError: the reference is damaged, or an option is unknown or out of range.
    """
    try:
        change = change_of(difference)
        if fixed := _FIXED & change.options.keys():
            raise InvalidError(f"{', '.join(sorted(fixed))} of a function cannot be changed")
        # A minimum is a promise for the function itself, not for each set of parameters.
        fields = {**msgspec.to_builtins(base.spec), "min_containers": 0, **change.options}
        if base.spec.has_memory_snapshot and isinstance(fields["env"], dict):
            fields["env"] = {MEMORY_SNAPSHOT: "1", **fields["env"]}
        if change.parameters:
            fields["parameters"] = msgspec.json.encode(change.parameters).decode()
        spec = msgspec.convert(fields, FunctionSpec)
    except (Base64Error, msgspec.ValidationError, msgspec.DecodeError) as error:
        raise InvalidError(f"variant of function {base.spec.name}: {error}") from error
    identity = hashlib.sha256(f"{base.id}+{difference}".encode()).digest()
    own_id = FunctionId(derived_id("fu", identity))
    return replace(base, id=own_id, spec=spec, variant_of=base.id, difference=difference)


def _rights(spec: FunctionSpec) -> set[str]:
    """What the code of a function may use that other code may not."""
    secrets = {*spec.secrets}
    rights = set()
    for mount in spec.mounts:
        if isinstance(mount, BucketMount) and mount.secret is not None:
            secrets.add(mount.secret)
        elif isinstance(mount, HostMount):
            rights.add(f"directory {mount.host_path} of the host")
    # Sealed variables are no right: who names them has sealed them.
    rights.update(f"secret {each}" for each in secrets if not each.startswith(SEALED))
    if spec.callback_url:
        rights.add(f"a callback to {spec.callback_url}")
    if not spec.block_network:
        rights.add("the network")
    if not spec.restrict_access:
        rights.add("the API")
    return rights


class Variants:
    """Finds the pool that a reference means, and makes it when it is a new variant."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._known: dict[str, FunctionId] = {}
        """Variants by their reference without the method."""

    def find(self, reference: str, version: int = 0) -> tuple[Pool, str]:
        """The pool and the method; empty for functions that are no classes.

        ``version`` is that of a deployed app, and 0 means the newest.

        Raises:
            NotFoundError: no running app has the function.
            InvalidError: see ``variant_of``.
            ResourceExhaustedError: VARIANTS_MAX have work.
        """
        pool = self._engine.apps.pools.get(FunctionId(reference))
        if pool is not None and version in (0, pool.function.version):
            return pool, ""
        whole, _, method = reference.partition(":")
        pools = self._pools_of(Reference.parse(reference).function_id, version)
        pool = pools.get(self._known.get(whole, FunctionId(whole)))
        if pool is not None:
            return pool, method
        parts = Reference.parse(reference)
        base = pools.get(parts.function_id)
        if base is None or not parts.difference:
            raise NotFoundError(
                f"function {parts.function_id} does not exist, or its app has stopped"
            )
        return self._add(whole, variant_of(base.function, parts.difference)), method

    def _pools_of(self, function_id: FunctionId, version: int) -> Mapping[FunctionId, Pool]:
        """Return the pools among which a function has that of a version, if it has one."""
        apps = self._engine.apps
        newest = apps.pools.get(function_id)
        if not version or (newest is not None and newest.function.version == version):
            return apps.pools
        if newest is not None:
            return apps.running[newest.function.app_id].others.get(version, {})
        versions = (app.others.get(version, {}) for app in apps.running.values())
        return next((pools for pools in versions if function_id in pools), {})

    def check_asked_in_container(
        self, reference: str, asking: FunctionDefinition, version: int
    ) -> None:
        """Refuse options by which code in a container would get more rights than were deployed.

        What another app's function finds in its environment and files can make it run other code.

        Raises:
            PermissionDeniedError: the function itself has no such secret, directory or access, or
                is of another environment than the code that asks.
            InvalidError: see ``variant_of``.
        """
        parts = Reference.parse(reference)
        base = self._pools_of(parts.function_id, version).get(parts.function_id)
        if base is None:
            return
        if asking.environment != base.function.environment:
            raise PermissionDeniedError(
                f"function {base.name} is in environment {base.function.environment}, and this code"
                f" runs in {asking.environment}",
                hint="deploy its app to the environment of those who call it",
            )
        if not parts.difference:
            return
        function = variant_of(base.function, parts.difference)
        more = _rights(function.spec) - _rights(base.function.spec)
        if asking.app_id != base.function.app_id:
            for name in ("env", "mounts", "secrets"):
                if getattr(function.spec, name) != getattr(base.function.spec, name):
                    more.add(f"other {name}")
        if more:
            raise PermissionDeniedError(
                f"code in containers cannot give function {function.spec.name}"
                f" {', '.join(sorted(more))}",
                hint="name it where the function is defined, or pass Secret.from_dict",
            )

    def _add(self, whole: str, function: FunctionDefinition) -> Pool:
        apps = self._engine.apps
        if len(self._known) >= VARIANTS_MAX:
            self._make_room()
        app = apps.running[function.app_id]
        pool = Pool(function, app.name, self._engine.clock, app.owner)
        if function.version in app.others:
            app.others[function.version][function.id] = pool
            pool.set_aside()
        else:
            app.pools[function.id] = apps.pools[function.id] = pool
        self._known[whole] = function.id
        self._engine.adoption.settle(pool)
        return pool

    def _make_room(self) -> None:
        """Forget variants that have no work and no containers."""
        apps = self._engine.apps
        in_use = {call.pool.function.id for call in self._engine.answers.calls.values()}
        in_use.update(pool.function.id for pool in apps.all_pools() if pool.containers)
        others = [pools for app in apps.running.values() for pools in app.others.values()]
        for whole, function_id in list(self._known.items()):
            if function_id in in_use:
                continue
            del self._known[whole]
            for pools in others:
                if (idle := pools.pop(function_id, None)) is not None:
                    self._engine.fleet.close_pool(idle, "not used")
            pool = apps.pools.get(function_id)
            if pool is not None:
                self._engine.fleet.close_pool(pool, "not used")
                del apps.pools[function_id]
                del apps.running[pool.function.app_id].pools[function_id]
        if len(self._known) >= VARIANTS_MAX:
            raise ResourceExhaustedError(
                f"{len(self._known)} variants of functions have work, at most {VARIANTS_MAX} may",
                hint="pass what differs as an argument instead of as a parameter of the class",
            )


def renewed(pools: dict[FunctionId, Pool], functions: list[FunctionDefinition]) -> None:
    """Add the variants that an app has to the functions of its new version."""
    by_id = {each.id: each for each in functions}
    for pool in pools.values():
        base = by_id.get(pool.function.variant_of or FunctionId(""))
        if base is not None:
            functions.append(variant_of(base, pool.function.difference))
