"""An event loop whose time jumps to the next timer, and which has neither sockets nor threads."""

import asyncio


class VirtualLoop(asyncio.BaseEventLoop):
    """It is also the ``Clock``."""

    def __init__(self, begin_us):
        super().__init__()
        self._selector, self._now_s, self._begin_us = self, 0.0, begin_us
        self._clock_resolution = 1e-7

    def time(self):
        return self._now_s

    def monotonic_us(self):
        return round(self._now_s * 1e6)

    def wall_us(self):
        return self._begin_us + round(self._now_s * 1e6)

    def select(self, timeout):
        assert timeout is not None, "every task waits for ever"
        self._now_s += timeout

    def _process_events(self, event_list):
        pass

    def _write_to_self(self):
        pass

    def run_in_executor(self, executor, func, *args):
        future = self.create_future()
        future.set_result(func(*args))
        return future
