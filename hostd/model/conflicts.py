"""Conflicts: files that were written to a volume and are not in it, and the copies kept of them."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Literal

from hostd.model.allocations import HeldAllocation
from hostd.model.base import Reply

KEPT_DAYS = 14
KEPT_US = KEPT_DAYS * 86_400 * 1_000_000
PATHS_NAMED = 3
"""A message names so many files, and counts the others."""

ConflictKind = Literal["replaced", "deleted", "late", "over_quota"]
"""Another writer has replaced or deleted the file without having seen it; or the file's commit came
late, and the volume had a newer one; or the volume had no room for it when its writer ended."""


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
    expires_at_us: int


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
    return f"hostctl volume conflicts {volume} has the lost copies for {KEPT_DAYS} days"


def live_text(volume: str) -> str:
    """Return the clause that says how to avoid conflicts."""
    return f"writers see each other in a live volume: hostctl volume convert {volume} --live"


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
    if first.kind == "over_quota":
        what = f"{files} of {_title(first.written_by)} did not fit into its quota"
    elif all(each.lost_to == RECOVERY for each in conflicts):
        what = shrunk_text(files)
    else:
        pairs = ((each.written_by, each.lost_to) for each in conflicts)
        titles = list(dict.fromkeys(_title(author) for pair in pairs for author in pair))
        who = " and ".join(titles[:PATHS_NAMED])
        who = who if len(titles) > 1 else f"several containers of {who}"
        what = f"{who} changed {files} without seeing each other's changes"
        if all(each.kind == "late" for each in conflicts):
            what += ", and the commit that came late has replaced nothing"
        else:
            what += f", and the last one won ({live_text(first.volume)})"
    return f"in volume {first.volume}, {what}; {kept_text(first.volume)}"


def _title(author: VolumeAuthor) -> str:
    title = path_text(author.title) or "an earlier writer"
    return f"{author.owner}'s {title}" if author.owner else title
