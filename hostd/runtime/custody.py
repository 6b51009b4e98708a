"""Who follows this host's containers of functions, and what happens when nobody does.

The leader's scheduler follows each container, on this host or on another one. It may be lost:
another host leads, the network is cut, a daemon was killed. Containers that are ready
then go on for ``RESUME_S`` and what they tell is kept. Whoever leads finds them among
``survivors``, with those that an earlier daemon of this host left, and gets everything with
``resume``. The others end.

Everything runs on the event loop.
"""

from __future__ import annotations

import asyncio
from collections import ChainMap, deque
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

from hostd.errors import Error
from hostd.ids import ContainerId
from hostd.log import get_logger
from hostd.model import FunctionDefinition, HeldInput, InputTimings, OutputStatus
from hostd.runtime.launcher import Indifference, Launcher
from hostd.runtime.remote_wire import LeftContainer, Output
from hostd.runtime.survivors import RESUME_S, Survivor

if TYPE_CHECKING:
    from hostd.runtime.events import ContainerEvents
    from hostd.runtime.function_container import FunctionContainer

log = get_logger(__name__)

LINES_MAX = 1_000
"""Kept of one container that nobody follows; what it writes beyond is lost."""

Tell = Callable[["ContainerEvents"], None]


class Custody:
    """The launcher, for schedulers that come and go."""

    def __init__(self, launcher: Launcher) -> None:
        self._launcher = launcher
        self._wards: dict[ContainerId, _Ward] = {}
        self._left: dict[ContainerId, Survivor | LeftContainer] = {}
        found: dict[ContainerId, Survivor | LeftContainer] = launcher.survivors  # type: ignore[assignment]  # only read here
        self.survivors: Mapping[ContainerId, Survivor | LeftContainer] = ChainMap(self._left, found)
        """Containers that nobody follows and that may be resumed."""

    def launch(
        self,
        container_id: ContainerId,
        function: FunctionDefinition,
        events: ContainerEvents,
        *,
        gpus: Sequence[str] = (),
    ) -> FunctionContainer:
        """As ``Launcher.launch``."""
        ward = _Ward(container_id, function, gpus, events, self._wards)
        ward.handle = self._launcher.launch(container_id, function, ward, gpus=gpus)
        self._wards[container_id] = ward
        return ward.handle

    def resume(self, container_id: ContainerId, events: ContainerEvents) -> FunctionContainer:
        """Follow one of ``survivors``; it tells what was kept in the next turn of the loop."""
        if self._left.pop(container_id, None) is not None:
            ward = self._wards[container_id]
            ward.follow(events)
        else:
            survivor = self._launcher.survivors[container_id]
            ward = _Ward(container_id, survivor.function, survivor.gpus, events, self._wards)
            ward.is_ready = True
            ward.handle = self._launcher.resume(container_id, ward)
            self._wards[container_id] = ward
        assert ward.handle is not None, container_id
        return ward.handle

    def leave(
        self,
        container_id: ContainerId,
        follower: ContainerEvents,
        answers: Sequence[tuple[HeldInput, Output]] = (),
    ) -> None:
        """A follower has gone; nothing when another one has its place, or the container ended.

        Args:
            container_id: what it followed.
            follower: as given to ``launch`` or ``resume``.
            answers: those that it may not have got.
        """
        ward = self._wards.get(container_id)
        if ward is None or ward.follower is not follower:
            return
        assert ward.handle is not None, container_id
        if not ward.is_ready:
            ward.follow(Indifference())
            ward.handle.kill()
            return
        inputs = [*(held for held, _ in answers), *ward.handle.held.values()]
        ward.leave([output for _, output in answers])
        self._left[container_id] = LeftContainer(container_id, ward.function, ward.gpus, inputs)
        asyncio.get_running_loop().call_later(
            RESUME_S, self._give_up, container_id, ward.times_left
        )
        log.info("container goes on alone", container=container_id, inputs=len(inputs))

    def _give_up(self, container_id: ContainerId, times_left: int) -> None:
        ward = self._wards.get(container_id)
        if container_id in self._left and ward is not None and ward.times_left == times_left:
            log.info("nobody goes on with a container", container=container_id)
            self.resume(container_id, Indifference()).kill()


class _Ward:
    """One container, as the launcher reports to it: passes on what it hears, or keeps it."""

    def __init__(
        self,
        container_id: ContainerId,
        function: FunctionDefinition,
        gpus: Sequence[str],
        follower: ContainerEvents,
        wards: dict[ContainerId, _Ward],
    ) -> None:
        self.function = function
        self.gpus = list(gpus)
        self.follower: ContainerEvents | None = follower
        self.handle: FunctionContainer | None = None
        self.is_ready = False
        self.times_left = 0
        self._id = container_id
        self._wards = wards
        self._listener: ContainerEvents | None = follower
        """The follower, once it has heard what was kept."""
        self._kept: deque[Tell] = deque()
        self._lines = 0

    def leave(self, answers: Sequence[Output]) -> None:
        """Keep what comes, after these answers."""
        self.times_left += 1
        self.follower = self._listener = None
        for each in answers:
            self.input_output(self._id, each.token, each.status, each.fields, each.timings)

    def follow(self, follower: ContainerEvents) -> None:
        """Tell this one from now on. Not at once: it is only about to know the container."""
        self.follower = follower
        asyncio.get_running_loop().call_soon(self._catch_up, follower)

    def _catch_up(self, follower: ContainerEvents) -> None:
        while self._kept and self.follower is follower:
            self._kept.popleft()(follower)
        if self.follower is follower:
            self._listener = follower
            self._lines = 0

    # --- ContainerEvents ------------------------------------------------------------------------

    def container_state(self, container_id: ContainerId, state: str) -> None:
        """Only while it starts, when it is never left."""
        if self._listener is not None:
            self._listener.container_state(container_id, state)

    def container_ready(self, container_id: ContainerId, phases_us: Mapping[str, int]) -> None:
        """From now on it may be left."""
        self.is_ready = True
        if self._listener is not None:
            self._listener.container_ready(container_id, phases_us)

    def input_output(
        self,
        container_id: ContainerId,
        token: int,
        status: OutputStatus,
        fields: Sequence[bytes],
        timings: InputTimings,
    ) -> None:
        """Pass it on, or keep it."""
        if self._listener is not None:
            self._listener.input_output(container_id, token, status, fields, timings)
        elif status != "yield":  # A stream ends with its follower.
            self._kept.append(
                lambda events: events.input_output(container_id, token, status, fields, timings)
            )

    def container_line(
        self, container_id: ContainerId, stream: str, text: bytes, at_us: int
    ) -> None:
        """Pass it on, or keep it."""
        if self._listener is not None:
            self._listener.container_line(container_id, stream, text, at_us)
        elif self._lines < LINES_MAX:
            self._lines += 1
            self._kept.append(
                lambda events: events.container_line(container_id, stream, text, at_us)
            )

    def container_exited(
        self, container_id: ContainerId, error: Error | None, summary: str
    ) -> None:
        """Pass it on, or keep it: answers from before may wait."""
        if self._listener is not None:
            del self._wards[container_id]
            self._listener.container_exited(container_id, error, summary)
        else:
            self._kept.append(lambda events: self._exited(events, error, summary))

    def _exited(self, events: ContainerEvents, error: Error | None, summary: str) -> None:
        self._wards.pop(self._id, None)
        events.container_exited(self._id, error, summary)
