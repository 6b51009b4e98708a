"""What was committed of a writable layer, noted beside it for the next daemon."""

from __future__ import annotations

from pathlib import Path

import msgspec

from hostd.fs import Node, directory
from hostd.fs.saving.journal import Journal
from hostd.fs.saving.updates import updated
from hostd.fs.volumes import flattened, unflattened
from hostd.log import get_logger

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
        self._journal = Journal(upper.with_name("committed"))
        self._number = 0
        self._update: Node | None = None
        """All that the note lacks, if that is one update."""

    @classmethod
    def read(cls, upper: Path) -> Committed:
        """As an earlier daemon left it; blocking."""
        found = cls(upper, -1)
        try:
            for place, data in enumerate(found._journal.read()):
                noted = msgspec.msgpack.decode(data, type=_Note)
                if place == 0:
                    found.seen, found._number = noted.seen, noted.number
                    found.told = unflattened(noted.told)
                elif noted.number == found._number + 1:
                    found.advance(unflattened(noted.told), noted.seen)
        except (OSError, msgspec.DecodeError) as error:
            log.warning("a note of an earlier daemon is damaged", path=str(upper), why=str(error))
        return found

    def advance(self, update: Node, seen: int) -> None:
        """An update is committed; ``renew_note`` must follow."""
        self._update = update if self.is_noted and update.implicit else None
        self.told, self.seen, self.is_noted = updated(self.told, update), seen, False
        self._number += 1

    def note(self, *, sync: bool = False) -> None:
        """Write all of it down; blocking. OSError."""
        whole = _Note(self.seen, flattened(self.told), self._number)
        self._journal.write(msgspec.msgpack.encode(whole), sync=sync)

    def renew_note(self) -> None:
        """After a commit, which stands also when this fails: the next one then tries again."""
        update, self._update = self._update, None
        try:
            if update is None or not self._journal.can_append:
                self.note(sync=True)
            else:
                data = msgspec.msgpack.encode(_Note(self.seen, flattened(update), self._number))
                self._journal.append(data, sync=True)
        except OSError as error:
            log.warning("commit not noted for the next daemon", error=str(error))
        else:
            self.is_noted = True
