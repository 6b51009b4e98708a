"""Runs blocking calls to a bucket or a NAS, which may hang for ever."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import threading
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import Future
from typing import Final

from hostd.fs.fetching.progress import Watchdog

THREADS: Final = 16
"""One small request takes some 20 ms, whatever its size."""
SILENCE_S: Final = 30.0


class PlaceThreads:
    """Runs a bounded number of calls at once, and gives up on those that make no progress.

    An executor would wait for its threads when the daemon ends, and a thread that is stuck in a
    hard NFS mount never returns. These are daemon threads.
    """

    def __init__(self, silence_s: float = SILENCE_S) -> None:
        self._silence_s = silence_s
        self._slots = asyncio.Semaphore(THREADS)
        self._watchdog = Watchdog()

    async def run[T](self, call: Callable[[Callable[[], None]], T]) -> T:
        """Return the result of a call, or raise OSError if it falls silent."""
        is_abandoned = False
        try:
            async with self._watchdog.watch(self._silence_s) as watch:

                def progress() -> None:
                    if is_abandoned:
                        raise OSError(errno.ECANCELED, "nobody waits for this transfer")
                    watch.note()

                await self._slots.acquire()
                result = await asyncio.wrap_future(self._start(lambda: call(progress)))
                watch.note()
                return result
        except TimeoutError:
            raise OSError(errno.EIO, f"it has not answered for {self._silence_s:g} s") from None
        finally:
            is_abandoned = True

    def _start[T](self, call: Callable[[], T]) -> Future[T]:
        loop, future = asyncio.get_running_loop(), Future[T]()

        def work() -> None:
            try:
                if future.set_running_or_notify_cancel():
                    future.set_result(call())
            except Exception as error:  # noqa: BLE001 - the waiting task raises it
                future.set_exception(error)
            finally:
                with contextlib.suppress(RuntimeError):  # The loop is closed.
                    loop.call_soon_threadsafe(self._slots.release)

        threading.Thread(target=work, name="hostd-place", daemon=True).start()
        return future


async def for_all[T](items: Iterable[T], act: Callable[[T], Awaitable[object]]) -> None:
    """Act on ``THREADS`` items at a time. The first error cancels the rest, and is raised."""
    waiting = iter(items)

    async def work() -> None:
        for item in waiting:
            await act(item)

    try:
        async with asyncio.TaskGroup() as tasks:
            for _ in range(THREADS):
                tasks.create_task(work())
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None
