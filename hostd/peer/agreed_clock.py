"""The daemon's wall clock: the machine's own, unless the other hosts contradict it.

Jobs, results, tokens and certificates expire by the time of whichever host looks at them. So each
daemon keeps the *agreed time*, which runs on the boot clock from the last comparison with the other
hosts. While the machine's clock is within ``TOLERANCE_US`` of it, the machine's clock is used.
Otherwise the agreed time is, and a step of one machine's clock never reaches the daemon.

A comparison takes the time of the majority of the clocks. Without one, as with two hosts, it takes
the earliest clock that is not behind the agreed time. The agreed time is written to the data
directory, so that a daemon that starts much later than that waits for the others' word.
"""

from __future__ import annotations

import contextlib
import statistics
import threading
import time
from collections.abc import Callable, Mapping
from pathlib import Path

from hostd.clock import Clock
from hostd.log import get_logger
from hostd.model import DoctorCheck
from hostd.peer.clock_jumps import ClockJumps

log = get_logger(__name__)

FILE = "agreed-time"
TOLERANCE_US = 60 * 1_000_000
WARN_US = 10 * 1_000_000
"""``doctor`` warns of a larger difference. The delay of a message may account for some seconds."""
DOWNTIME_US = 3_600 * 1_000_000
"""A daemon that starts within so long of the recorded time believes its machine at once."""
WRITE_EVERY_US = 600 * 1_000_000
FIX = "on that host, turn time synchronization on: timedatectl set-ntp true"


def boot_clock_us() -> int:
    """Return the time since the boot. Unlike the monotonic clock, it goes on during a suspend."""
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1_000


class AgreedClock:
    """A ``Clock``; it is read from any thread, and compared on the event loop.

    A clock's *base* is its reading minus this machine's boot clock, so it changes only by a step.
    """

    def __init__(
        self, machine: Clock, data_dir: Path, boot_us: Callable[[], int] = boot_clock_us
    ) -> None:
        self.machine = machine
        self.monotonic_us = machine.monotonic_us
        self._boot_us = boot_us
        self._path = data_dir / FILE
        self._written_us: int | None = None
        self.writer: threading.Thread | None = None
        """Records the time, since the event loop must not wait for a busy disk."""
        self._others: Mapping[str, int] = {}
        self._base_us: int | None = None
        """Of the agreed time; None: nobody can contradict this machine."""
        with contextlib.suppress(OSError, ValueError):
            recorded_us, now_us = int(self._path.read_text()), machine.wall_us()
            is_plausible = -TOLERANCE_US <= now_us - recorded_us <= DOWNTIME_US
            self._base_us = (now_us if is_plausible else recorded_us) - boot_us()
        self.jumps = ClockJumps(self, data_dir)

    def wall_us(self) -> int:
        """Return the microseconds since the Unix epoch."""
        machine_us, base_us = self.machine.wall_us(), self._base_us
        if base_us is None:
            return machine_us
        agreed_us = base_us + self._boot_us()
        return machine_us if abs(machine_us - agreed_us) <= TOLERANCE_US else agreed_us

    def machine_ahead_us(self) -> int:
        """Return how far the machine's clock is ahead of the time in use; 0 unless contradicted."""
        ahead_us = self.machine.wall_us() - self.wall_us()
        return ahead_us if abs(ahead_us) > TOLERANCE_US else 0

    def follow_machine(self) -> None:
        """Believe the machine's clock: no other host is there to compare it with."""
        self._others = {}
        if self._base_us is not None:
            self._base_us = self._written_us = None
            with contextlib.suppress(OSError):
                self._path.unlink()

    def compare(self, others: Mapping[str, int]) -> None:
        """Set the agreed time from the bases of the connected hosts' clocks, by their names."""
        self._others = others
        if not others:
            return
        was_ahead_us, boot_us = self.machine_ahead_us(), self._boot_us()
        own_us = self.machine.wall_us() - boot_us
        self._base_us = _agreed_base(own_us, [own_us, *others.values()], self._base_us)
        if (ahead_us := self.machine_ahead_us()) and not was_ahead_us:
            log.warning("other hosts contradict this machine's clock", ahead_s=ahead_us // 10**6)
        self._write(self._base_us + boot_us)

    def _write(self, now_us: int) -> None:
        is_due = self._written_us is None or abs(now_us - self._written_us) > WRITE_EVERY_US
        if is_due and not (self.writer and self.writer.is_alive()):
            self.writer = threading.Thread(target=self._store, args=(now_us,), daemon=True)
            self.writer.start()

    def _store(self, now_us: int) -> None:
        with contextlib.suppress(OSError):  # The disk is full: the next comparison writes it.
            self._path.with_suffix(".new").write_text(f"{now_us}\n")
            self._path.with_suffix(".new").replace(self._path)
            self._written_us = now_us

    def findings(self, own_name: str) -> list[DoctorCheck]:
        """Return what ``doctor`` says about the clocks of this host and of those it reaches."""
        if self._base_us is None:
            return []
        own_us = self.machine.wall_us() - self._boot_us()
        agreed_us = self._base_us
        if self._others and abs(own_us - agreed_us) <= TOLERANCE_US:
            near = [e for e in self._others.values() if abs(e - agreed_us) <= TOLERANCE_US]
            agreed_us = statistics.median_low([own_us, *near])
        whose = "the other hosts'" if self._others else "the time that the hosts last agreed on"
        found = [
            DoctorCheck(
                id="clocks",
                status="warn",
                found=f"the clock of {name} is {_difference(base_us - agreed_us)} {whose}",
                why="hostd goes by the agreed time, but programs there do not, and with a"
                " difference of months that host cannot connect",
                fix=FIX,
            )
            for name, base_us in {own_name: own_us, **self._others}.items()
            if abs(base_us - agreed_us) > WARN_US
        ]
        agree = f"those of {len(self._others) + 1} hosts agree"
        return found or [DoctorCheck(id="clocks", status="ok", found=agree)] * bool(self._others)


def _agreed_base(own_us: int, bases: list[int], earlier_us: int | None) -> int:
    if all(abs(each - own_us) <= TOLERANCE_US for each in bases):
        return own_us
    groups = ([other for other in bases if abs(other - each) <= TOLERANCE_US] for each in bases)
    largest = max(groups, key=len)  # Of equal ones the first, which is around this host's clock.
    if 2 * len(largest) > len(bases):
        return own_us if own_us in largest else statistics.median_low(largest)
    if earlier_us is None:
        return min(bases)
    return min((each for each in bases if each >= earlier_us - TOLERANCE_US), default=earlier_us)


def _difference(ahead_us: int) -> str:
    seconds = abs(ahead_us) / 1e6
    units = (("days", 86_400), ("hours", 3_600), ("minutes", 60))
    unit, length = next((each for each in units if seconds >= 2 * each[1]), ("seconds", 1))
    return f"{seconds / length:.0f} {unit} {'ahead of' if ahead_us > 0 else 'behind'}"
