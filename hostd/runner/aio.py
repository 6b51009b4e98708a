"""Async functions: one event loop for the container's life, in the main thread.

Loaded only for them: asyncio costs some 30 ms. Between inputs the loop goes on running, so that
background tasks and open connections of the user's stay alive.
"""

import asyncio

from hostd.runner import task_stacks
from hostd.runner.cancel import PAUSE_S

DRAIN_S = 1.0
"""How long background tasks may take to end when the container ends."""


class Loop:
    """The container's event loop, driven from the runner's blocking code."""

    def __init__(self, cancel):
        self._cancel = cancel
        self._loop = asyncio.new_event_loop()
        asyncio.set_event_loop(self._loop)
        task_stacks.print_at_signal(self._loop)

    def run(self, coroutine):
        """Run it as a task of its own and return its result; a cancel of the input cancels the task."""
        task = self._loop.create_task(coroutine)
        self._cancel.interrupt = lambda: self._loop.call_soon_threadsafe(task.cancel)
        try:
            return self._complete(task)
        finally:
            self._cancel.interrupt = None

    def stream(self, token, generator, emit):
        """Hand every value of an async generator to ``emit``, all in one task as its user expects."""

        async def drive():
            try:
                async for value in generator:
                    emit(value)
                    await self.pause(token)
            finally:
                close = getattr(generator, "aclose", None)
                if close is not None:
                    await close()

        self.run(drive())

    def begin(self, coroutine):
        """Run it as a task while the loop runs; what interrupts it, from a signal handler too."""
        task = self._loop.create_task(coroutine)
        return lambda: self._loop.call_soon_threadsafe(task.cancel)

    def serve(self, connection, receive):
        """Let tasks run, and call ``receive`` for every frame, until it says that there is no more."""
        ended = self._loop.create_future()

        def on_readable():
            if ended.done():
                return
            more = receive()
            while more and connection.has_bytes():
                more = receive()
            if not more:
                self._loop.remove_reader(connection.fileno())
                _set(ended)

        self._loop.add_reader(connection.fileno(), on_readable)
        if connection.has_bytes():
            self._loop.call_soon(on_readable)
        self._loop.run_until_complete(ended)

    async def in_thread(self, function, *args):
        """Let other tasks run while it blocks. A late cancel must not keep an input unanswered."""
        try:
            return await self._loop.run_in_executor(None, function, *args)
        except asyncio.CancelledError:
            return None

    async def pause(self, token):
        """After a value: let other tasks run and a cancel get through, and wait while paused."""
        await asyncio.sleep(0)
        while self._cancel.is_paused(token):
            await asyncio.sleep(PAUSE_S)

    def sleep(self, seconds):
        """Let tasks run for so long."""
        self._loop.run_until_complete(asyncio.sleep(seconds))

    def wait_readable(self, descriptor):
        """Run background tasks until there is something to read."""
        ready = self._loop.create_future()
        self._loop.add_reader(descriptor, _set, ready)
        try:
            self._loop.run_until_complete(ready)
        finally:
            self._loop.remove_reader(descriptor)

    def close(self):
        """End background tasks, for a bounded time."""
        tasks = asyncio.all_tasks(self._loop)
        for task in tasks:
            task.cancel()
        if tasks:
            self._complete(self._loop.create_task(asyncio.wait(tasks, timeout=DRAIN_S)))
        self._complete(self._loop.create_task(self._loop.shutdown_asyncgens()))

    def _complete(self, task):
        """Its result. A wait that SIGTERM ended in its last turn has left an order to stop behind."""
        try:
            return self._loop.run_until_complete(task)
        except RuntimeError:
            if task.done():
                raise
        return self._loop.run_until_complete(task)


def _set(future):
    if not future.done():
        future.set_result(None)
