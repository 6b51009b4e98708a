"""Tells the owner of a container what has happened to its writes to one volume."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from hostd.errors import Error, QuotaExceededError
from hostd.model.conflicts import VolumeAuthor, collision_advice, files_text, kept_text, path_text
from hostd.model.saves import SaveState
from hostd.store import ObjectRow

TEXTS_MAX: Final = 100
"""So many texts are remembered, so that a conflict that recurs is told once."""


@dataclass
class VolumeUser:
    """A container that has volumes. An adopted one gets its ``notify`` when it is taken over."""

    author: VolumeAuthor
    notify: Callable[[str], None] = lambda _: None
    is_exiting: bool = False
    """It is a function's container that is being stopped, and may be running its exit hooks."""


class VolumeNotices:
    """Words each notice, and gives it once. Others may read a log, so private files are unnamed."""

    def __init__(self, user: VolumeUser, volume_id: str) -> None:
        self.volume: ObjectRow | None = None
        self._user, self._volume_id = user, volume_id
        self._told: set[str] = set()
        self._failure: type[Exception] | None = None
        self._changing: Collection[bytes] = ()
        self._undecided: Collection[bytes] = ()

    @property
    def _name(self) -> str:
        return (self.volume and self.volume.name) or self._volume_id

    def spared(self, paths: Sequence[bytes]) -> None:
        """Tell which files of others a deletion has left in place."""
        if paths:
            self.tell(
                "a directory that was deleted or moved here stays in place with"
                f" {self._files(paths)}, which another writer had put there meanwhile"
            )

    def lasting(self, undecided: Collection[bytes]) -> list[bytes]:
        """Return the paths that have collided in the commit before too. Others may yet pass."""
        lasting = [path for path in undecided if path in self._undecided]
        self._undecided = set(undecided)
        return lasting

    def undecided(self, paths: Sequence[bytes], winners: str) -> None:
        """Tell of collisions that will be decided unless their files go."""
        self.tell(
            f"{winners} changed {self._files(paths)} first, so the changes that were made there"
            " in this container cannot be committed, and will count as a failure unless they are"
            f" moved to another name; {collision_advice(self._name)}"
        )

    def collided(self, paths: Sequence[bytes], winners: str) -> str:
        """Return why work fails whose changes have collided."""
        return (
            f"{self._changes(paths)} in volume {self._name} are not committed, because {winners}"
            f" made a change there first; {collision_advice(self._name)}"
        )

    def given_up(self, paths: Sequence[bytes]) -> str:
        """Return what has become of the changes of work that was given up."""
        return (
            f"{self._changes(paths)} in volume {self._name} are not committed, because this work"
            f" was given up while a host was away; {kept_text(self._name)}"
        )

    def committed(self, changing: Collection[bytes], *, is_draft: bool) -> None:
        """Tell that commits work again, and which files could not be read at rest."""
        if self._failure is not None:
            self._failure = None
            self._say("all changes are committed again")
        lasting = [path for path in changing if not is_draft or path in self._changing]
        self._changing = changing
        if lasting:
            self.tell(
                f"{self._files(lasting)} changed while being committed, so others may see an"
                " earlier or incomplete copy until the writing pauses"
            )

    def failed(self, error: Error | OSError, paths: Sequence[bytes]) -> None:
        """Tell that a commit has failed, unless the one before has failed in the same way."""
        if type(error) is not self._failure:
            self._failure = type(error)
            self._say(f"{self._changes(paths)} cannot be committed: {_why(error)}")

    def refused(self, error: QuotaExceededError, paths: Sequence[bytes]) -> str:
        """Return what a quota has kept out of an ended container's last commit."""
        what = f"{self._changes(paths)} in volume {self._name}"
        return f"{what} could not be committed ({error.text}); {kept_text(self._name)}"

    def delayed(self, state: SaveState) -> None:
        """Tell that the last commit has failed."""
        retry = "" if state.is_lasting else "; hostd keeps trying"
        self._say(f"the last changes are not saved yet: {state.problem}{retry}")

    def base_lost(self) -> None:
        """Tell what it costs that commits cannot compare with the mounted version."""
        self.tell(
            "the version that is mounted here has been lost from this host's disk; new files are"
            " still committed, but files of that version that are deleted or moved here stay in"
            " the volume, and changes to them collide"
        )

    def not_followed(self, obstacles: Mapping[bytes, str]) -> None:
        """Tell which files keep an earlier content than the volume has."""
        for why in set(obstacles.values()):
            paths = [path for path, each in obstacles.items() if each == why]
            self.tell(f"a newer version of {self._files(paths)} is not shown here yet: {why}")

    def rescued(self, old: bytes, new: bytes) -> None:
        """Tell where a file is that was written just while a newer one took its place."""
        ending = path_text(new.rpartition(b".")[2])
        self.tell(
            f"{self._files([old])} was replaced by another writer's copy just as it was written"
            f" here; this one's copy is kept under the same name with the ending .{ending}"
        )

    def tell(self, text: str) -> None:
        """Give a notice unless it was given before."""
        if text not in self._told:
            self._told = {text} if len(self._told) >= TEXTS_MAX else {*self._told, text}
            self._say(text)

    def _say(self, text: str) -> None:
        self._user.notify(f"volume {self._name}: {text}")

    def _changes(self, paths: Sequence[bytes]) -> str:
        return f"the changes to {self._files(paths)}" if paths else "the last changes"

    def _files(self, paths: Sequence[bytes]) -> str:
        return files_text(sorted(path[1:] for path in paths))


def _why(error: Error | OSError) -> str:
    if not isinstance(error, Error):
        return str(error)
    retry = "hostd keeps trying" if isinstance(error, QuotaExceededError) else ""
    return "; ".join(filter(None, (error.text, error.hint, retry)))
