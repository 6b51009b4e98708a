"""The carrier's program. Its standard input is its link to the daemon, and it ends with that."""

from __future__ import annotations

import asyncio
import os
import resource
import signal
import socket
import sys
from contextlib import suppress
from typing import Any, Final

import uvloop

from hostd.carrier.joints import Joints
from hostd.carrier.messages import (
    HEARTBEAT,
    Carry,
    Certificate,
    Drop,
    Ended,
    Link,
    Message,
    Ready,
    Secure,
    map_counts,
)
from hostd.carrier.pump import Pump
from hostd.carrier.tls import Connections

BEAT_S: Final = 1.0
LAST_WORDS_S: Final = 1.0


class _Program:
    def __init__(self, counts: memoryview) -> None:
        self._counts = counts
        self._pumps: dict[int, Pump] = {}
        self._joints = Joints()
        self._connections = Connections(self._joints)
        self._is_over = asyncio.Event()
        self._link = Link(socket.socket(fileno=os.dup(0)), self._obey, self._is_over.set)

    async def run(self) -> None:
        self._link.send(Ready())
        while not self._is_over.is_set():
            self._counts[HEARTBEAT] += 1
            with suppress(TimeoutError):
                await asyncio.wait_for(self._is_over.wait(), BEAT_S)
        # Without a daemon, nobody would end a stream whose token is revoked.
        for pump in list(self._pumps.values()):
            pump.cut()
        await self._connections.wait_closed(LAST_WORDS_S)

    def _obey(self, message: Message, descriptors: list[int]) -> None:
        if isinstance(message, Certificate):
            self._connections.load(message)
        elif isinstance(message, Drop):
            self._connections.drop(message)
        elif len(descriptors) < 2:  # This process has too many open files.
            for each in descriptors:
                os.close(each)
            if isinstance(message, Carry):
                self._link.send(Ended(message.slot, "refused"))
        elif isinstance(message, Secure):
            self._connections.secure(message, descriptors)
        elif isinstance(message, Carry):
            pump = Pump(message, descriptors, self._counts, self._joints, self._report)
            self._pumps[message.slot] = pump

    def _report(self, ended: Ended) -> None:
        del self._pumps[ended.slot]
        self._link.send(ended)


def _crash(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """End at a bug in a callback, because its stream would hang otherwise."""
    loop.default_exception_handler(context)
    if "exception" in context and "transport" not in context:
        os._exit(os.EX_SOFTWARE)


async def _main(counts: memoryview) -> None:
    asyncio.get_running_loop().set_exception_handler(_crash)
    await _Program(counts).run()
    os._exit(0)  # The kernel closes the connections that are left.


if __name__ == "__main__":
    # A signal to the whole service is for the daemon, which lets open requests finish first.
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    uvloop.run(_main(map_counts(int(sys.argv[1]))))
