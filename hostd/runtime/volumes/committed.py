"""What was committed of a writable layer, noted beside it for the next daemon."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from itertools import batched
from pathlib import Path
from typing import Final

import msgspec

from hostd.fs import Node, directory
from hostd.fs.saving.journal import Journal
from hostd.fs.saving.updates import updated
from hostd.fs.volumes import flattened, unflattened
from hostd.log import get_logger

log = get_logger(__name__)

_KEY_BYTES: Final = 8


class _Note(msgspec.Struct, frozen=True):
    seen: int
    told: list[tuple[int, bytes, Node]]
    number: int = 0
    """Counts commits: an update holds only for the one before it."""
    undecided: dict[bytes, Node | None] = {}


class Committed:
    """Of one overlay; not for several threads at once."""

    def __init__(self, upper: Path, seen: int) -> None:
        self.seen = seen
        """The version that the overlay shows; -1: its own changes over an older one."""
        self.told = directory(implicit=True)
        """The writable layer as the last commit found it."""
        self.undecided: dict[bytes, Node | None] = {}
        """The paths at which ``told`` has a change that has collided, and that is tried again.
        Each has what the container had seen there before its change."""
        self.is_noted = True
        """False: the note is older than the last commit."""
        self._journal = Journal(upper.with_name("committed"))
        self._offers = upper.with_name("offered")
        self._offered: frozenset[bytes] = frozenset()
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
                    found.told, found.undecided = unflattened(noted.told), noted.undecided
                elif noted.number == found._number + 1:
                    found.advance(unflattened(noted.told), noted.seen)
                    found.undecided = noted.undecided
        except (OSError, msgspec.DecodeError) as error:
            log.warning("a note of an earlier daemon is damaged", path=str(upper), why=str(error))
        with contextlib.suppress(OSError):
            keys = batched(found._offers.read_bytes(), _KEY_BYTES, strict=False)
            found._offered = frozenset(map(bytes, keys))
        return found

    def offer(self, keys: Iterable[bytes]) -> frozenset[bytes]:
        """Note the changes that are about to be committed, and return those of earlier tries.

        A commit may be made although its answer is lost, or the daemon is killed. Its files must
        not pass for another writer's then. Blocks.
        """
        earlier = self._offered
        if new := frozenset(keys) - earlier:
            self._offered |= new
            # A full disk must not hold up the commit that frees it.
            with contextlib.suppress(OSError), self._offers.open("ab") as file:
                file.write(b"".join(new))
        return earlier

    def forget_offers(self) -> None:
        """Forget the changes of ``offer``, once the note has their commit. Blocks."""
        if self._offered and self.is_noted:
            self._offered = frozenset()
            with contextlib.suppress(OSError):
                self._offers.unlink()

    def advance(self, update: Node, seen: int) -> None:
        """An update is committed; ``renew_note`` must follow."""
        self._update = update if self.is_noted and update.implicit else None
        self.told, self.seen, self.is_noted = updated(self.told, update), seen, False
        self._number += 1

    def note(self, *, sync: bool = False) -> None:
        """Write all of it down; blocking. OSError."""
        whole = _Note(self.seen, flattened(self.told), self._number, self.undecided)
        self._journal.write(msgspec.msgpack.encode(whole), sync=sync)

    def renew_note(self) -> None:
        """After a commit, which stands also when this fails: the next one then tries again."""
        update, self._update = self._update, None
        try:
            if update is None or not self._journal.can_append:
                self.note(sync=True)
            else:
                noted = _Note(self.seen, flattened(update), self._number, self.undecided)
                self._journal.append(msgspec.msgpack.encode(noted), sync=True)
        except OSError as error:
            log.warning("commit not noted for the next daemon", error=str(error))
        else:
            self.is_noted = True
