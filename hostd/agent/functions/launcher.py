"""Starts functions' containers: the door to ``function_container``.

One task per container, all of them in the task group of ``Launcher.run``; when that ends, no
container is left. How many start and are cleaned up at a time is bounded here.

Containers that outlived an earlier daemon wait in ``survivors`` until somebody who knows their
function resumes them; ``custody`` ends those that nobody wants.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from hostd.agent.functions.credentials import ContainerCredentials
from hostd.agent.functions.events import ContainerEvents
from hostd.agent.functions.function_container import FunctionContainer
from hostd.agent.functions.function_spec import held_by
from hostd.agent.functions.image_bytecode import ImageBytecode
from hostd.agent.functions.shared_memory import SharedMemory
from hostd.agent.functions.staging import stage
from hostd.agent.functions.survivors import Survivor, remove_others
from hostd.agent.functions.templates import Templates
from hostd.agent.functions.web_hub import WebHub
from hostd.agent.functions.workshop import StartsUnderWay, Workshop
from hostd.agent.saved_state import SavedStates
from hostd.clock import Clock
from hostd.config import Config
from hostd.errors import AlreadyExistsError, DaemonStoppedError
from hostd.ids import ContainerId
from hostd.log import get_logger
from hostd.model import FunctionDefinition
from hostd.runtime.allocation import Allocations
from hostd.runtime.oci import oom_order

if TYPE_CHECKING:
    from hostd.fs import CAS, ImageStore

__all__ = ["FunctionContainer", "Launcher", "LauncherStatistics"]

log = get_logger(__name__)

STARTS_MAX = 8
"""Containers that are mounted, created and started at the same time: more only wait for each other
(2-4 per core are best, measured)."""
CLEAN_UPS_MAX = 4
"""Ends are less urgent than starts."""
RANK_EVERY_S = 2.0
NOTE_EVERY_S = 0.25
"""How often inputs in containers are written down for the next daemon."""
CLOSE_TIMEOUT_S = 20.0
"""For all containers to be gone when the launcher ends; what is left the runtime sweeps."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LauncherStatistics:
    """Counts since the start."""

    containers: int
    """Not cleaned up yet."""
    launched: int


class Indifference:
    """What nobody wants to know of a container."""

    def container_state(self, *_: object) -> None:
        """Nothing."""

    container_ready = container_line = container_exited = container_state
    input_output = input_ended = container_state


