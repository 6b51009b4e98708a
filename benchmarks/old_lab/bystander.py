"""Measures what one piece of work costs a colleague who submits jobs, and the daemon's memory."""

from __future__ import annotations

import re
import statistics
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from benchmarks.measure import timed
from benchmarks.old_lab.make import Person

QUIET_ROUNDS = 7


class Burden(NamedTuple):
    """What a piece of work has cost."""

    seconds: float
    submit_vs_quiet: float
    """The bystander's slowest ``submit`` meanwhile, against its time in the quiet lab."""
    peak_mib: int


class Bystander:
    """A person who submits one job after the other. The jobs are held, so none of them runs."""

    def __init__(self, person: Person) -> None:
        assert person.host.process is not None
        self._person = person
        self._process = Path(f"/proc/{person.host.process.pid}")
        self.quiet_s = statistics.median(timed(self._submit) for _ in range(QUIET_ROUNDS))
        self._cancel()

    def _submit(self) -> None:
        self._person.run("-q", "submit", "--no-files", "--hold", "--name", "bystander", "true")

    def _cancel(self) -> None:
        self._person.post("/jobs/cancel", {"mine": True, "name": "bystander"})

    def beside(self, work: Callable[[], object]) -> Burden:
        """Do the work once, and submit jobs until it is done."""
        (self._process / "clear_refs").write_text("5")  # This resets the peak of its memory.
        with ThreadPoolExecutor(1) as thread:
            working = thread.submit(timed, work)
            slowest_s = timed(self._submit)
            while not working.done():
                slowest_s = max(slowest_s, timed(self._submit))
        peak = re.search(r"VmHWM:\s*(\d+)", (self._process / "status").read_text())
        assert peak is not None
        self._cancel()
        return Burden(working.result(), round(slowest_s / self.quiet_s, 2), int(peak[1]) >> 10)
