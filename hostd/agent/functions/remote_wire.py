"""What travels between the leader and the host that runs one of its containers.

One channel per container, from the order to start it until it is gone. Both sides speak in these
records (msgpack); payloads are opaque here as everywhere. When the channel is lost, a container
that can goes on alone (``custody``): the leader takes it up again on another channel, or the next
leader does, which asks each host first what it has.
"""

from __future__ import annotations

import msgspec

from hostd.ids import ContainerId
from hostd.model import FunctionDefinition, HeldInput, InputTimings, OutputStatus, RunnerInput
from hostd.runtime.patience import Patience

RUN, CLAIM = "container.run", "container.claim"
"""Names of the services."""


class Launch(msgspec.Struct, frozen=True, array_like=True, tag="launch"):
    """Start a container. The first message, once."""

    container_id: ContainerId
    function: FunctionDefinition
    gpus: list[str]
    """Their ids; for it alone."""


class Resume(msgspec.Struct, frozen=True, array_like=True, tag="resume"):
    """Go on with a container that nobody follows. The first message, instead of ``Launch``."""

    container_id: ContainerId
    logged_until_us: int
    """The leader has its lines until then."""


class RunStep(msgspec.Struct, frozen=True, array_like=True, tag="step"):
    """Run a build step. The first message, instead of ``Launch``; only ``build/`` reads the order.

    The step's lines come back, then its image as the one field of an ``Output``, then ``Exited``.
    Its container ends with the channel, since a build does not outlive the daemon that runs it.
    """

    order: bytes


class Acknowledge(msgspec.Struct, frozen=True, array_like=True, tag="ack"):
    """The lines until this time are in the leader's log: nobody needs them again."""

    until_us: int


class CancelInput(msgspec.Struct, frozen=True, array_like=True, tag="cancel"):
    """As ``ContainerHandle.cancel_input``."""

    token: int


class PrintStacks(msgspec.Struct, frozen=True, array_like=True, tag="stacks"):
    """Asks for ``ContainerHandle.print_stacks``."""


class PauseInput(msgspec.Struct, frozen=True, array_like=True, tag="pause"):
    """Asks for ``ContainerHandle.pause_input``."""

    token: int
    is_paused: bool


class WithdrawInput(msgspec.Struct, frozen=True, array_like=True, tag="withdraw"):
    """Asks for ``ContainerHandle.withdraw_input``."""

    token: int


class Stop(msgspec.Struct, frozen=True, array_like=True, tag="stop"):
    """As ``ContainerHandle.stop``; no grace: the host's own."""

    grace_s: float | None


class Kill(msgspec.Struct, frozen=True, array_like=True, tag="kill"):
    """As ``ContainerHandle.kill``."""


class Resumed(msgspec.Struct, frozen=True, array_like=True, tag="resumed"):
    """The answer to ``Resume``, before everything else."""

    tokens: list[int]
    """Inputs that it has, or whose answers follow; others never arrived."""


class State(msgspec.Struct, frozen=True, array_like=True, tag="state"):
    """As ``ContainerEvents.container_state``."""

    state: str


class Ready(msgspec.Struct, frozen=True, array_like=True, tag="ready"):
    """As ``ContainerEvents.container_ready``."""

    phases_us: dict[str, int]


class Output(msgspec.Struct, frozen=True, array_like=True, tag="output"):
    """As ``ContainerEvents.input_output``."""

    token: int
    status: OutputStatus
    fields: list[bytes]
    timings: InputTimings


class Ended(msgspec.Struct, frozen=True, array_like=True, tag="ended"):
    """An input has ended, although its answer may still wait for a commit."""

    token: int
    timings: InputTimings


class Line(msgspec.Struct, frozen=True, array_like=True, tag="line"):
    """As ``ContainerEvents.container_line``."""

    stream: str
    text: bytes
    at_us: int


class Used(msgspec.Struct, frozen=True, array_like=True, tag="used"):
    """What it uses; told every other second, and more often just after its start."""

    pid: int | None
    memory_bytes: int
    cpu_s: float
    runnable: int
    held_bytes: int
    """``Pressure`` explains these two fields."""


class Exited(msgspec.Struct, frozen=True, array_like=True, tag="exited"):
    """As ``ContainerEvents.container_exited``; the last message."""

    problem: dict[str, object] | None
    summary: str


Order = (
    Launch
    | Resume
    | RunStep
    | RunnerInput
    | CancelInput
    | PrintStacks
    | PauseInput
    | WithdrawInput
    | Stop
    | Kill
    | Acknowledge
)
Report = Resumed | State | Ready | Output | Ended | Line | Used | Exited


class LeftContainer(msgspec.Struct, frozen=True, array_like=True):
    """A container that goes on although nobody follows it."""

    id: ContainerId
    function: FunctionDefinition
    gpus: list[str]
    inputs: list[HeldInput]
    """Those that it runs, and those whose answers wait."""
    answered: list[int] = []
    """The inputs with these tokens have ended."""


class Claim(msgspec.Struct, frozen=True, array_like=True):
    """The leader of this term follows all containers now: which are there?"""

    term: int


class Claimed(msgspec.Struct, frozen=True, array_like=True):
    """The answer to ``Claim``."""

    now_us: int
    """On the monotonic clock of the host, as are the times of the inputs."""
    containers: list[LeftContainer]
    others: list[ContainerId]
    """Containers that this leader follows already, and those that are being ended."""
    boot_id: str
    patience: Patience
