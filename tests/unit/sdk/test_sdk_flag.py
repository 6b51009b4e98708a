"""The flag that threads wait for, and Ctrl-C in the middle of each of its steps."""

from __future__ import annotations

import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from types import FrameType

import pytest

from hostd.sdk.flag import ThreadFlag


def wakes(flag: ThreadFlag) -> bool:
    """Whether another thread can raise it, and the wait ends."""
    raising = threading.Thread(target=flag.raise_, daemon=True)
    raising.start()
    raising.join(5)
    if raising.is_alive():
        return False
    flag.wait()
    return True


def interrupted_after(steps: int, flag: ThreadFlag, name: str) -> bool:
    """Call a method, with a KeyboardInterrupt after so many steps; whether it came to that."""
    left = steps

    def trace(frame: FrameType, event: str, _: object) -> object:
        nonlocal left
        left -= 1
        if left < 0:
            sys.settrace(None)
            raise KeyboardInterrupt
        return trace

    try:
        sys.settrace(trace)
        getattr(flag, name)()
    except KeyboardInterrupt:
        return True
    finally:
        sys.settrace(None)
    return False


@pytest.mark.parametrize("name", ["raise_", "lower", "wait"])
def test_an_interrupt_at_any_step_leaves_the_flag_usable(name: str) -> None:
    steps = 0
    while True:
        flag = ThreadFlag()
        flag.raise_()
        # An interrupt inside an except block stays its thread's current exception for good.
        with ThreadPoolExecutor(1) as pool:
            was_interrupted = pool.submit(interrupted_after, steps, flag, name).result()
        assert wakes(flag), f"after {steps} steps of {name}"
        if not was_interrupted:
            break
        steps += 1
    assert steps > 1


def test_a_raise_before_the_wait_counts_and_a_lowered_one_does_not() -> None:
    flag = ThreadFlag()
    flag.raise_()
    flag.raise_()
    flag.wait()
    flag.raise_()
    flag.lower()
    flag.lower()
    assert wakes(flag)
