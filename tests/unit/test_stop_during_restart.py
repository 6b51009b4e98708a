"""A daemon that is told to end does not start again, at whatever moment the signal arrives."""

import subprocess
import sys

import pytest

# The signals, the event loop and the exec are real. The daemon's parts are not.
DAEMON = """
import asyncio, signal, sys
from unittest.mock import AsyncMock, Mock
from hostd import running

moment, name = sys.argv[1:]
run_loop = running.uvloop.run

def reach(point):
    if point == moment:
        signal.raise_signal(signal.Signals[name])

def run_and_close(main):
    restarts = run_loop(main)
    reach("closed loop")
    return restarts

async def run_daemon(config, orders, ready):
    if moment == "closed loop":
        return True
    if moment == "clean stop":
        reach(moment)
        await orders.stop.wait()
    orders.begin_anew()
    if orders.leave.is_set():
        await running.leave(Mock(**{"host.meter": AsyncMock()}), orders)
    print("stopped cleanly")
    return False

running.uvloop.run, running.run_daemon, running.gate = run_and_close, run_daemon, Mock()
running.hand_over = AsyncMock(side_effect=lambda _: reach("hand-over"))
running.own_unit = lambda: ""
running.program = lambda: ["/bin/sh", "-c", "echo started again"]
sys.exit(running.agent(Mock(log_level="info")))
"""


def signal_at(moment, name):
    command = [sys.executable, "-c", DAEMON, moment, name]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize("moment", ["closed loop", "hand-over"])
@pytest.mark.parametrize(
    ("name", "output"), [("SIGTERM", ""), ("SIGINT", ""), ("SIGWINCH", "started again\n")]
)
def test_only_a_signal_to_end_calls_a_restart_off(moment, name, output):
    assert signal_at(moment, name) == output


def test_a_restart_does_not_cut_a_clean_stop_short():
    assert signal_at("clean stop", "SIGTERM") == "stopped cleanly\n"