class Launcher:
    """Makes function containers. All methods are called on the event loop."""

    def __init__(
        self,
        *,
        allocations: Allocations,
        images: ImageStore,
        cas: CAS,
        run_dir: Path,
        clock: Clock,
        config: Config,
        credentials: ContainerCredentials | None = None,
        survivors: Sequence[Survivor] = (),
    ) -> None:
        self.libs_in_use: Sequence[str] = ()
        """Of other containers of an earlier daemon; set before ``run``."""
        self.web = WebHub()
        """Where containers take up web requests."""
        self.memory = SharedMemory(run_dir)
        """Where large payloads lie."""
        self._shop = Workshop(
            allocations=allocations,
            images=images,
            cas=cas,
            clock=clock,
            config=config,
            run_dir=run_dir,
            saved=SavedStates(run_dir, allocations.runtime.shim),
            staged=asyncio.Event(),
            starts=asyncio.Semaphore(STARTS_MAX),
            under_way=StartsUnderWay(),
            clean_ups=asyncio.Semaphore(CLEAN_UPS_MAX),
            credentials=credentials,
            web=self.web,
            memory=self.memory,
            bytecode=ImageBytecode(allocations, images, lib=run_dir / "lib"),
            pythons={},
        )
        self.templates = Templates(self._shop)
        """From which containers are forked."""
        self.survivors = {each.id: each for each in survivors}
        """Of an earlier daemon; nobody has resumed them yet."""
        for each in survivors:
            allocations.hold(held_by(each.id, each.function, each.gpus))
        self.templates.expect(survivors)
        self._containers: dict[ContainerId, FunctionContainer] = {}
        self._tasks: asyncio.TaskGroup | None = None
        self._launched = 0
        self._is_draining = False
        self._none_left = asyncio.Event()
        self._none_left.set()

    async def run(self) -> None:
        """Keep containers running until cancelled; then end them all."""
        async with asyncio.TaskGroup() as self._tasks:
            self.templates.begin(self._tasks)
            for container in self._containers.values():
                self._tasks.create_task(self._live(container))
            try:
                self.memory.start()
                await asyncio.to_thread(self._prepare, list(self.survivors.values()))
                self._tasks.create_task(self._shop.bytecode.run())
                self._shop.staged.set()
                self._tasks.create_task(self._keep_ranks())
                while True:
                    await asyncio.sleep(NOTE_EVERY_S)
                    self.note_inputs()
            finally:
                self._end_survivors()
                await self._end_all()
                self.memory.close()

    async def _keep_ranks(self) -> None:
        """Keep the order in which the kernel would end containers, those of all kinds."""
        while True:
            await asyncio.sleep(RANK_EVERY_S)
            running = [
                # The kernel does not see unified memory, so that uses up the request.
                (each.container.cgroup, each.requested_mib - (each.unified_bytes >> 20))
                for each in self._shop.allocations.live.values()
                if each.container is not None and each.container.is_running
            ]
            if any(request_mib for _, request_mib in running):
                await asyncio.to_thread(oom_order.rank, running)

    async def wait_lib(self) -> Path:
        """The directory with the runner and the SDK, which ``run`` begins by making."""
        await self._shop.staged.wait()
        return self._shop.lib

    async def drain(self) -> None:
        """Give all containers their grace period, whoever started them: this host stops."""
        self._is_draining = True
        for container in self._containers.values():
            container.stop()
        with contextlib.suppress(TimeoutError):  # The end of ``run`` kills the rest.
            async with asyncio.timeout(self._shop.config.runtime.stop_grace_s):
                await self._none_left.wait()

    def note_inputs(self) -> None:
        """Write down for the next daemon which inputs the containers have now."""
        for container in self._containers.values():
            container.note_inputs()

    def _end_survivors(self) -> None:
        for container_id in tuple(self.survivors):
            log.info("nobody goes on with a container", container=container_id)
            self.resume(container_id, Indifference()).kill()

    def launch(
        self,
        container_id: ContainerId,
        function: FunctionDefinition,
        events: ContainerEvents,
        *,
        gpus: Sequence[str] = (),
    ) -> FunctionContainer:
        """Begin to start a container; what fails is told by ``container_exited``.

        Args:
            gpus: ids of those that it gets for itself.

        Raises:
            AlreadyExistsError: the id is taken.
            DaemonStoppedError: this host stops.
        """
        if self._is_draining:
            raise DaemonStoppedError("hostd is stopping and starts no more containers")
        if container_id in self._containers:
            raise AlreadyExistsError(f"container {container_id} exists")
        container = FunctionContainer(
            container_id, function, events, self._shop, self.templates, gpus
        )
        self._launched += 1
        self._begin(container)
        return container

    def resume(self, container_id: ContainerId, events: ContainerEvents) -> FunctionContainer:
        """Go on with one of ``survivors``; it is ready and has its inputs."""
        survivor = self.survivors.pop(container_id)
        container = FunctionContainer(
            container_id,
            survivor.function,
            events,
            self._shop,
            self.templates,
            survivor.gpus,
            survivor,
        )
        self._begin(container)
        return container

    def _begin(self, container: FunctionContainer) -> None:
        self._containers[container.id] = container
        self._none_left.clear()
        if self._tasks is not None:
            self._tasks.create_task(self._live(container))

    def statistics(self) -> LauncherStatistics:
        """Counts for status pages."""
        return LauncherStatistics(containers=len(self._containers), launched=self._launched)

    def _prepare(self, survivors: Sequence[Survivor]) -> None:
        remove_others(self._shop.run_dir, survivors)
        stage(self._shop.lib, in_use=[*self.libs_in_use, *(each.lib for each in survivors)])

    async def _live(self, container: FunctionContainer) -> None:
        try:
            await container.live()
        finally:
            self._containers.pop(container.id, None)
            if not self._containers:
                self._none_left.set()

    async def _end_all(self) -> None:
        for container in list(self._containers.values()):
            container.kill()
        try:
            async with asyncio.timeout(CLOSE_TIMEOUT_S):
                await self._none_left.wait()
        except TimeoutError:
            log.exception("containers are left", containers=sorted(self._containers))
