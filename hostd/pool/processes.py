"""A host's one pool: its processes start on demand, end when idle, and are shared fairly.

    size = POOL.submit(partial(count, path), Lane("counting")).result()  # in a thread
    size = await POOL.run(partial(count, path), Lane("counting", user))  # on the event loop

DESIGN.md has the rules for a task's function.
"""

from __future__ import annotations

import asyncio
import os
import pickle
import threading
from collections import Counter, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from hostd.log import get_logger
from hostd.pool.child import Child
from hostd.pool.tasks import Lane, Task, TaskLostError

log = get_logger(__name__)

CORES_MAX: Final = 32
"""Each process takes tens of megabytes, and one daemon cannot feed more of them."""
SPARE_PROCESSES: Final = 4
"""When all cores are taken, so many further lanes still get one process each."""
IDLE_S: Final = 10.0
STALL_S: Final = 600.0
"""A sync of a busy disk can take minutes."""
KILL_WAIT_S: Final = 5.0
TRIES: Final = 3


@dataclass(eq=False)
class _Slot:
    """The place of one process, which one thread starts, feeds and ends."""

    task: Task[Any] | None = None
    child: Child | None = None
    woken: threading.Event = field(default_factory=threading.Event)


class Pool:
    """Runs tasks in other processes. It is thread-safe, and costs nothing while it has no work."""

    def __init__(self, cores: int, *, idle_s: float = IDLE_S) -> None:
        self.cores = cores
        self._idle_s = idle_s
        self._lock = threading.Lock()
        self._waiting: dict[Lane, deque[Task[Any]]] = {}
        """The lane that has waited longest for its turn comes first."""
        self._running: Counter[Lane] = Counter()
        self._idle: list[_Slot] = []

    def submit[T](
        self,
        call: Callable[..., T],
        lane: Lane,
        *,
        descriptors: Sequence[int] = (),
        stall_s: float = STALL_S,
        memory_bytes: int | None = None,
    ) -> Task[T]:
        """Queue a task, and return at once. Each caller bounds the number of its own tasks.

        Args:
            call: a module's function, or a ``partial`` of one. It is pickled here.
            descriptors: open files, which the function gets as its last positional arguments.
            stall_s: the task is given up when it has used no processor time for so long.
            memory_bytes: the task fails with TaskMemoryError if it needs more. No task gets more
                than half of what the daemon may use, which is also the default.
        """
        task = Task(call, lane, descriptors=descriptors, stall_s=stall_s, memory_bytes=memory_bytes)
        with self._lock:
            self._waiting.setdefault(lane, deque()).append(task)
            self._dispatch()
        return task

    async def run[T](
        self,
        call: Callable[..., T],
        lane: Lane,
        *,
        descriptors: Sequence[int] = (),
        stall_s: float = STALL_S,
        memory_bytes: int | None = None,
    ) -> T:
        """Submit a task and return its result. A cancelled caller waits until it has stopped."""
        task = self.submit(
            call, lane, descriptors=descriptors, stall_s=stall_s, memory_bytes=memory_bytes
        )
        outcome = asyncio.wrap_future(task.outcome)
        try:
            return await asyncio.shield(outcome)
        except asyncio.CancelledError:
            self.cancel(task)
            await asyncio.gather(outcome, return_exceptions=True)
            raise

    def compute[T](self, call: Callable[[], T], lane: Lane) -> T:
        """Wait for a function without side effects. If the pool loses it, this thread runs it.

        It is therefore not for work whose memory depends on what a user has sent.
        """
        try:
            return self.submit(call, lane).result()
        except TaskLostError:
            return call()

    def cancel(self, task: Task[Any]) -> None:
        """Drop a task, or have its process killed. ``task.outcome`` shows when it has stopped."""
        with self._lock:
            task.is_cancelled = True
            queue = self._waiting.get(task.lane)
            if queue is None or task not in queue:
                return
            queue.remove(task)
            if not queue:
                del self._waiting[task.lane]
        task.fail(task.lost("was cancelled"))

    def _may_start(self, lane: Lane) -> bool:
        running = self._running.total()
        if running < self.cores:
            return True
        if running < self.cores + SPARE_PROCESSES:
            return lane not in self._running
        return all(each.kind != lane.kind for each in self._running)

    def _dispatch(self) -> None:
        """Start all tasks that may start. The caller holds the lock."""
        while lanes := [each for each in self._waiting if self._may_start(each)]:
            lane = min(lanes, key=lambda each: self._running[each])
            queue = self._waiting.pop(lane)
            task = queue.popleft()
            if queue:
                self._waiting[lane] = queue
            try:
                # The process that was used last is taken, so that surplus ones stay idle and end.
                slot = self._idle.pop() if self._idle else self._new_slot()
            except RuntimeError as error:
                task.fail(task.lost(f"cannot start: {error}"))
                continue
            self._running[lane] += 1
            slot.task = task
            slot.woken.set()

    def _new_slot(self) -> _Slot:
        slot = _Slot()
        threading.Thread(target=self._serve, args=(slot,), name="hostd-pool", daemon=True).start()
        return slot

    def _serve(self, slot: _Slot) -> None:
        while self._wait_for_task(slot):
            self._run_task(slot)
        _end_child(slot)

    def _wait_for_task(self, slot: _Slot) -> bool:
        slot.woken.wait(self._idle_s)
        with self._lock:
            slot.woken.clear()
            if slot.task is None:
                self._idle.remove(slot)
            return slot.task is not None

    def _run_task(self, slot: _Slot) -> None:
        task = slot.task
        assert task is not None
        try:
            result, error = pickle.loads(_reply_after_retries(slot, task))
        except Exception as failure:  # noqa: BLE001 - the task's caller raises it
            if slot.child is not None:
                slot.child.kill(KILL_WAIT_S)
            task.fail(failure)
            # A process that cannot die keeps its place, so a hung disk cannot collect ever more.
            _end_child(slot)
            self._release(slot, task.lane)
            return
        if isinstance(error, MemoryError):
            error = task.out_of_memory()
        if slot.child is not None and slot.child.is_bloated():
            _end_child(slot)
        # The slot is freed first, so that the caller's next task finds this process.
        self._release(slot, task.lane)
        if error is None:
            task.succeed(result)
        else:
            task.fail(error)

    def _release(self, slot: _Slot, lane: Lane) -> None:
        with self._lock:
            slot.task = None
            self._running -= Counter([lane])
            self._idle.append(slot)
            self._dispatch()


def _reply_after_retries(slot: _Slot, task: Task[Any]) -> bytearray:
    why = ""
    for _ in range(TRIES):
        if task.is_cancelled:
            raise task.lost("was cancelled")
        try:
            slot.child = slot.child or Child()
            return slot.child.run(task)
        except TimeoutError:
            raise task.lost("does not answer") from None
        except (EOFError, OSError) as error:
            why = str(error) or "it has ended"
            log.warning("the pool has lost a process", work=task.lane.kind, why=why)
            _end_child(slot)  # Two processes must never work on one task.
    raise task.lost(f"was lost {TRIES} times: {why}")


def _end_child(slot: _Slot) -> None:
    if slot.child is not None:
        slot.child.kill(None)
        slot.child = None


POOL: Final = Pool(min(len(os.sched_getaffinity(0)), CORES_MAX))
"""The pool of this daemon."""
