"""Retention leaves a jump of the clock out of its time, for a day of uptime."""

import os

import pytest

from hostd.peer.clock_jumps import FILE, ClockJumps

HOUR_US = 3_600 * 10**6
YEAR_US = 365 * 24 * HOUR_US


class Machine:
    def __init__(self, data_dir):
        self.data_dir = data_dir
        self.time_us = 50 * YEAR_US
        self.boot()

    def wall_us(self):
        return self.time_us

    def monotonic_us(self):
        return self.uptime_us

    def boot(self, later_us=0):
        self.time_us += later_us
        self.uptime_us = 0
        self.jumps = ClockJumps(self, self.data_dir)
        self.jumps.write()

    def run(self, hours):
        self.time_us += hours * HOUR_US
        self.uptime_us += hours * HOUR_US
        self.jumps.write()


@pytest.fixture
def machine(tmp_path):
    return Machine(tmp_path)


def test_a_restart_is_no_jump(machine):
    machine.run(100)
    machine.boot(HOUR_US // 10)
    assert machine.jumps.lag_us() == 0


def test_a_step_is_left_out_at_once(machine):
    machine.time_us += YEAR_US
    assert machine.jumps.lag_us() == YEAR_US


def test_a_jump_counts_after_a_day_of_uptime_across_restarts(machine):
    machine.boot(YEAR_US)
    machine.run(23)
    machine.boot()
    assert machine.jumps.lag_us() == YEAR_US
    machine.run(1)
    assert machine.jumps.lag_us() == 0


def test_the_correction_of_a_clock_that_was_behind_is_a_jump_too(machine):
    machine.boot(-YEAR_US)
    machine.time_us += YEAR_US
    assert machine.jumps.lag_us() == YEAR_US


def test_a_host_that_is_off_every_night_does_not_fall_ever_further_behind(machine):
    for _ in range(100):
        machine.run(8)
        machine.boot(16 * HOUR_US)
    assert machine.jumps.lag_us() == 3 * 16 * HOUR_US


def test_without_a_readable_record_the_time_of_the_state_serves(machine, tmp_path):
    (tmp_path / FILE).write_text("")
    (tmp_path / "state.db").touch()
    os.utime(tmp_path / "state.db", ns=(0, machine.time_us * 1_000))
    machine.boot(YEAR_US)
    assert machine.jumps.lag_us() == YEAR_US
