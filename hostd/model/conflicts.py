"""Conflicts: files that were written to a volume and are not in it, and the copies kept of them."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Literal

from hostd.model.allocations import HeldAllocation
from hostd.model.base import Reply

PATHS_NAMED = 3
"""A message names so many files, and counts the others."""

ConflictKind = Literal[
    "collided", "not_deleted", "undecided", "late", "over_quota", "replaced", "deleted"
]
"""Why a volume lacks a change.

- ``collided``: another writer has changed the file first.
- ``not_deleted``: the same for a deletion, of which there is no copy.
- ``undecided``: a collision of work that still runs, and whose next commit tries the file again.
- ``late``: the work was given up.
- ``over_quota``: the volume had no room for the file when its writer ended.
- ``replaced``, ``deleted``: a recovery, or a commit of an earlier release, has taken the file away.
"""
COLLISIONS: tuple[ConflictKind, ...] = ("collided", "not_deleted", "undecided")
"""These stay until somebody discards them. The others expire."""
COLLIDED = "some of its changes to a volume are not committed, because another writer came first"


WarningCode = Literal["crash", "gang", "conflicts", "unsaved", "options"]
"""What a warning of a job or a workspace is about."""


class VolumeAuthor(Reply, frozen=True, kw_only=True):
    """Who has written to a volume. All fields are empty if that is not known."""

    container_id: str = ""
    """Empty for a client."""
    work_id: str = ""
    """The id of the job or workspace, and otherwise that of the container."""
    title: str = ""
    """The work as people know it, such as ``job sweep``."""
    owner: str = ""

    @classmethod
    def of(cls, held: HeldAllocation) -> VolumeAuthor:
        """Return the author that a container is. The state adds its ``work_id``."""
        title = f"{held.kind} {held.name or held.id}"
        return cls(container_id=held.id, title=title, owner=held.owner)


RECOVERY = VolumeAuthor(title="the recovery after a reboot")
"""Stands as the winner of a conflict that keeps the saved copy of a file which has shrunk."""


class VolumeConflict(Reply, frozen=True, kw_only=True):
    """A kept copy of a file."""

    id: int
    volume_id: str
    volume: str
    """The volume's name."""
    kind: ConflictKind
    path: str
    """Relative to the volume. An empty path stands for the further files of a large conflict."""
    files: int
    size_bytes: int
    written_by: VolumeAuthor
    lost_to: VolumeAuthor
    at_us: int


def path_text(path: bytes | str) -> str:
    """Return a path as text that is safe in JSON and on a terminal."""
    text = os.fsencode(path).decode(errors="backslashreplace")
    return "".join(each if each.isprintable() else ascii(each)[1:-1] for each in text)


def files_text(paths: Sequence[bytes | str], count: int | None = None) -> str:
    """Return the first of ``count`` paths for a sentence, as in ``a, b, c and 7 more files``."""
    named = [f"{path_text(each):.200}" for each in paths[:PATHS_NAMED]]
    rest = (len(paths) if count is None else count) - len(named)
    others = f"{rest:,} {'more ' * bool(named)}file{'s' * (rest != 1)}"
    return " and ".join(filter(None, (", ".join(named), others * (rest > 0))))


def kept_text(volume: str) -> str:
    """Return the clause that says how to get lost files back."""
    return f"hostctl volume conflicts {volume} has the lost copies"


def collision_advice(volume: str) -> str:
    """Return the clauses that say how to get the files of a collision, and how to avoid one."""
    return (
        f"hostctl volume conflicts {volume} --get DIR fetches the copies that were not committed;"
        " give each writer its own file, hold a lock (flock) while changing a shared one,"
        f" or use a live volume: hostctl volume convert {volume} --live"
    )


def winners_text(conflicts: Sequence[VolumeConflict]) -> str:
    """Return who has come first in these collisions."""

    def winner(conflict: VolumeConflict) -> str:
        first, own = conflict.lost_to, conflict.written_by
        if not (first.title or first.owner):
            return "another writer"
        return "another container of " * (_title(first) == _title(own)) + _title(first)

    return " and ".join(list(dict.fromkeys(map(winner, conflicts)))[:PATHS_NAMED])


def shrunk_text(files: str) -> str:
    """Return the clause that warns of recovered files which may be torn."""
    return f"{files} had shrunk when recovered after a reboot, and may be incomplete"


def conflicts_text(
    conflicts: Sequence[VolumeConflict], count: int | None = None, *, names_files: bool = True
) -> str:
    """Return one sentence about conflicts of a volume that are all over its quota, or all not."""
    first, sizes = conflicts[0], {each.path: each.files for each in conflicts}
    files = files_text(
        [path for path in sizes if path and names_files], count or sum(sizes.values())
    )
    if collided := [each for each in conflicts if each.kind in COLLISIONS]:
        losers = list(dict.fromkeys(_title(each.written_by) for each in collided))
        return (
            f"in volume {first.volume}, {winners_text(collided)} changed {files} first, so the"
            f" changes of {' and '.join(losers[:PATHS_NAMED])} there are not committed;"
            f" {collision_advice(first.volume)}"
        )
    if first.kind == "over_quota":
        what = f"{files} of {_title(first.written_by)} did not fit into its quota"
    elif all(each.lost_to == RECOVERY for each in conflicts):
        what = shrunk_text(files)
    elif all(each.kind == "late" for each in conflicts):
        what = f"the changes of {_title(first.written_by)} to {files} came too late to count"
    else:
        what = f"{_title(first.lost_to)} replaced {files} of {_title(first.written_by)}"
    return f"in volume {first.volume}, {what}; {kept_text(first.volume)}"


def _title(author: VolumeAuthor) -> str:
    title = path_text(author.title) or "an earlier writer"
    return f"{author.owner}'s {title}" if author.owner else title
