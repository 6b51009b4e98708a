"""Probes one disk or mount again and again, in a thread that may hang for ever."""

from __future__ import annotations

import errno
import os
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Final

from hostd.clock import Clock
from hostd.model.health import BROKEN_MOUNT, Condition, Part

EVERY_S: Final = 2.0
STALL_S: Final = 8.0
"""A busy disk takes some seconds for a sync. One that takes longer than this is unwell."""
RECOVERY_PROBES: Final = 3
"""A condition ends after this many good probes in a row."""
FILE: Final = "health-probe"
_FULL: Final = (errno.ENOSPC, errno.EDQUOT)


class Probe:
    """Watches one place from ``start`` until ``stop``. No method waits for that place."""

    def __init__(
        self,
        part: Part,
        path: Path,
        clock: Clock,
        *,
        inside: str = "",
        is_inner_mount: bool = False,
        may_rest: Callable[[], bool] = lambda: False,
    ) -> None:
        """A probe of a disk writes to the subdirectory ``inside``.

        A place without a condition is left alone while ``may_rest`` returns True.
        """
        self._is_inner_mount = is_inner_mount
        self._may_rest = may_rest
        self._part = part
        self._path = path
        self._file = path / inside / FILE
        self._clock = clock
        self._stopped = threading.Event()
        self._began_us: int | None = None
        self._condition: Condition | None = None
        self.good_probes = 0
        """How many probes in a row have succeeded in time."""

    def start(self) -> None:
        """Begin to probe."""
        threading.Thread(target=self._run, name="hostd-probe", daemon=True).start()

    def stop(self) -> None:
        """Let the thread end as soon as it can."""
        self._stopped.set()

    def waited_s(self) -> float:
        """Return how long the present probe has been waiting, or 0 between two probes."""
        began_us = self._began_us
        return 0 if began_us is None else (self._clock.monotonic_us() - began_us) / 1e6

    def condition(self) -> Condition | None:
        """Return what is wrong with the place, if anything is."""
        if self.waited_s() > STALL_S:
            self._note_problem("")
        return self._condition

    def _note_problem(self, error: str) -> None:
        known = self._condition
        since_us = known.since_us if known else self._clock.wall_us() - round(self.waited_s() * 1e6)
        self.good_probes = 0
        self._condition = Condition(
            part=self._part,
            path=str(self._path),
            since_us=since_us,
            error=error,
            is_inner_mount=self._is_inner_mount,
        )

    def _run(self) -> None:
        while not self._stopped.is_set():
            if self._condition is None and self._may_rest():
                self._stopped.wait(EVERY_S)
                continue
            self._began_us = self._clock.monotonic_us()
            error = self._ask_server() if self._part == "host_directory" else self._write()
            if error or self.waited_s() > STALL_S:
                self._note_problem(error)
            else:
                self.good_probes += 1
            self._began_us = None
            if self.good_probes >= RECOVERY_PROBES:
                self._condition = None
            self._stopped.wait(EVERY_S)

    def _write(self) -> str:
        """Sync one byte, and return the error. A full disk is well, and has guards of its own."""
        try:
            file = os.open(self._file, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
            try:
                os.write(file, b"\n")
                os.fsync(file)
            finally:
                os.close(file)
        except OSError as error:
            return "" if error.errno in _FULL else str(error.strerror)
        return ""

    def _ask_server(self) -> str:
        """Ask for the free space, which NFS never caches. Nothing is written to people's files."""
        try:
            os.statvfs(self._path)
        except OSError as error:
            return str(error.strerror) if error.errno in BROKEN_MOUNT else ""
        return ""
