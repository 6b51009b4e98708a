"""Finds out, before a later attempt starts, what the earlier ones have left."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final

from hostd.agent.held_ends import RESTART_WAIT_S
from hostd.errors import BlobMissingError
from hostd.fs import Node
from hostd.fs.saving.merging import files_in, shrunk_files
from hostd.fs.versions.patching import view_of
from hostd.ids import ImageId
from hostd.jobs.checkpoints import has_checkpoint, keeps_up_with_work, may_be_checkpoint
from hostd.jobs.saving import SavingParts, shared_scope
from hostd.model import VolumeMount
from hostd.model.conflicts import conflicts_text, files_text
from hostd.runtime.saving.pending import PendingSaves
from hostd.runtime.volumes.live.requests import LiveRequests
from hostd.store import Store
from hostd.store.work.job_records import JobAttemptRow, JobRow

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


async def newer_files_notices(store: Store, job: JobRow, row: JobAttemptRow) -> list[str]:
    """Return a notice if a gang's attempt starts without the newest files of some ranks."""
    return [
        "this attempt starts from the last save of all ranks together; hostctl job get"
        f" {job.task_id(row.position)} --attempt {each.number} fetches newer files of single ranks"
        for each in await store.gang_files.newer([job.id])
        if each.position == row.position
    ]


