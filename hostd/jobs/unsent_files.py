"""Watches which files of a job on a cloud instance have yet to reach the lab.

An instance can go away with a notice of seconds. So the job is warned when its checkpoints are too
large for that, its grace period leaves time for them, and its log names the files that were lost.
The log must say so before the end, since nothing of the instance is left afterwards.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import stat
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from hostd.clock import scaled
from hostd.cloud.bootstrap.instance import MachineEnd
from hostd.errors import Error
from hostd.fs.saving.walk import Scope
from hostd.fs.tree import Node, Tree, directory
from hostd.model.conflicts import files_text
from hostd.shared.units import size_text, spell_duration

POLL_S: Final = 0.5
SCAN_EVERY_S: Final = scaled(10.0)
SCAN_SHARE: Final = 20
"""Scanning takes at most one part in so many of the time."""
DEPTH_MAX: Final = 100
ENDING_S: Final = 180.0
"""An instance with less time left is going away: notices and last leases are shorter."""
LAST_WORD_S: Final = 6.0
"""The lost files are named this long before the end, so that the line still reaches the lab."""
STOP_S: Final = 10.0
"""This part of a notice passes before the last save can begin."""
SLOWER: Final = 1.25
"""A save also reads and hashes its files, and the lab must store them."""


class Place(NamedTuple):
    """A writable layer of a job: its own directories, or a volume."""

    upper: Path
    delivered: Node | None
    """The layer as the lab has it."""
    scope: Scope
    prefix: bytes | None = b""
    """The names of its files begin with this. None: colleagues read the log, so it names none."""


Places = Callable[[], Awaitable[Sequence[Place]]]


class Unsent(NamedTuple):
    """A file that the lab does not have as it is."""

    size: int
    name: bytes
    """Empty if the file may only be counted."""


def unsent_in(place: Place) -> Iterator[Unsent]:
    """Yield the files of a layer whose size or time differs from the delivered one. Blocking."""
    top, known = os.fsencode(place.upper), Tree(place.delivered or directory())
    for path, directories, names, descriptor in os.fwalk(top):
        inside = path.removeprefix(top)
        is_deep = inside.count(b"/") >= DEPTH_MAX
        directories[:] = [] if is_deep else place.scope.select(inside, directories)
        for name in place.scope.select(inside, names):
            try:
                found = os.lstat(name, dir_fd=descriptor)
            except OSError:  # The job has just deleted it.
                continue
            file = inside + b"/" + name
            before = known.lookup(file)
            stamp = found.st_size, found.st_mtime_ns
            is_known = before is not None and (before.size, before.mtime_ns) == stamp
            # A file whose content lies in a lower layer has no blocks here.
            size = min(found.st_size, found.st_blocks * 512)
            if stat.S_ISREG(found.st_mode) and size and not is_known:
                is_named = place.prefix is not None and not place.scope.is_optional(file)
                yield Unsent(size, (place.prefix or b"") + file if is_named else b"")


class UnsentFiles:
    """Belongs to one attempt. Used on the event loop."""

    def __init__(self, end: MachineEnd, say: Callable[[str], None]) -> None:
        self._end = end
        self._places: Places | None = None
        self._say = say
        self._most_bytes = 0
        """The most that was unsent at once while the instance was not going away."""
        self._outcome = ""
        self._has_warned = self._has_announced = self._has_named_lost = False

    @property
    def save_s(self) -> float:
        """How long the last save is expected to take."""
        return self._crossing_s(self._most_bytes)

    def _crossing_s(self, size: int) -> float:
        return SLOWER * size / self._end.to_lab_bytes_per_s

    def note_exit(self, outcome: str) -> None:
        """Note that the job's processes are gone, so that its files are final."""
        self._outcome = outcome

    def begin(self, places: Places) -> None:
        """Begin to watch the job's layers."""
        self._places = places

    def finish(self, *, is_saved: bool) -> None:
        """End the watch after the last save, and say so if that has ended the danger."""
        self._places = None
        self._most_bytes = 0
        if is_saved and (self._has_announced or self._has_named_lost):
            self._say("the job's last files have reached the lab")

    async def run(self) -> None:
        """Watch until cancelled."""
        scan_at_s = 0.0
        while True:
            await asyncio.sleep(POLL_S)
            if self._places is None:
                continue
            began_s, left_s = time.monotonic(), self._end.left_s()
            # GCE may begin to shut the instance down before its notice has been read.
            is_shut_down = self._outcome == "interrupted" and self._end.notice_s < math.inf
            with contextlib.suppress(Error, OSError):  # The next round tries again.
                if left_s <= LAST_WORD_S:
                    await self._name_lost()
                elif left_s <= ENDING_S or is_shut_down:
                    await self._announce()
                elif began_s >= scan_at_s and min(left_s, self._end.notice_s) < math.inf:
                    self._note_size(await self._scan())
                    took_s = time.monotonic() - began_s
                    scan_at_s = began_s + max(SCAN_EVERY_S, SCAN_SHARE * took_s)

    async def _scan(self) -> list[Unsent]:
        """Return the unsent files, the largest first."""
        places = await self._places() if self._places is not None else ()
        files = await asyncio.to_thread(
            lambda: sorted((each for place in places for each in unsent_in(place)), reverse=True)
        )
        return files if self._places is not None else []  # The last save may have ended meanwhile.

    def _note_size(self, files: Sequence[Unsent]) -> None:
        self._most_bytes = max(self._most_bytes, sum(each.size for each in files))
        notice_s = self._end.notice_s
        if self.save_s > notice_s - STOP_S and not self._has_warned:
            self._has_warned = True
            self._say(
                f"{self._described(files)}, but the cloud may take this spot instance back with a"
                f" notice of {spell_duration(notice_s)}; the job would then go on from an earlier"
                " save; write smaller checkpoints, or use --cloud never or a pool without --spot"
            )

    async def _announce(self) -> None:
        """Name the last files, in case the cloud ends the instance before its time."""
        if not self._outcome or self._has_announced:
            return
        files = await self._scan()
        if self._crossing_s(sum(each.size for each in files)) >= 1:
            self._has_announced = True
            self._say(
                f"this instance is going away, and {self._described(files)}; they are lost unless"
                " a later line says that they have arrived"
            )
        else:
            self._outcome = ""  # They cross at once, or are named at the very end.

    async def _name_lost(self) -> None:
        if not self._has_named_lost and (files := await self._scan()):
            self._has_named_lost = True
            self._say(
                f"this instance ends now, and {_named(files)} did not reach the lab in time; the"
                " job goes on from the files that were saved before"
            )

    def _described(self, files: Sequence[Unsent]) -> str:
        seconds = math.ceil(self._crossing_s(sum(each.size for each in files)))
        return (
            f"the job's newest files, {_named(files)}, need about {spell_duration(seconds)} to"
            f" reach the lab at {size_text(self._end.to_lab_bytes_per_s)}/s"
        )


def _named(files: Sequence[Unsent]) -> str:
    names = files_text([each.name for each in files if each.name], len(files))
    return f"{names} ({size_text(sum(each.size for each in files))})"
