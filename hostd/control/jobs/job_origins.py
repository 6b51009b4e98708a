"""Finds by content the jobs that have written a file, and keeps the index for that up to date.

Only names and digests are read, never the content of files. The index follows the jobs in the order
of their ends, so a question costs the same however many have ended. Open jobs, and the newest
drafts of volumes, change all the time and are indexed only when somebody asks.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import stat
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from hostd.agent.functions.function_spec import OUTPUT_TARGET
from hostd.clock import scaled
from hostd.control.access import things
from hostd.errors import Error, StorageFullError
from hostd.fs import FileSystem, ImageStore
from hostd.fs.saving.walk import Scope
from hostd.fs.versions.compare import changed_between, content_digest
from hostd.fs.versions.patching import view_of
from hostd.ids import Digest, ImageId, hex_of
from hostd.jobs.saving import private_paths, shared_scope
from hostd.log import get_logger
from hostd.model.job_provenance import Origin, OriginList
from hostd.runtime.spec import default_hostname
from hostd.runtime.volumes.live.requests import LiveRequests
from hostd.shared.file_names import spell
from hostd.store import ObjectRow, Store
from hostd.store.access import rule
from hostd.store.work.job_outputs import Cursor, LiveWriter
from hostd.store.work.job_records import JobRow
from hostd.store.work.origins import Files, OriginIndex, Source, WrittenFile

log = get_logger(__name__)

EVERY_S = scaled(2.0)
"""A volume keeps a limited number of versions, which the tasks of an array can use up quickly."""
WHOLE_EVERY_S = 3_600.0
"""All jobs are gone through again, for expired ones and for layers that could not be read."""
REVIEW_REST = 9
"""That review rests so many times as long as it works."""
CATCH_UP_S = 15.0
"""A question waits so long for the index, and is then answered from what it has."""
JOBS_AT_ONCE, SOURCES_AT_ONCE = 500, 50
SHOWN_MAX, LOOKED_AT_MAX = 20, 1_000
START_US = 2_000_000
"""A command may write a file so long before a busy host has noted its start."""


@dataclass(slots=True)
class _Progress:
    cursor: Cursor = (0, 0)
    generation: int | None = None
    """That of the index to which the cursor belongs, or None until the index has been asked."""
    unreadable: set[str] = field(default_factory=set)
    """The images that no host could give."""


@dataclass(frozen=True)
class JobOrigins:
    """Answers ``hostctl origin``. It is used while this host leads."""

    store: Store
    images: ImageStore
    fs: FileSystem
    index: OriginIndex
    live: LiveRequests
    _progress: _Progress = field(default_factory=_Progress)

    async def find(
        self, digest: Digest, owner: str | None, may_use: Callable[[ObjectRow], bool]
    ) -> OriginList:
        """Return the writers of a content among what the caller could read anyway.

        Args:
            owner: the caller, who may read their own jobs and ownerless ones; None for all jobs.
            may_use: whether the caller may read a volume, and so learn who wrote into it.
        """
        is_complete, key = await self._catch_up_for_a_while(), bytes.fromhex(hex_of(digest))
        found: list[WrittenFile] = []
        for each in [None] if owner is None else dict.fromkeys((owner, "")):
            found += await self.index.find(key, owner=each, limit=2 * SHOWN_MAX)
        found += [] if owner is None else await self._in_shared_jobs(key, owner)
        shared = [] if owner is None else await self.index.find_in_volumes(key, limit=LOOKED_AT_MAX)
        volumes = {
            volume_id: await self.store.objects.find(volume_id)
            for volume_id in {each.volume_id for each in (*found, *shared)} - {""}
        }
        readable = [e for e in shared if (row := volumes[e.volume_id]) is not None and may_use(row)]
        found += readable[: 2 * SHOWN_MAX]
        # A file that several tasks may have written counts once, for their whole job.
        found = [each._replace(position=0, rank=0) if each.is_doubtful else each for each in found]
        found = list(dict.fromkeys(found))
        jobs = {job.id: job for job in await self.store.jobs.by_ids({e.job_id for e in found})}
        found = sorted((e for e in found if e.job_id in jobs), key=lambda e: jobs[e.job_id].number)
        found.sort(key=lambda each: each.is_doubtful)
        items = [
            await self._origin(jobs[each.job_id], each, volumes.get(each.volume_id))
            for each in found[:SHOWN_MAX]
        ]
        return OriginList(
            digest=digest, items=items, has_more=len(found) > SHOWN_MAX, is_complete=is_complete
        )

    async def _in_shared_jobs(self, key: bytes, name: str) -> list[WrittenFile]:
        store, found = self.store, []
        ids = [key for key in store.grants.by_subject if key.startswith("fc-")]
        ids = [each for each in ids if store.grants.access(each, name) != "none"]
        for owner in {job.owner for job in await store.jobs.by_ids(ids)} - {name}:
            files = await self.index.find(key, owner=owner, limit=LOOKED_AT_MAX)
            jobs = await self.store.jobs.by_ids({each.job_id for each in files})
            shared = {
                job.id for job in jobs if rule.allows(store, things.of_job(job), name, "read")
            }
            found += [each for each in files if each.job_id in shared and not each.volume_id]
        return found

    async def _writer_of(self, file: WrittenFile) -> int | None:
        """Return the attempt during which a file was last changed, if the task had several.

        The file's time and the attempt's come from the clock of one host.
        """
        attempts = await self.store.jobs.attempts(file.job_id, file.position)
        attempts = [each for each in attempts if each.rank == file.rank and each.began_at_us]
        if len(attempts) < 2:
            return None
        if file.volume_id:
            writers = {each.container_id for each in attempts}
            versions = await self.store.volumes.versions(file.volume_id)
            images = [each.image_id for each in versions if each.writer in writers]
        else:
            layers = await self.store.jobs.files_by_rank(file.job_id, file.position)
            images = [layers[file.rank]] if file.rank in layers else []
        for image in images:
            with contextlib.suppress(Error):  # The answer then names no attempt.
                await self.fs.have_index(image)
                if at_us := await asyncio.to_thread(self._changed_at_us, image, file):
                    during = (
                        e
                        for e in attempts
                        if e.began_at_us - START_US <= at_us <= (e.ended_at_us or at_us)
                    )
                    return next((each.number for each in during), None)
        return None

    def _changed_at_us(self, image: ImageId, file: WrittenFile) -> int:
        node = view_of(self.images, image).tree.lookup(file.path.encode(errors="replace"))
        if node is None or not stat.S_ISREG(node.mode):
            return 0
        return node.mtime_ns // 1_000 if hex_of(content_digest(node)) == file.digest.hex() else 0

    async def _origin(self, job: JobRow, file: WrittenFile, volume: ObjectRow | None) -> Origin:
        task = await self.store.jobs.task(job.id, file.position) if job.terms.array else None
        is_live = volume is not None and volume.is_live
        shared = await self.store.live_volumes.of_job(job.id) if is_live else None
        if shared is not None and shared.id == file.volume_id:
            own = file._replace(volume_id="")
            origin = await self._origin(job, own, None)
            return replace(origin, id=job.id, state=job.status.state, rank=None, is_purged=False)
        purged = (
            {} if file.volume_id else await self.store.job_actions.purged(job.id, file.position)
        )
        origin = Origin(
            id=job.task_id(file.position),
            name=job.name,
            owner=job.owner,
            state=(task or job).status.state,
            submitted_at_us=job.submitted_at_us,
            path=shown_path(job, file),
            volume=volume.name if volume is not None else file.volume_id,
            rank=file.rank if job.terms.nodes > 1 and not is_live else None,
            is_in_live_volume=is_live,
            attempt=await self._writer_of(file),
            is_purged=bool(purged),
        )
        if file.is_doubtful:
            return replace(origin, id=job.id, state=job.status.state, attempt=None)
        return origin

    async def named_like(self, job_id: str, position: int | None, text: str) -> list[WrittenFile]:
        """Return what a job or task has written so far under a name that has a text."""
        outputs = self.store.job_outputs
        drafts = [e for e in await outputs.in_volumes(with_drafts=True) if e.job_id == job_id]
        await self._add([*await outputs.of_job(job_id), *drafts])
        found = await self.index.named_like(job_id, position, text)
        latest: dict[object, WrittenFile] = {}
        for each in found:
            if text in os.path.basename(each.path):
                # A volume has one file at a path, whichever tasks may have written it.
                latest[(each.volume_id, each.path) if each.volume_id else each[:5]] = each
        return list(latest.values())

    async def run(self) -> None:
        """Index what has ended, until cancelled."""
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._follow())
                tasks.create_task(self._review())
        finally:
            await asyncio.to_thread(self.index.close)

    async def _follow(self) -> None:
        applied, told = -1, ""
        while True:
            try:
                if applied != (applied := self.store.statistics().applied):
                    await self._catch_up(with_open=False)
            except (Error, OSError) as error:
                applied = -1
                if told != (told := str(error)):
                    log.warning("the files of jobs are not indexed now", why=told)
            await asyncio.sleep(EVERY_S)

    async def _review(self) -> None:
        """Go through all jobs again and again, without making a question wait for that."""
        while True:
            with contextlib.suppress(Error, OSError):  # ``_follow`` meets and logs the same.
                await self._review_once()
            await asyncio.sleep(WHOLE_EVERY_S)

    async def _review_once(self) -> None:
        failed, after = set(self._progress.unreadable), (0, 0)
        while True:
            began_s = time.monotonic()
            sources, cursor = await self.store.job_outputs.of_ended(after, JOBS_AT_ONCE)
            if cursor == after:
                break
            again = failed.intersection(each.image for each in sources)
            failed -= again
            self._progress.unreadable -= again
            await self._add(sources)
            after = cursor
            await asyncio.sleep(REVIEW_REST * (time.monotonic() - began_s))
        self._progress.unreadable -= failed  # They are those of volumes, or of purged jobs.
        await self._add(await self.store.job_outputs.in_volumes(with_drafts=False))
        await self._drop_expired()

    async def _catch_up_for_a_while(self) -> bool:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(CATCH_UP_S):
                outdated = await asyncio.shield(self.live.refresh_all())
                await self._catch_up(with_open=True)
                return not (self._progress.unreadable or outdated)
        return False

    async def _catch_up(self, *, with_open: bool) -> None:
        """Several tasks may do this at once: indexing a source twice does no harm."""
        outputs, progress = self.store.job_outputs, self._progress
        if progress.generation != self.index.generation:
            generation = self.index.generation
            progress.cursor = await self.index.progress()
            progress.generation = generation
        await self._add(await outputs.in_volumes(with_drafts=with_open))
        if with_open:  # First, so that a job that ends meanwhile is seen at least once.
            await self._add(await outputs.of_open())
        while True:
            after = progress.cursor
            sources, cursor = await outputs.of_ended(after, JOBS_AT_ONCE)
            if cursor == after:
                return
            await self._add(sources)
            if progress.cursor == after:
                progress.cursor = cursor
                if not progress.unreadable:
                    await self.index.record_progress(cursor)

    async def _add(self, sources: Sequence[Source]) -> None:
        unknown = await self.index.unknown(sources) if sources else []
        unknown = [each for each in unknown if each.image not in self._progress.unreadable]
        for start in range(0, len(unknown), SOURCES_AT_ONCE):
            read = []
            doubtful = {}
            for source in unknown[start : start + SOURCES_AT_ONCE]:
                try:
                    files, doubtful[source] = await self._read(source)
                    read.append((source, files))
                except StorageFullError:
                    raise
                except Error as error:
                    self._progress.unreadable.add(source.image)
                    log.info("a job's files are not indexed", job=source.job_id, why=str(error))
            await self.index.put(read, doubtful)

    async def _read(self, source: Source) -> tuple[Files, list[str]]:
        """Return a source's files, and the paths of those that others may have written."""
        old, new = None, ImageId(source.image)
        if source.volume_id:
            if (before := await self.store.job_outputs.before(source)) is None:
                return [], []  # Its own changes can no longer be told from those of others.
            old = before[1]
        for image in filter(None, (old, new)):
            await self.fs.have_index(image)
        writers = await self.store.job_outputs.live_writers(source) if source.volume_id else []

        def read() -> tuple[Files, list[str]]:
            config = self.images.manifest(new).config
            shown = Scope() if source.volume_id else shared_scope(config)
            hidden = () if source.volume_id else tuple(e + b"/" for e in private_paths(config))
            files = []
            doubtful = []
            for path, _, node in changed_between(self.images, old, new):
                if not (node and stat.S_ISREG(node.mode) and node.size and shown.contains(path)):
                    continue
                if (path + b"/").startswith(hidden):
                    continue
                text = _text(path)
                are_own = [e.is_own for e in _possible_writers(writers, text, node.mtime_ns)]
                if any(are_own) or not writers:
                    files.append((text, bytes.fromhex(hex_of(content_digest(node))), node.size))
                    if not all(are_own):
                        doubtful.append(text)
            return files, doubtful

        return await asyncio.to_thread(read)

    async def _drop_expired(self) -> None:
        after = ""
        while ids := await self.index.job_ids(after, JOBS_AT_ONCE):
            if gone := set(ids) - (await self.store.jobs.owners_of(ids)).keys():
                await self.index.drop(gone)
            after = ids[-1]


def _possible_writers(
    writers: Sequence[LiveWriter], path: str, mtime_ns: int
) -> Sequence[LiveWriter]:
    """TensorBoard puts its writer's host name into a file's name. Otherwise only the time helps."""
    named = [each for each in writers if default_hostname(each.container_id) in path]
    running = [e for e in writers if e.started_at_us <= mtime_ns // 1_000 <= e.ended_at_us]
    return named or running or writers


def _text(path: bytes) -> str:
    return spell(path)


def shown_path(job: JobRow, file: WrittenFile) -> str:
    """Return a file's path below its volume, the working directory or ``$HOSTD_OUTPUT``."""
    tops = () if file.volume_id else (OUTPUT_TARGET, job.program.directory)
    top = next((each for each in tops if file.path.startswith(f"{each}/")), "")
    return file.path[len(top) + 1 :]
