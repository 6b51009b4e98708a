"""Finds out, before a later attempt starts, what the earlier ones have left."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final

from hostd.agent.held_ends import RESTART_WAIT_S
from hostd.fs.patching import view_of
from hostd.ids import ImageId
from hostd.jobs.checkpoints import has_checkpoint
from hostd.jobs.saving import SavingParts
from hostd.model import VolumeMount
from hostd.runtime.saving.pending import PendingSaves
from hostd.store import Store
from hostd.store.job_records import JobAttemptRow, JobRow

ROOM_AHEAD_BYTES_MAX: Final = 20 << 30
"""Writing more takes so long that the host's regular check of its disk comes in time."""
ROOM_WAIT_S: Final = 30.0


async def wait_for_late_files(store: Store, pending: PendingSaves, row: JobAttemptRow) -> list[str]:
    """Wait while this host recovers files of the task. Return a notice for each that is missing."""
    if pending.under_way():
        own = {each.container_id for each in await store.jobs.attempts(row.job_id, row.position)}
        await pending.wait(lambda each: each.container_id in own, RESTART_WAIT_S)
        await pending.report()
    return [
        f"this attempt starts from an earlier save, because {each.state.text};"
        f" hostctl job get --attempt {each.attempt} fetches them once they are saved"
        for each in await store.saves.all(row.job_id)
        if each.is_of(row.job_id, row.position)
    ]


async def make_room_for_checkpoint(
    parts: SavingParts,
    row: JobAttemptRow,
    layers: Sequence[ImageId],
    make_room: Callable[[int], Awaitable[None]],
) -> list[str]:
    """Make room to write the task's files once more, and to save them.

    Return a notice of the earlier files that were deleted since the attempt before has begun.
    """
    store = parts.store
    size = sum(parts.images.manifest(layer).size_bytes for layer in layers)
    shared = await store.live_volumes.of_job(row.job_id)
    if shared is not None and (newest := await store.volumes.latest(shared.id)) is not None:
        size += newest.size_bytes
    with suppress(TimeoutError):
        async with asyncio.timeout(ROOM_WAIT_S):
            await make_room(parts.images.cas.reserve_bytes + min(2 * size, ROOM_AHEAD_BYTES_MAX))
    attempts = await store.jobs.attempts(row.job_id, row.position)
    since_us = max((e.began_at_us for e in attempts if e.number < row.number), default=0)
    return await store.earlier_attempts.notices(row.job_id, row.position, since_us=since_us)


async def may_have_checkpoint(
    parts: SavingParts, job: JobRow, row: JobAttemptRow, layers: Sequence[ImageId]
) -> bool:
    """Return whether a checkpoint is among the task's layers, or may lie in one of its mounts."""
    for layer in layers:
        if await _has_checkpoint(parts, layer, since_us=0):
            return True
    attempts = await parts.store.jobs.attempts(job.id, row.position)  # A guest does not know them.
    if attempts and not any(each.began_at_us for each in attempts):
        return False
    for mount in (each for each in job.program.mounts if not each.read_only):
        if not isinstance(mount, VolumeMount) or await _is_in_volume(parts, job, mount.volume_id):
            return True
    return job.terms.is_as_user


async def _is_in_volume(parts: SavingParts, job: JobRow, volume_id: str) -> bool:
    live = await parts.store.live_volumes.get(volume_id)
    if live is not None and not live.is_saved:
        return True
    newest = await parts.store.volumes.latest(volume_id)
    if newest is None or newest.at_us < job.submitted_at_us:
        return False
    return await _has_checkpoint(parts, newest.image_id, since_us=job.submitted_at_us)


async def _has_checkpoint(parts: SavingParts, image: ImageId, *, since_us: int) -> bool:
    await parts.fs.have_index(image)
    return await asyncio.to_thread(
        lambda: has_checkpoint(view_of(parts.images, image).tree.root, since_ns=since_us * 1_000)
    )
