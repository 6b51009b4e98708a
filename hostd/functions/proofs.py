"""Starts functions of a version that is not published yet, to find out whether they can start.

The version is its app's *candidate* (``versions``), so no request, schedule or client can reach it.
A function gets one ordinary container, which is the first warm one if the version is published.
Where that would need a GPU, a gang or a cloud instance, or gets no place, a small container only
imports the function's module.
"""

from __future__ import annotations

import dataclasses
import hashlib
import re
from dataclasses import dataclass

from msgspec import UNSET
from msgspec.structs import replace

from hostd.errors import Error
from hostd.functions.apps import App
from hostd.functions.dispatch import Pool, Trial
from hostd.functions.engine import Engine
from hostd.ids import FunctionId, derived_id
from hostd.model import FunctionDefinition, FunctionSpec
from hostd.model.apps import MEMORY_SNAPSHOT

IMPORT_ONLY = "HOSTD_IMPORT_ONLY"
"""With this variable the runner is ready after the import (``runner/load.py``)."""
PLACE_WAIT_US = 5_000_000
"""After so long without a place for the ordinary container, only the import is tried."""
_ABOUT_GPUS = re.compile(r"cuda|nvidia|nvml|nccl|triton|gpu", re.IGNORECASE)
_MISSING_MODULE = "which the image does not have"


@dataclass(frozen=True, slots=True)
class Failure:
    """A function that does not start."""

    function: str
    error: Error
    container_id: str


class Proof:
    """The test of one function of a candidate. Whoever waits for it calls ``advance``."""

    def __init__(
        self, engine: Engine, app: App, function: FunctionDefinition, *, is_import_only: bool
    ) -> None:
        self._engine = engine
        self._app = app
        self._pools = app.others[function.version]
        self._function = function
        self._tried_id = function.id
        self._placed_us = engine.clock.monotonic_us()
        self.name = function.spec.name
        self.is_import_only = False
        if is_import_only or _needs_scarce_place(function.spec):
            self._try_import()
        else:
            self._start()

    @property
    def _pool(self) -> Pool:
        return self._pools[self._tried_id]  # A changed secret may have replaced it.

    def _start(self) -> None:
        self._pool.trial = Trial.WANTED
        self._engine.fleet.scale(self._pool)

    def _try_import(self) -> None:
        function = _for_import(self._function)
        pool = Pool(function, self._app.name, self._engine.clock, self._app.owner)
        pool.set_aside()
        self._pools[function.id], self._tried_id = pool, function.id
        self.is_import_only = True
        self._start()

    def advance(self) -> None:
        """Fall back to the import if the function's own demands keep it from getting a place."""
        pool, now_us = self._pool, self._engine.clock.monotonic_us()
        spec = pool.function.spec
        if not self.is_pending or pool.containers:
            self._placed_us = now_us
        elif now_us - self._placed_us > PLACE_WAIT_US and (spec.cpu or spec.memory_mib):
            pool.trial = Trial.NONE
            self._engine.fleet.scale(pool)
            self._try_import()

    @property
    def is_pending(self) -> bool:
        """Whether it has neither started nor failed yet, and its app has not been stopped."""
        return self._pool.trial is Trial.WANTED and not self._pool.is_closed

    @property
    def request_id(self) -> str | None:
        """The id under which it waits in the queue; None if it has a container or is decided."""
        return self._pool.request_id if self.is_pending and not self._pool.containers else None

    @property
    def failure(self) -> Failure | None:
        """Why it does not start, unless the cause may be the GPU that it has not been given."""
        pool = self._pool
        if pool.trial is not Trial.FAILED or (error := pool.last_failure) is None:
            return None
        may_need_gpu = _ABOUT_GPUS.search(error.text) and _MISSING_MODULE not in error.text
        if self._function.spec.gpu and may_need_gpu:
            return None
        return Failure(self.name, error, pool.last_crash[0] if pool.last_crash else "")

    @property
    def has_started(self) -> bool:
        """Whether its container has become ready."""
        return self._pool.trial is Trial.NONE


def _needs_scarce_place(spec: FunctionSpec) -> bool:
    return bool(spec.gpu) or spec.size > 1 or spec.cloud not in (UNSET, "auto", "never")


def _for_import(function: FunctionDefinition) -> FunctionDefinition:
    """Return a function with the same image, files, secrets and mounts, which reserves nothing."""
    spec = function.spec
    env = {name: value for name, value in spec.env.items() if name != MEMORY_SNAPSHOT}
    needs_host = not _needs_scarce_place(spec)
    small = replace(
        spec,
        env={**env, IMPORT_ONLY: "1"},
        web=None,
        methods=[],
        is_class=False,
        gpu=[],
        cpu=None,
        memory_mib=None,
        memory_limit_mib=spec.memory_limit_mib or spec.memory_mib,
        disk_mib=None,
        nodes=UNSET,
        rdma=UNSET,
        cloud="never",
        regions=UNSET,
        hosts=spec.hosts if needs_host else [],
        labels=spec.labels if needs_host else {},
    )
    own_id = FunctionId(derived_id("fu", hashlib.sha256(f"{function.id} import".encode()).digest()))
    return dataclasses.replace(function, id=own_id, spec=small, variant_of=function.id)
