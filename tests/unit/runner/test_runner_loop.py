"""The event loop of a container, when SIGTERM comes at the worst moment."""

import asyncio
import socket
import sys
from contextlib import closing
from types import SimpleNamespace

import pytest

from hostd.runner.aio import Loop


def test_exit_hooks_run_to_their_end_after_an_exit_in_the_last_turn_of_a_wait():
    loop = Loop(SimpleNamespace())
    ours, theirs = socket.socketpair()
    with ours, closing(asyncio.get_event_loop()) as inner:
        asyncio.set_event_loop(None)
        theirs.close()
        inner.call_later(0, sys.exit)  # Timers come after readers.
        with pytest.raises(SystemExit):
            loop.wait_readable(ours.fileno())
        assert loop.run(asyncio.sleep(0.001, "saved")) == "saved"
        loop.close()
