"""Which time a daemon goes by, given its machine's clock and those of the other hosts."""

import pytest

from hostd.peer.agreed_clock import AgreedClock

DAY_US = 86_400 * 10**6
TRUE_US = 20_000 * DAY_US
"""The true time at the boot, which makes it the base of a clock that is right."""


class Machine:
    def __init__(self, days_ahead=0):
        self.up_us, self.base_us = 0, TRUE_US + days_ahead * DAY_US

    def wall_us(self):
        return self.base_us + self.up_us

    def monotonic_us(self):
        return self.up_us


def start(directory, days_ahead=0):
    machine = Machine(days_ahead)
    return machine, AgreedClock(machine, directory, machine.monotonic_us)


def hear(clock, *days_ahead):
    clock.compare({f"other{n}": TRUE_US + days * DAY_US for n, days in enumerate(days_ahead)})
    if clock.writer is not None:
        clock.writer.join(60)


def days_off(machine, clock):
    return (clock.wall_us() - machine.up_us - TRUE_US) / DAY_US


@pytest.mark.parametrize("others", [(0,), (0, 0), (0, 7)])
@pytest.mark.parametrize("step", [40, -40])
def test_a_step_of_this_machines_clock_never_reaches_the_daemon(tmp_path, others, step):
    machine, clock = start(tmp_path)
    hear(clock, *others)
    machine.base_us += step * DAY_US
    assert days_off(machine, clock) == 0
    for _ in range(3):
        machine.up_us += 50 * DAY_US
        hear(clock, *others)
        assert days_off(machine, clock) == 0
    assert "the clock of here is 40 days" in clock.findings("here")[0].found


@pytest.mark.parametrize("step", [40, -40])
def test_of_two_hosts_the_one_whose_clock_has_not_jumped_is_believed(tmp_path, step):
    machine, clock = start(tmp_path)
    hear(clock, 0)
    hear(clock, step)
    assert days_off(machine, clock) == 0
    assert [each.found[:25] for each in clock.findings("here")] == ["the clock of other0 is 40"]


def test_when_the_majority_is_corrected_the_daemon_follows(tmp_path):
    machine, clock = start(tmp_path, 400)
    hear(clock, 400, 400)
    hear(clock, 0, 0)
    assert days_off(machine, clock) == 0


def test_a_daemon_that_starts_long_after_its_last_time_waits_for_the_others(tmp_path):
    hear(start(tmp_path)[1], 0)
    machine, clock = start(tmp_path, 365)
    hear(clock)
    assert days_off(machine, clock) == 0
    hear(clock, 365)
    assert days_off(machine, clock) == 365


@pytest.mark.parametrize("content", [None, "", "garbage"])
def test_a_host_that_is_alone_believes_its_machine(tmp_path, content):
    if content is not None:
        (tmp_path / "agreed-time").write_text(content)
    machine, clock = start(tmp_path)
    machine.base_us += 40 * DAY_US
    assert days_off(machine, clock) == 40
    assert clock.findings("here") == []


def test_seconds_of_difference_are_a_warning_and_no_correction(tmp_path):
    machine, clock = start(tmp_path)
    machine.base_us += 30 * 10**6
    hear(clock, 0, 0)
    assert clock.wall_us() == machine.wall_us()
    (found,) = clock.findings("here")
    assert found.found == "the clock of here is 30 seconds ahead of the other hosts'"
