"""What travels between the leader and the host that runs one of its containers.

One channel per container, from the order to start it until it is gone. Both sides speak in these
records (msgpack); payloads are opaque here as everywhere. When the channel is lost, a container
that can goes on alone (``custody``): the leader takes it up again on another channel, or the next
leader does, which asks each host first what it has.
"""

from __future__ import annotations

import msgspec

from hostd.compat.v0_1 import patience as patience_of_0_1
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
    acknowledges: bool = False
    """The leader sends ``Acknowledge``, which one of hostd 0.1.0 does not."""
    pauses: bool = False
    """The leader has hostd 0.6.0 or later, as in ``Resume``."""


class Resume(msgspec.Struct, frozen=True, array_like=True, tag="resume"):
    """Go on with a container that nobody follows. The first message, instead of ``Launch``."""

    container_id: ContainerId
    logged_until_us: int | None = None
    """The leader has its lines until then, and sends ``Acknowledge``. None: hostd 0.1.0."""
    pauses: bool = False
    """The leader sends ``PauseInput``, and so resumes the generators that it finds paused."""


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
    prints_stacks: bool = False
    """It means ``print_stacks`` instead. The token is 0, so a host before 0.6.0 ignores it."""


class PauseInput(msgspec.Struct, frozen=True, array_like=True, tag="pause"):
    """Asks for ``ContainerHandle.pause_input``. A host that says ``can_pause`` knows it."""

    token: int
    is_paused: bool


class WithdrawInput(msgspec.Struct, frozen=True, array_like=True, tag="withdraw"):
    """Asks for ``ContainerHandle.withdraw_input``. A host that says ``can_pause`` knows it."""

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
    can_pause: bool = False


class State(msgspec.Struct, frozen=True, array_like=True, tag="state"):
    """As ``ContainerEvents.container_state``."""

    state: str


class Ready(msgspec.Struct, frozen=True, array_like=True, tag="ready"):
    """As ``ContainerEvents.container_ready``."""

    phases_us: dict[str, int]
    can_pause: bool = False
    """The host knows ``PauseInput``, which one before 0.6.0 does not."""


class Output(msgspec.Struct, frozen=True, array_like=True, tag="output"):
    """As ``ContainerEvents.input_output``."""

    token: int
    status: OutputStatus
    fields: list[bytes]
    timings: InputTimings


class Line(msgspec.Struct, frozen=True, array_like=True, tag="line"):
    """As ``ContainerEvents.container_line``."""

    stream: str
    text: bytes
    at_us: int
    is_kept: bool = False
    """Until it is acknowledged. A host of hostd 0.1.0 keeps none, and knows no ``Acknowledge``."""


class Used(msgspec.Struct, frozen=True, array_like=True, tag="used"):
    """What it uses; told every other second, and more often just after its start."""

    pid: int | None
    memory_bytes: int
    cpu_s: float
    runnable: int = 0
    held_bytes: int = 0
    """``Pressure`` explains these two fields. A host before 0.6.0 sends neither."""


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
    | PauseInput
    | WithdrawInput
    | Stop
    | Kill
    | Acknowledge
)
Report = Resumed | State | Ready | Output | Line | Used | Exited


class LeftContainer(msgspec.Struct, frozen=True, array_like=True):
    """A container that goes on although nobody follows it."""

    id: ContainerId
    function: FunctionDefinition
    gpus: list[str]
    inputs: list[HeldInput]
    """Those that it runs, and those whose answers wait."""
    answered: list[int] = []
    """The inputs with these tokens have ended. Releases before 0.6.0 do not say."""


class Claim(msgspec.Struct, frozen=True, array_like=True):
    """The leader of this term follows all containers now: which are there?"""

    term: int
    is_patient: bool = False
    """It waits as ``Claimed.patience`` says, which a leader of hostd 0.1.0 does not."""


class Claimed(msgspec.Struct, frozen=True, array_like=True):
    """The answer to ``Claim``."""

    now_us: int
    """On the monotonic clock of the host, as are the times of the inputs."""
    containers: list[LeftContainer]
    others: list[ContainerId] = []
    """Containers that this leader follows already, and those that are being ended."""
    boot_id: str = ""
    patience: Patience = patience_of_0_1.ASSUMED
