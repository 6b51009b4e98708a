"""Adds the replay of a job together with its copies of the volumes that the original has read.

A copy is a new volume whose first version has the image of the old version, so it stores nothing.
"""

from __future__ import annotations

import sqlite3

import msgspec

from hostd.errors import NotFoundError
from hostd.ids import ImageId
from hostd.store.change import Domain, Reject
from hostd.store.files.live_volumes import copy_place
from hostd.store.files.stored_versions import IS_STORED
from hostd.store.objects import CreateObject, create_object, find_namesake
from hostd.store.volumes import check_owners_quota
from hostd.store.work import jobs

NEVER_US = 2**62
"""The expiry of a copy without a name, which is deleted with its job instead."""


class VolumeCopy(msgspec.Struct, frozen=True, kw_only=True):
    """A new volume with the files of an earlier version of another."""

    id: str
    name: str | None
    """None: it is ephemeral, and goes with the replay."""
    of_id: str
    of_name: str
    of_version: int
    image_id: ImageId
    entries: int
    size_bytes: int
    of_image_id: ImageId | None = None
    """The image of that version, if the copy lacks some of its files."""


class AddReplay(jobs.AddJob, frozen=True, kw_only=True):
    """Queue a job that mounts these copies. It is rejected if a version has gone meanwhile."""

    original: str
    user_id: str
    """The user against whose quota the copies with a name count."""
    copies: tuple[VolumeCopy, ...]


def _add(db: sqlite3.Connection, index: int, job: AddReplay) -> None:
    if db.execute("SELECT 1 FROM jobs WHERE id = ?", (job.id,)).fetchone():
        return
    is_there = (
        f"SELECT 1 FROM job_volumes WHERE (job_id, volume_id, image_id) = (?, ?, ?) AND {IS_STORED}"  # noqa: S608
    )
    for copy in job.copies:
        version = copy.of_image_id or copy.image_id
        if not db.execute(is_there, (job.original, copy.of_id, version)).fetchone():
            text = f"version {copy.of_version} of volume {copy.of_name} has just been dropped"
            raise Reject(NotFoundError(text))
    check_owners_quota(db, job.user_id, sum(each.size_bytes for each in job.copies if each.name))
    for copy in job.copies:
        _copy(db, index, job, copy)
    jobs.DOMAIN.commands[jobs.AddJob](db, index, job)


def _copy(db: sqlite3.Connection, index: int, job: AddReplay, copy: VolumeCopy) -> None:
    is_taken = find_namesake(db, "volume", job.environment, copy.name or "", job.owner)
    volume = CreateObject(
        at_us=job.at_us,
        id=copy.id,
        object_kind="volume",
        environment=job.environment,
        name=copy.name if copy.name and not is_taken else copy.id,
        expires_at_us=0 if copy.name else NEVER_US,
        owner=job.user_id if copy.name else "",
        owner_name=job.owner,
        is_private=bool(job.owner),
    )
    create_object(db, index, volume)
    db.execute(
        "INSERT INTO replay_volumes VALUES (?, ?, ?, ?)",
        (copy.id, job.id, copy.of_name, copy.of_version),
    )
    add_first_version(db, copy, at_us=job.at_us)
    copy_place(db, index, copy.of_id, copy.id, job.id)


def add_first_version(db: sqlite3.Connection, copy: VolumeCopy, *, at_us: int) -> None:
    """Give a new copy its files."""
    if copy.of_version:
        db.execute(
            "INSERT INTO volume_versions VALUES (?, 1, ?, ?, ?, '', 0, ?, 0, '')",
            (copy.id, copy.image_id, copy.entries, copy.size_bytes, at_us),
        )


DOMAIN = Domain(tables="", commands={AddReplay: _add})
