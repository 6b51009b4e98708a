"""A task: one call of a plain function, which can be cancelled, and repeated after a crash."""

from __future__ import annotations

import os
import pickle
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import ExitStack
from typing import NamedTuple

from hostd.errors import Error, ResourceExhaustedError
from hostd.pool.budget import task_bytes_max
from hostd.pool.worker import DESCRIPTORS_MAX


class Lane(NamedTuple):
    """The tasks of one lane start in order, and lanes take turns."""

    kind: str
    """A constant that names the work in messages, such as "reading metrics"."""
    owner: str = ""
    """The user, volume or disk whose flood or hang must not hold up the others."""


class TaskLostError(Error):
    """A task has no result, because it hung, was cancelled, or lost its process too often."""


class TaskMemoryError(ResourceExhaustedError):
    """A task has reached its limit on memory. It is not repeated, in the pool or elsewhere."""


class Task[T]:
    """A call that was handed to the pool. It has its own copies of arguments and descriptors."""

    def __init__(
        self,
        call: Callable[..., T],
        lane: Lane,
        *,
        descriptors: Sequence[int],
        stall_s: float,
        memory_bytes: int | None,
    ) -> None:
        assert len(descriptors) <= DESCRIPTORS_MAX
        self.lane = lane
        self.stall_s = stall_s
        self.memory_bytes = min(memory_bytes or task_bytes_max(), task_bytes_max())
        self.request = pickle.dumps(call)
        self.is_cancelled = False
        self.outcome: Future[T] = Future()
        """This is done once no process works on the task any more."""
        self.outcome.set_running_or_notify_cancel()  # Only ``Pool.cancel`` cancels a task.
        self.descriptors: list[int] = []
        with ExitStack() as stack:
            for each in descriptors:
                self.descriptors.append(os.dup(each))
                stack.callback(os.close, self.descriptors[-1])
            self._open_files = stack.pop_all()

    def result(self) -> T:
        """Wait for the function's result. Raises its exception, or one of this module."""
        return self.outcome.result()

    def succeed(self, result: T) -> None:
        """End the task with a result. Only the pool calls this."""
        self._open_files.close()
        self.outcome.set_result(result)

    def fail(self, error: Exception) -> None:
        """End the task with an exception. Only the pool calls this."""
        self._open_files.close()
        self.outcome.set_exception(error)

    def lost(self, why: str) -> TaskLostError:
        """Return the error for a task that has no result."""
        return TaskLostError(
            f"the process for {self.lane.kind} {why}",
            hint="try again; dmesg on the host shows a lack of memory or a bad disk",
        )

    def out_of_memory(self) -> TaskMemoryError:
        """Return the error for a task that has reached its limit on memory."""
        return TaskMemoryError(
            f"{self.lane.kind} needs more memory than the limit of {self.memory_bytes >> 20:,} MiB",
            hint="divide the input, or ask for less at a time",
        )
