"""A host finds out that it can trap locks, however slowly its trap starts."""

import asyncio
import signal

import pytest

pytestmark = [pytest.mark.root, pytest.mark.anyio]


async def test_the_trial_container_waits_for_a_trap_that_starts_late(runtime, monkeypatch):
    """One that has ended before the trap serves the daemon is never reported."""
    trap, trial, readiness = runtime.lock_trap, runtime._trial, []

    async def noted_trial(**options):
        readiness.append(trap.is_ready.is_set())
        return await trial(**options)

    monkeypatch.setattr(runtime, "_trial", noted_trial)
    trap.ensure()
    trap._process.signal(signal.SIGSTOP)
    asyncio.get_running_loop().call_later(0.5, trap._process.signal, signal.SIGCONT)

    assert await runtime._can_trap_locks()
    assert (readiness, trap.has_had_listener.is_set()) == ([True], True)
