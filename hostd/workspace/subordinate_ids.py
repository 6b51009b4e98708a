"""The host's ids for the users other than root in a workspace that has host directories.

A workspace's root has power over every file with such an id, so no two accounts share any.
"""

from __future__ import annotations

import os
import stat
from pathlib import Path

from hostd.fs.shifted import FIRST_ID, IDS, WORKSPACE_IDS
from hostd.ids import now_us
from hostd.runtime.notes import read_note, write_note
from hostd.store import Store
from hostd.store.access import id_blocks

_BLOCKS = WORKSPACE_IDS[::IDS]
_SHARED_IDS = range(FIRST_ID, FIRST_ID + IDS)
"""The files of a home that has never been moved into a block may have these ids."""


async def first_id_of(store: Store, uid: int) -> int:
    """Return the first id of an account's block."""
    block = await store.propose(
        id_blocks.ClaimIdBlock(at_us=now_us(), uid=uid, blocks=len(_BLOCKS))
    )
    assert isinstance(block, int), block
    return _BLOCKS[block]


def move_into_block(home: Path, first_id: int) -> None:
    """Give the files that have ids of another block the same ids in this one. Blocks.

    A note beside the home saves the walk at later starts. Nothing may run in the home meanwhile.
    """
    note, done = home.with_name("subordinate-ids"), (first_id, home.stat().st_ino)
    if read_note(note, tuple[int, int]) == done:
        return

    def moved(old: int) -> int:
        return first_id + old % IDS if old in _SHARED_IDS or old in WORKSPACE_IDS else old

    for _, directories, files, parent in os.fwalk(home):
        for name in (*directories, *files):
            old = os.lstat(name, dir_fd=parent)
            owner = moved(old.st_uid), moved(old.st_gid)
            if owner != (old.st_uid, old.st_gid):
                os.chown(name, *owner, dir_fd=parent, follow_symlinks=False)
                if old.st_mode & (stat.S_ISUID | stat.S_ISGID):  # chown has cleared these.
                    os.chmod(name, stat.S_IMODE(old.st_mode), dir_fd=parent)
    write_note(note, done)
