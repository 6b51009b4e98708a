"""A daemon that is told to end stops cleanly, at whatever moment the signal arrives."""

import subprocess
import sys

import pytest

# The signals, the event loop and the exec are real. The daemon's parts are not.
DAEMON = """
import asyncio, signal, sys
from unittest.mock import AsyncMock, Mock
from hostd import running

moment, name = sys.argv[-2:]
is_next_daemon = len(sys.argv) > 3
run_loop = running.uvloop.run

def reach(point):
    if point == moment:
        signal.raise_signal(signal.Signals[name])

def run_and_close(main):
    restarts = run_loop(main)
    reach("closed loop")
    return restarts

async def run_daemon(config, orders, ready):
    if is_next_daemon:
        print("started again" + " to stop" * orders.is_told_to_end)
        return False
    if moment == "closed loop":
        return True
    if moment == "clean stop":
        reach(moment)
        await orders.stop.wait()
    orders.begin_anew()
    if orders.leave.is_set():
        await running.leave(Mock(**{"host.meter": AsyncMock(), "state.store.is_switching": False}), orders)
    print("stopped cleanly")
    return False

running.uvloop.run, running.run_daemon = run_and_close, run_daemon
running.hand_over = AsyncMock(side_effect=lambda _: reach("hand-over"))
running.own_unit = lambda: ""
running.program = lambda: sys.orig_argv
if is_next_daemon:
    reach("imports")
sys.exit(running.agent(Mock(log_level="info")))
"""


def signal_at(moment, name):
    command = [sys.executable, "-c", DAEMON, moment, name]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize(
    ("name", "output"), [("SIGTERM", ""), ("SIGINT", ""), ("SIGWINCH", "started again\n")]
)
def test_only_a_signal_to_end_calls_a_restart_off(name, output):
    assert signal_at("closed loop", name) == output


@pytest.mark.extended
@pytest.mark.parametrize(
    ("moment", "name", "output"),
    [
        ("hand-over", "SIGINT", "started again to stop\n"),
        ("imports", "SIGTERM", "started again to stop\n"),
        ("imports", "SIGHUP", "started again\n"),
    ],
)
def test_a_signal_during_a_reload_reaches_the_daemon_that_gets_the_containers(moment, name, output):
    assert signal_at(moment, name) == output


def test_a_restart_does_not_cut_a_clean_stop_short():
    assert signal_at("clean stop", "SIGTERM") == "stopped cleanly\n"
