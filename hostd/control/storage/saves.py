"""Answers from the record of unsaved directories whether a saved copy is the last one."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from hostd.errors import ConflictError
from hostd.model import DoctorCheck
from hostd.store import Store
from hostd.store.files.saves import Unsaved

NAMED_MAX: Final = 3
FIX: Final = (
    "hostd saves them by itself once the cause is gone; hostctl disk shows what fills a host"
)


def unsaved_text(rows: Sequence[Unsaved]) -> str:
    """Return a sentence about some rows, or nothing if there are none."""
    texts = [each.state.text for each in rows[:NAMED_MAX]]
    if len(rows) > NAMED_MAX:
        texts.append(f"the same holds for {len(rows) - NAMED_MAX:,} more")
    return "; ".join(texts)


async def unsaved_of_job(store: Store, job_id: str, position: int | None) -> list[Unsaved]:
    """Return what ``job get`` lacks of a job or task. Its volumes are not among those files."""
    found = []
    for each in await store.saves.all():
        if each.is_of(job_id, position) and each.state.subject.kind != "volume":
            task = None if each.position is None else await store.jobs.task(job_id, each.position)
            if task is None or task.status.attempts == each.attempt:
                found.append(each)
    return found


def lacks_last_files(rows: Sequence[Unsaved]) -> bool:
    """Return whether work has ended whose results have not all arrived."""
    return any(each.state.is_last and not each.state.is_optional for each in rows)


async def check_host_saved(store: Store, host_id: str, otherwise: str) -> None:
    """Refuse to let a host go that has the only copy of files. Raises ConflictError."""
    rows = [each for each in await store.saves.all() if each.host_id == host_id]
    if rows := [each for each in rows if each.state.is_last]:
        raise ConflictError(unsaved_text(rows), hint=f"{FIX}; {otherwise}")


async def findings(store: Store) -> list[DoctorCheck]:
    """Return the finding of ``cluster check`` about unsaved files, if there are any."""
    if not (rows := await store.saves.all()):
        return []
    return [
        DoctorCheck(
            id="saves",
            status="warn" if all(each.state.is_optional for each in rows) else "fail",
            found=unsaved_text(rows),
            why="they would be lost with that host's disk",
            fix=FIX,
        )
    ]
