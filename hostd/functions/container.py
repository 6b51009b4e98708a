"""What the scheduler knows of one container."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from hostd.errors import Error
from hostd.functions.allocation import Allocation, Phase
from hostd.functions.calls import Call, Input
from hostd.functions.models.window import Window
from hostd.functions.stacks import StackDump
from hostd.ids import ContainerId
from hostd.model import OutputStatus, RunnerInput

if TYPE_CHECKING:
    from hostd.functions.dispatch import Pool
    from hostd.functions.ports import ContainerHandle
    from hostd.scheduler.timers import Timer


class Container:
    """One container. Changed only between two awaits."""

    __slots__ = (
        "allocation",
        "awaited_depth",
        "begun_us",
        "begun_wall_us",
        "browsers",
        "cancel_timer",
        "cancelled_us",
        "children",
        "commit_timer",
        "committing",
        "deadline_timer",
        "handle",
        "has_succeeded",
        "head_us",
        "host_id",
        "id",
        "idle_us",
        "in_flight",
        "inputs_done",
        "inputs_sent",
        "is_closed",
        "is_preempted",
        "is_waiting",
        "kept_requests",
        "launch_phases_us",
        "pool",
        "ready_us",
        "stack_dump",
        "start_failure",
        "start_timer",
        "states_us",
        "unsent",
        "window",
    )

    def __init__(  # noqa: PLR0915 - one line for each field
        self, container_id: ContainerId, pool: Pool, *, now_us: int, wall_us: int
    ) -> None:
        self.id = container_id
        self.pool = pool
        self.allocation = Allocation(id=container_id, begun_us=now_us)
        self.begun_wall_us = wall_us
        self.handle: ContainerHandle | None = None
        self.host_id = ""
        """Where it runs, when there are several hosts."""
        self.in_flight: dict[int, Input] = {}
        """By token, in the order they were sent. The first runs, even if nobody waits for it; the
        others run beside it or wait behind it, as the function has it."""
        self.committing: dict[int, tuple[Input, int]] = {}
        """The inputs that have returned and left ``in_flight``, each with the time at which it
        began. Their answers come when the container's files are committed."""
        self.unsent: list[RunnerInput] = []
        """The last of them, which it gets when their attempts are on record."""
        self.head_us = 0
        """When the first one's turn began."""
        self.begun_us: dict[int, int] = {}
        """When each was begun, of a function whose inputs run side by side."""
        self.window: Window | None = None
        """How many requests it takes, if it is an engine of a served model."""
        self.idle_us = 0
        self.ready_us = 0
        self.launch_phases_us: dict[str, int] = {}
        self.states_us: dict[str, int] = {}
        """When its start reached each state."""
        self.inputs_sent = 0
        self.inputs_done = 0
        self.has_succeeded = False
        """Its one input, of a single-use container: its age tells how long such work takes."""
        self.browsers: set[str] = set()
        """The sessions of the browsers whose pages it has served; see ``open_pages``."""
        self.is_closed = False
        """Takes no more inputs: it ends, or shall."""
        self.is_preempted = False
        """It ends because its owner has borrowed. Its inputs run again, and that is no retry."""
        self.children: dict[int, int] = {}
        """Open calls that its inputs made, by the token of the input."""
        self.awaited_depth = 0
        """While it has children: no call that it waits for, even indirectly, is less deep."""
        self.kept_requests: set[int] = set()
        """The tokens of web requests that an earlier leader has placed, and that go on."""
        self.is_waiting = False
        """It only waits for such calls; see ``nesting``."""
        self.start_failure: Error | None = None
        """Why the scheduler itself ended the start."""
        self.stack_dump: StackDump | None = None
        """What it has said of its stacks, since an input came close to its timeout."""
        self.start_timer: Timer | None = None
        self.deadline_timer: Timer | None = None
        self.cancel_timer: Timer | None = None
        self.commit_timer: Timer | None = None
        self.cancelled_us = 0
        """When an input in it was cancelled last."""

    @property
    def head(self) -> Input | None:
        """The input that runs now, or the one that has run longest."""
        for entry in self.in_flight.values():
            return entry
        return None

    @property
    def speaker(self) -> Input | None:
        """Whose output its lines are; None when several run, or nothing does."""
        return self.head if len(self.in_flight) == 1 or not self.pool.is_shared else None

    @property
    def only_call(self) -> Call | None:
        """The call to which all its present inputs belong, as those of a map may."""
        calls = (entry.call for entry in self.in_flight.values())
        first = next(calls, None)
        return first if all(each is first for each in calls) else None

    @property
    def is_all_waiting(self) -> bool:
        """Whether each of its inputs waits for a call that it made."""
        return bool(self.in_flight) and self.children.keys() >= self.in_flight.keys()

    @property
    def is_ready(self) -> bool:
        """Whether inputs may be sent to it."""
        return self.allocation.phase is Phase.READY and not self.is_closed

    @property
    def state(self) -> str:
        """As ``ContainerInfo.state`` names it."""
        if self.allocation.phase is Phase.READY:
            return "busy" if self.in_flight else "idle"
        if self.allocation.phase is Phase.DRAINING:
            return Phase.STOPPING.value
        return self.allocation.phase.value

    def accepts(self, token: int, status: OutputStatus) -> bool:
        """Return whether an output counts.

        That of an input which was taken back does not. Neither does an exception that the SIGTERM
        of a preemption may have caused: the input runs again when its container is gone.
        """
        if status == "raised" and self.is_preempted and self.allocation.phase is Phase.STOPPING:
            return False
        return token in self.in_flight

    def wanted(self) -> Iterator[tuple[int, Input]]:
        """Inputs in it that somebody still waits for."""
        return ((token, entry) for token, entry in self.in_flight.items() if entry.token == token)

    def running(self) -> list[tuple[int, Input]]:
        """Inputs in it that have begun, by token; not those that wait behind the first."""
        held = list(self.in_flight.items())
        return held if self.pool.is_shared else held[:1]

    def timers(self) -> Iterator[Timer]:
        """Those that are set."""
        for timer in (self.start_timer, self.deadline_timer, self.cancel_timer, self.commit_timer):
            if timer is not None:
                yield timer