async def newer_volumes_notices(store: Store, job: JobRow, row: JobAttemptRow) -> list[str]:
    """Return a warning if a lost attempt may have left its volumes newer than its directory."""
    mounts = (each for each in job.program.mounts if isinstance(each, VolumeMount))
    written = {each.volume_id for each in mounts if not each.read_only}
    written -= set(job.program.input_volumes().values())
    if row.rank or not written or await store.live_volumes.of_job(job.id) is not None:
        return []
    attempts = await store.jobs.attempts(job.id, row.position)
    last = [each for each in attempts if each.number == row.number - 1]
    if not any(each.outcome == "lost" and each.began_at_us for each in last):
        return []
    return [
        "warning: the last attempt was lost, so the job's directory may be older than its volumes;"
        " a checkpoint in a volume can count steps whose files the directory lacks"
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


async def shrunk_notices(parts: SavingParts, job: JobRow, row: JobAttemptRow) -> list[str]:
    """Name the recovered files with which an attempt starts and which have shrunk."""
    store = parts.store
    attempts = await store.jobs.attempts(job.id, row.position)
    earlier = [e for e in attempts if e.number < row.number and e.rank == row.rank]
    have_run = [each for each in earlier if each.began_at_us or each.saved_at_us]
    last = max(have_run, key=lambda each: each.number, default=None)
    if last is None or last.outcome != "lost":
        return []
    await store.barrier()  # A live volume's host may just have recorded its files.
    notices = []
    for mount in job.program.mounts:
        if not isinstance(mount, VolumeMount):
            continue
        kept = await store.conflicts.of_recovery(mount.volume_id, since_us=last.started_at_us)
        if kept:
            notices.append(conflicts_text(kept))
    if notice := await _shrunk_in_directory(parts, job, last):
        notices.append(notice)
    return notices


async def _shrunk_in_directory(parts: SavingParts, job: JobRow, lost: JobAttemptRow) -> str:
    kept = await parts.store.attempt_files.of(job.id, lost.position)
    left = [each for each in kept if each.rank == lost.rank and each.layer]
    if not left or left[-1].number != lost.number:
        return ""
    if job.terms.nodes > 1:
        present = await parts.store.jobs.files_by_rank(job.id, lost.position)
        if present.get(lost.rank) != left[-1].layer:  # The gang has gone back to an earlier save.
            return ""
    if left[-1].before_reboot:
        good, number, place = left[-1].before_reboot, lost.number, " into hostd-before-reboot/"
    elif len(left) > 1:  # The lost attempt had not come to its first save.
        good, number, place = left[-2].layer, left[-2].number, ""
    else:
        return ""
    images, recovered = parts.images, left[-1].layer
    for image in (good, recovered):
        await parts.fs.have_index(image)
    shrunk = await asyncio.to_thread(
        lambda: shrunk_files(view_of(images, good).tree, view_of(images, recovered).tree.root)
    )
    if not shrunk:
        return ""
    scope = shared_scope(images.manifest(recovered).config)
    named = [path for path, _ in shrunk if scope.contains(path)]
    named.sort(key=lambda path: (not may_be_checkpoint(path), path))
    return (
        f"{files_text(named, len(shrunk))} had shrunk when attempt {lost.number} was lost, and may"
        f" be incomplete; hostctl job get {job.task_id(lost.position)} --attempt {number} fetches"
        f" the earlier copies{place}"
    )


async def starts_over(
    parts: SavingParts,
    live: LiveRequests,
    job: JobRow,
    row: JobAttemptRow,
    layers: Sequence[ImageId],
) -> bool:
    """Return whether an attempt begins from the submitted files, and not from the task's layers.

    A program that does not resume would do its work again on top of its own half-written results.
    Whoever reruns a job wants it to go on from its files, and Slurm's jobs expect that too.

    An attempt gets all of the earlier files or none. With only its checkpoints, a program that does
    resume would succeed without the results of the steps that it skips.
    """
    goes_on = job.terms.is_resumable or job.program.slurm is not None or row.follows_rerun
    if row.number == 1 or goes_on:
        return False
    if (shared := await parts.store.live_volumes.of_job(job.id)) is None:
        if not layers:
            return False
    elif not shared.follows_gang:
        return False  # Its shared directory stays as it is, and its other files belong to that.
    elif await live.refresh(shared.id) and not live.is_away(shared):
        return False  # A checkpoint may be among the files that cannot be saved.
    mounts = (each for each in job.program.mounts if isinstance(each, VolumeMount))
    written = {each.volume_id for each in mounts if not each.read_only}
    for volume_id in written - {shared.id if shared is not None else None}:
        # A volume is never set back, so the other files must stay with a checkpoint in there.
        if await _is_in_volume(parts, job, volume_id):
            return False
    newest = await parts.store.volumes.latest(shared.id) if shared is not None else None
    return not await _saves_as_it_goes(parts, job, row, layers, newest.image_id if newest else None)


async def _saves_as_it_goes(
    parts: SavingParts,
    job: JobRow,
    row: JobAttemptRow,
    layers: Sequence[ImageId],
    directory: ImageId | None,
) -> bool:
    """Return whether the task's files have a checkpoint of a program that saves as it goes.

    One attempt that has shown this is enough, since a later one may end long before its next save.
    ``directory`` is the newest save of the shared directory.
    """

    async def files_of(own: Sequence[ImageId], shared: ImageId | None) -> list[tuple[bytes, Node]]:
        found: list[tuple[bytes, Node]] = []
        for each in own:
            found += await _files_since(parts, each, since_us=0)
        if shared:  # Its older files are the submitted ones.
            found += await _files_since(parts, shared, since_us=job.submitted_at_us)
        return found

    attempts = await parts.store.jobs.attempts(job.id, row.position)  # A guest does not know them.
    began_us = {each.number: each.began_at_us for each in attempts if each.began_at_us}
    present = await files_of(layers, directory)
    last_ns = max(began_us.values(), default=0) * 1_000
    if await asyncio.to_thread(keeps_up_with_work, present, began_ns=last_ns):
        return True
    if not await asyncio.to_thread(_has_checkpoint_among, present):
        return False
    left = await parts.store.attempt_files.of(job.id, row.position)
    for number in sorted({each.number for each in left} & began_us.keys())[::-1]:
        ranks = [each for each in left if each.number == number]
        try:
            files = await files_of([e.layer for e in ranks if e.layer], ranks[0].shared)
        except BlobMissingError:  # Only the task's present files must have lasted.
            continue
        if await asyncio.to_thread(keeps_up_with_work, files, began_ns=began_us[number] * 1_000):
            return True
    return False


def _has_checkpoint_among(files: Sequence[tuple[bytes, Node]]) -> bool:
    return any(node.size and may_be_checkpoint(path) for path, node in files)


async def _files_since(
    parts: SavingParts, image: ImageId, *, since_us: int
) -> list[tuple[bytes, Node]]:
    await parts.fs.have_index(image)

    def read() -> list[tuple[bytes, Node]]:
        files = files_in(view_of(parts.images, image).tree.root)
        return [(path, node) for path, node in files if node.mtime_ns >= since_us * 1_000]

    return await asyncio.to_thread(read)


async def starting_over_notice(store: Store, job: JobRow, row: JobAttemptRow) -> str:
    """Say why an attempt has none of the earlier files, and where those are."""
    left = await store.attempt_files.of(job.id, row.position)  # A guest does not know them.
    number = max(
        (each.number for each in left if each.layer or each.shared), default=row.number - 1
    )
    return (
        "this attempt starts from the submitted files, because the job is not --resumable and has"
        f" saved no recent checkpoint; hostctl job get {job.task_id(row.position)}"
        f" --attempt {number} fetches the earlier files"
    )


async def may_have_checkpoint(
    parts: SavingParts, job: JobRow, row: JobAttemptRow, layers: Sequence[ImageId]
) -> bool:
    """Return whether a checkpoint is among the task's layers, or may lie in one of its mounts."""
    attempts = await parts.store.jobs.attempts(job.id, row.position)  # A guest does not know them.
    if attempts and not any(each.began_at_us for each in attempts):
        return any([await _has_checkpoint(parts, each, since_us=0) for each in layers])
    written = (each for each in job.program.mounts if not each.read_only)
    is_unsearched = job.terms.is_as_user or not all(isinstance(e, VolumeMount) for e in written)
    return is_unsearched or await _has_saved_checkpoint(parts, job, layers)


async def _has_saved_checkpoint(parts: SavingParts, job: JobRow, layers: Sequence[ImageId]) -> bool:
    for layer in layers:
        if await _has_checkpoint(parts, layer, since_us=0):
            return True
    for mount in (each for each in job.program.mounts if not each.read_only):
        if isinstance(mount, VolumeMount) and await _is_in_volume(parts, job, mount.volume_id):
            return True
    return False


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
