"""What was committed of a writable layer, noted beside it for the next daemon.

committed        the whole layer as some commit found it
committed.more   the updates since, each behind its length; at most as long as the other
"""

from __future__ import annotations

import contextlib
import io
from pathlib import Path

import msgspec

from hostd.fs import Node, directory
from hostd.fs.volumes import flattened, unflattened
from hostd.fs.writable import updated
from hostd.log import get_logger
from hostd.runtime.notes import read_note, write_note

log = get_logger(__name__)


class _Note(msgspec.Struct, frozen=True):
    seen: int
    told: list[tuple[int, bytes, Node]]
    number: int = 0
    """Counts commits: an update holds only for the one before it."""


class Committed:
    """Of one overlay; not for several threads at once."""

    def __init__(self, upper: Path, seen: int) -> None:
        self.seen = seen
        """The version that the overlay shows; -1: its own changes over an older one."""
        self.told = directory(implicit=True)
        """The writable layer as the last commit found it."""
        self.is_noted = True
        """False: the note is older than the last commit."""
        self._path, self._more = upper.with_name("committed"), upper.with_name("committed.more")
        self._number = self._room_bytes = 0
        self._update: Node | None = None
        """All that the note lacks, if that is one update."""

    @classmethod
    def read(cls, upper: Path) -> Committed:
        """As an earlier daemon left it; blocking."""
        found = cls(upper, -1)
        if (noted := read_note(found._path, _Note)) is None:
            return found
        found.seen, found.told, found._number = noted.seen, unflattened(noted.told), noted.number
        with contextlib.suppress(OSError, msgspec.DecodeError):  # None, or the last is cut off.
            file = io.BytesIO(found._more.read_bytes())
            while data := file.read(int.from_bytes(file.read(8))):
                noted = msgspec.msgpack.decode(data, type=_Note)
                if noted.number == found._number + 1:
                    found.advance(unflattened(noted.told), noted.seen)
        return found

    def advance(self, update: Node, seen: int) -> None:
        """An update is committed; ``renew_note`` must follow."""
        self._update = update if self.is_noted and update.implicit else None
        self.told, self.seen, self.is_noted = updated(self.told, update), seen, False
        self._number += 1

    def note(self) -> None:
        """Write all of it down; blocking. OSError."""
        write_note(self._path, _Note(self.seen, flattened(self.told), self._number))
        self._more.unlink(missing_ok=True)
        self._room_bytes = self._path.stat().st_size

    def renew_note(self) -> None:
        """After a commit, which stands also when this fails: the next one then tries again."""
        update, self._update = self._update, None
        try:
            if update is None or self._room_bytes <= 0:
                self.note()
            else:
                data = msgspec.msgpack.encode(_Note(self.seen, flattened(update), self._number))
                with self._more.open("ab") as file:
                    self._room_bytes -= file.write(len(data).to_bytes(8) + data)
        except OSError as error:
            log.warning("commit not noted for the next daemon", error=str(error))
        else:
            self.is_noted = True
