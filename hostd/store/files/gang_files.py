"""Keeps the files of a gang's task as they were at one moment, in all of its ranks.

What a single rank reports goes only to its own attempt (``attempt_files.py``). The task's files,
from which the next attempt starts, change for all ranks at once, in two ways:

- ``SaveGang`` brings the layers that the ranks had at one moment (``jobs/gangs/moments.py``).
- The last layers of all ranks become the task's when all of them have arrived.

So the task keeps the last common moment if one rank's last files are lost with its host.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from hostd.ids import ContainerId, ImageId
from hostd.store.change import Change, Domain
from hostd.store.files.attempt_files import SAME_ATTEMPT, is_current, set_task_files
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE gang_last_saves (        -- the ranks whose rows in attempt_files are their last
    container_id  TEXT PRIMARY KEY,
    is_recovered  INTEGER NOT NULL    -- 1: its layer was found after a reboot
) STRICT, WITHOUT ROWID;
CREATE TRIGGER last_save_goes_with_attempt AFTER DELETE ON job_attempts BEGIN
    DELETE FROM gang_last_saves WHERE container_id = old.container_id;
END;
"""


class SaveGang(Change, frozen=True, kw_only=True):
    """Make the layers that a gang's ranks had at one moment the files of its task.

    A rank that has ended needs no entry. Nothing happens if its last files are missing.
    """

    layers: tuple[tuple[ContainerId, ImageId | None], ...]
    """None stands for a rank that has written nothing."""


class NoteLastSave(Change, frozen=True, kw_only=True):
    """All files of a rank whose last save was delayed or interrupted have arrived."""

    container_id: ContainerId
    is_recovered: bool


class _Rank(NamedTuple):
    container_id: ContainerId
    host_id: str
    outcome: str
    layer: ImageId | None
    is_recovered: int | None
    """None means that its last files have not arrived."""


def _ranks(db: sqlite3.Connection, container_id: str) -> list[_Rank]:
    """Return all ranks of the attempt to which a container belongs, in their order."""
    rows = db.execute(
        "SELECT peer.container_id, peer.host_id, peer.outcome, nullif(f.files, ''), is_recovered"  # noqa: S608
        f" FROM job_attempts a JOIN job_attempts peer ON {SAME_ATTEMPT}"
        " LEFT JOIN attempt_files f ON f.container_id = peer.container_id"
        " LEFT JOIN gang_last_saves s ON s.container_id = peer.container_id"
        " WHERE a.container_id = ? AND a.gang NOT NULL ORDER BY peer.rank",
        (container_id,),
    )
    return [_Rank(*row) for row in rows]


def _save_gang(db: sqlite3.Connection, _index: int, command: SaveGang) -> bool:
    layers = dict(command.layers)
    ranks = _ranks(db, command.layers[0][0])
    is_running = any(each.outcome == "running" and each.is_recovered is None for each in ranks)
    ended = [each for each in ranks if each.container_id not in layers]
    if not is_running or any(each.is_recovered != 0 for each in ended):
        return False
    for each in ranks:
        if layer := layers.get(each.container_id, each.layer):
            set_task_files(db, each.container_id, layer, command.at_us)
    return True


def _note_last_save(db: sqlite3.Connection, _index: int, command: NoteLastSave) -> None:
    if len(_ranks(db, command.container_id)) > 1:
        sql = "INSERT OR IGNORE INTO gang_last_saves VALUES (?, ?)"
        db.execute(sql, (command.container_id, command.is_recovered))
        _take_last_files(db, command.container_id, command.at_us)


def record_rank_ends(
    db: sqlite3.Connection, ends: Iterable[tuple[ContainerId, bool]], at_us: int
) -> None:
    """Take the ends that are about to be stored, each with whether all its files have arrived."""
    for container_id, has_all_files in ends:
        ranks = _ranks(db, container_id)
        is_open = any(e.container_id == container_id and e.outcome == "running" for e in ranks)
        if len(ranks) > 1 and is_open:
            if has_all_files:
                db.execute("INSERT OR IGNORE INTO gang_last_saves VALUES (?, 0)", (container_id,))
            _take_last_files(db, container_id, at_us)


def record_gang_successes(
    db: sqlite3.Connection, settled: Sequence[ContainerId], at_us: int
) -> None:
    """Give successful tasks their newest files, even if a helper of rank 0 has lost its own."""
    if not settled:
        return
    rows = db.execute(
        "SELECT container_id, f.files FROM job_attempts a JOIN attempt_files f"
        " USING (container_id) JOIN job_tasks task USING (job_id, position)"
        " WHERE container_id IN (SELECT value FROM json_each(?)) AND gang NOT NULL"
        " AND task.state = 'succeeded' AND a.number = task.attempts AND f.files != ''",
        (json.dumps(settled),),
    )
    for container_id, layer in rows.fetchall():
        set_task_files(db, container_id, layer, at_us)


def _take_last_files(db: sqlite3.Connection, container_id: str, at_us: int) -> None:
    ranks = _ranks(db, container_id)
    if any(each.is_recovered is None for each in ranks) or not is_current(db, container_id):
        return
    # A power cut takes a host's unsynced files, on which the other hosts' ranks may have built.
    is_one_host = len({each.host_id for each in ranks}) == 1
    if is_one_host or not any(each.is_recovered for each in ranks):
        for each in ranks:
            if each.layer:
                set_task_files(db, each.container_id, each.layer, at_us)


DOMAIN = Domain(tables=TABLES, commands={SaveGang: _save_gang, NoteLastSave: _note_last_save})


class NewerFiles(NamedTuple):
    """An ended attempt of a gang has kept files that are newer than its task's."""

    job_id: str
    position: int
    number: int


class GangFiles:
    """Finds the attempts whose tasks have gone back to an earlier moment."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def newer(self, job_ids: Collection[str]) -> list[NewerFiles]:
        """Return for each task of these gangs its last attempt with files, if it is such a one."""
        rows = await self._reader.rows(
            "SELECT DISTINCT job_id, position, a.number FROM job_attempts a"
            " JOIN attempt_files f USING (container_id)"
            " JOIN job_tasks task USING (job_id, position)"
            " LEFT JOIN job_rank_files r USING (job_id, position, rank)"
            " WHERE job_id IN (SELECT value FROM json_each(?)) AND is_settled AND f.files != ''"
            " AND f.files IS NOT iif(rank = 0, task.files, r.files)"
            " AND NOT EXISTS (SELECT 1 FROM job_attempts later WHERE later.began_at_us > 0"
            " AND (later.job_id, later.position) = (a.job_id, a.position)"
            " AND later.number > a.number)"
            " AND NOT EXISTS (SELECT 1 FROM job_revisions v"
            " WHERE v.job_id = a.job_id AND v.until_us > a.ended_at_us AND NOT EXISTS ("
            " SELECT 1 FROM job_attempts lost WHERE lost.outcome = 'lost'"
            " AND (lost.job_id, lost.position, lost.number) = (a.job_id, a.position, a.number)))"
            " ORDER BY 1, 2, 3",
            (json.dumps(list(job_ids)),),
        )
        return list({row[:2]: NewerFiles(*row) for row in map(tuple, rows)}.values())
