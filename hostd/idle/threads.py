"""A pool of threads whose threads end when it has nothing to do.

A ``ThreadPoolExecutor`` keeps as many threads as its busiest moment has needed, each with its stack
and its thread-local buffers.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Final
from weakref import WeakSet

_POOLS: Final = WeakSet["ShrinkingThreads"]()
_POOLS_LOCK: Final = threading.Lock()


class ShrinkingThreads(ThreadPoolExecutor):
    """Passes its tasks to an executor that is replaced whenever it is found without any.

    Its tasks must start no process that dies with its parent thread (``PR_SET_PDEATHSIG``). The
    class derives from ``ThreadPoolExecutor`` only because asyncio takes no other default executor.
    """

    def __init__(self, max_workers: int | None = None, thread_name_prefix: str = "") -> None:
        self._arguments = (max_workers, thread_name_prefix)
        self._lock = threading.RLock()  # A finalizer may submit a task in the middle of ``submit``.
        self._inner: ThreadPoolExecutor | None = None
        self._unfinished: set[Future[Any]] = set()
        self._is_shut_down = False
        with _POOLS_LOCK:
            _POOLS.add(self)

    def submit[T, **P](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Queue a call. Raises RuntimeError after ``shutdown``."""
        with self._lock:
            if self._is_shut_down:
                raise RuntimeError("cannot schedule new futures after shutdown")
            if self._inner is None:
                self._inner = ThreadPoolExecutor(*self._arguments)
            future = self._inner.submit(fn, *args, **kwargs)
            self._unfinished.add(future)
        future.add_done_callback(self._unfinished.discard)
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Take no further task, as ``ThreadPoolExecutor.shutdown`` does."""
        with self._lock:
            self._is_shut_down = True
        if self._inner is not None:
            self._inner.shutdown(wait, cancel_futures=cancel_futures)

    def shrink(self) -> None:
        """End all threads, unless a task is unfinished. The limit on threads thus always holds."""
        with self._lock:
            if self._inner is None or self._unfinished or self._is_shut_down:
                return
            inner, self._inner = self._inner, None
        inner.shutdown(wait=False)


def end_idle_threads() -> None:
    """End the threads of all pools that have no task. This does not block."""
    with _POOLS_LOCK:
        pools = list(_POOLS)
    for each in pools:
        each.shrink()
