"""What a container tells its owner."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol

from hostd.errors import Error
from hostd.ids import ContainerId
from hostd.model import InputTimings, OutputStatus

LOST = b'{"code":"unreachable","detail":"the input was lost with a connection to its container"}'
"""The field of a ``failed`` output that is nobody's fault: the container goes on, and the input may
run again. No runner can say this."""
DECLINED = b'{"code":"unreachable","detail":"its container had stopped taking inputs"}'
"""The same for an input that a retiring container has not begun."""
GPU_BROKEN = b'{"code":"unreachable","detail":"a CUDA error broke the GPU of its container"}'
"""The same for an input that ran beside the first one to raise a sticky CUDA error."""


def is_lost(status: OutputStatus, fields: Sequence[bytes]) -> bool:
    """Whether an output is nobody's fault, so that its input may run again."""
    return status == "failed" and fields[0] in (LOST, DECLINED, GPU_BROKEN)


class ContainerEvents(Protocol):
    """What the owner of a container is told, on the event loop; must not wait."""

    def container_state(self, container_id: ContainerId, state: str) -> None:
        """It reached ``pulling``, ``creating``, ``starting`` or ``warming``."""

    def container_ready(self, container_id: ContainerId, phases_us: Mapping[str, int]) -> None:
        """It takes inputs; ``phases_us``: the parts of its start, whose sum is the wall time."""

    def input_output(
        self,
        container_id: ContainerId,
        token: int,
        status: OutputStatus,
        fields: Sequence[bytes],
        timings: InputTimings,
    ) -> None:
        """An input was answered, wholly or (``yield``) in part; its lines were handed on before."""

    def input_ended(self, container_id: ContainerId, token: int, timings: InputTimings) -> None:
        """An input has returned, and its answer waits for a commit. This news may be dropped."""

    def container_line(
        self, container_id: ContainerId, stream: str, text: bytes, at_us: int
    ) -> None:
        """It wrote a line."""

    def container_exited(
        self, container_id: ContainerId, error: Error | None, summary: str
    ) -> None:
        """Its processes have ended; once, and last. No error: it was stopped on request."""
