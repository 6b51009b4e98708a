"""What all function containers of a daemon share."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING

from hostd.agent.functions.credentials import ContainerCredentials
from hostd.agent.functions.function_spec import (
    Shares,
    allow_source,
    container_spec,
    entrypoint_of,
    is_modal,
    memory_limit_bytes,
)
from hostd.agent.functions.image_bytecode import ImageBytecode
from hostd.agent.functions.interpreter import find_python
from hostd.agent.functions.runner_link import Load
from hostd.agent.functions.shared_memory import SharedMemory
from hostd.agent.functions.staging import stage_for_modal
from hostd.agent.functions.web_hub import WebHub
from hostd.agent.saved_state import SavedStates
from hostd.clock import Clock
from hostd.config import Config
from hostd.ids import ContainerId, ImageId
from hostd.model import FunctionDefinition
from hostd.runtime.allocation import Allocations
from hostd.runtime.attachments import Attached
from hostd.runtime.spec import ContainerSpec

if TYPE_CHECKING:
    from hostd.fs import CAS, ImageStore

PYTHONS_MAX = 1_000
"""Images whose interpreter is remembered; finding it takes a millisecond."""


CALM_TIMEOUT_S = 3.0
"""A clean-up that waited this long for a moment without starts goes on with them."""


class StartsUnderWay:
    """Which containers are being started: clean-ups let them go first.

    A burst of short containers otherwise pays for the ends of the first while the last still wait
    for a processor. The ids are a set, so that an end may be told twice.
    """

    def __init__(self) -> None:
        self._ids: set[str] = set()
        self._none = asyncio.Event()
        self._none.set()

    def begin(self, container_id: str) -> None:
        """A container was asked for."""
        self._ids.add(container_id)
        self._none.clear()

    def end(self, container_id: str) -> None:
        """It is ready, or will never be."""
        self._ids.discard(container_id)
        if not self._ids:
            self._none.set()

    async def wait_none(self) -> None:
        """Wait until none is under way, or for CALM_TIMEOUT_S."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(CALM_TIMEOUT_S):
                await self._none.wait()


@dataclass(frozen=True, slots=True, kw_only=True)
class Workshop:
    """Parts of the daemon, and the bounds on starts and clean-ups."""

    allocations: Allocations
    images: ImageStore
    cas: CAS
    clock: Clock
    config: Config
    run_dir: Path
    saved: SavedStates
    staged: asyncio.Event
    """Set when ``lib`` is there."""
    starts: asyncio.Semaphore
    under_way: StartsUnderWay
    clean_ups: asyncio.Semaphore
    credentials: ContainerCredentials | None
    """None: containers cannot use the API."""
    web: WebHub
    """Where containers take up web requests."""
    memory: SharedMemory
    bytecode: ImageBytecode
    pythons: dict[ImageId, str]
    """Interpreter of each image, as far as it is known."""

    @property
    def lib(self) -> Path:
        """What containers see as ``/run/hostd/lib``."""
        return self.run_dir / "lib"

    def shares(self, container_id: ContainerId, io: Path) -> Shares:
        """What a container sees of this host."""
        if self.credentials is None:
            return Shares(lib=self.lib, io=io)
        return Shares(
            lib=self.lib,
            io=io,
            api=self.config.container_socket.parent,
            credential=self.credentials.issue(container_id),
        )

    def runner_spec(
        self,
        container_id: ContainerId,
        function: FunctionDefinition,
        root: Path,
        attached: Attached,
        io: Path,
    ) -> ContainerSpec:
        """The container that runs the runner, in a mounted root; blocking."""
        image, settings = function.layers[-1], self.config.runtime
        config = self.images.manifest(image).config
        allow_source(root, config.user)
        if is_modal(function):
            stage_for_modal(self.lib)
        if entrypoint_of(function, config):
            # By name after an entrypoint, which may change PATH to choose another.
            python = "python3"
        else:
            python = self.python(image, root, config.env)
            self.bytecode.give(image, python, root=root, io=io)
        made = container_spec(
            container_id,
            function,
            config,
            root=root,
            python=python,
            shares=self.shares(container_id, io),
            attached=attached,
            memory_limit_bytes=memory_limit_bytes(function, settings.memory_default_mib),
        )
        return replace(made, outlives=settings.outlive_s > 0)

    async def load_of(self, function: FunctionDefinition, *, is_copy: bool = False) -> Load:
        """What a runner must load; a serialized function is read from the store, but for a copy."""
        spec, blob = function.spec, b""
        if function.serialized is not None and not is_copy:
            await self.allocations.fs.have_blob(function.serialized)
            blob = await asyncio.to_thread(self.cas.read, function.serialized)
        return Load(
            name=spec.name,
            module=spec.module,
            qualname=spec.qualname,
            is_generator=spec.is_generator,
            serialized=blob,
            python_version=spec.python_version or "",
            is_class=spec.is_class,
            is_batched=spec.batch_size_max > 0,
            inputs_max=spec.inputs_max,
            wait_s=self.config.runtime.outlive_s,
            parameters=spec.parameters,
        )

    def python(self, image: ImageId, root: Path, env: Mapping[str, str]) -> str:
        """The interpreter of an image, of which this is a mounted root; blocking."""
        known = self.pythons.get(image)
        if known is None:
            if len(self.pythons) >= PYTHONS_MAX:
                self.pythons.clear()
            known = self.pythons[image] = find_python(root, env)
        return known
