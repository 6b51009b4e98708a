"""Says what a job ran on, protects that from expiry, and runs the job again on exactly that."""

from __future__ import annotations

import asyncio
import secrets
import shlex
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from msgspec.structs import replace

from hostd.clock import Clock
from hostd.config import Config
from hostd.control.access import things
from hostd.control.jobs.expired_images import refuse_expired_image
from hostd.control.jobs.ignored_files import IgnoredFiles
from hostd.control.jobs.job_views import Found, refuse_unbuilt
from hostd.control.jobs.jobs import Jobs, check_program, refuse_call
from hostd.control.pipelines.submission import refuse_template
from hostd.errors import BlobError, ConflictError, Error, NotFoundError
from hostd.fs import FileSystem, ImageStore
from hostd.fs.fetching.away import HolderAwayError
from hostd.ids import ImageId, new_id
from hostd.jobs.controller import DAY_US, JobController
from hostd.jobs.options import index_text, parse_array, signal_text
from hostd.jobs.revisions import as_run, form_at
from hostd.jobs.sweeps import program_of_task
from hostd.jobs.waiting import request_of
from hostd.model import BucketMount, HostMount, Identity, Mount, VolumeMount
from hostd.model.job_provenance import JobChange, JobProvenance, JobRun, VolumeRead
from hostd.model.jobs import GitState, JobProgram, Sweep
from hostd.model.pins import SOURCE_LABEL
from hostd.shared.names import is_same_person
from hostd.shared.units import memory_text, spell_limit, spell_moment
from hostd.store import Store
from hostd.store.access import rule
from hostd.store.sealing import PREFIX as SEALED
from hostd.store.work.job_records import JobAttemptRow, JobRow
from hostd.store.work.job_replays import AddReplay, VolumeCopy
from hostd.store.work.job_volumes import KeepJob, ReadRow
from hostd.store.work.jobs import JobStatus

ATTEMPTS_MAX = 200_000
"""A record covers so many attempts. They are read only for a job that was changed."""
PROTECTION_POLL_S = 0.05


def options_of(row: JobRow) -> dict[str, str]:
    """Return a job's options as ``hostctl submit`` spells them, without variables and mounts."""
    terms, program = row.terms, row.program
    options = {
        "command": shlex.join(program.command),
        "--cpu": f"{terms.cores:g}",
        "--memory": terms.memory_mib and memory_text(terms.memory_mib),
        "--gpus": " or ".join(each.removeprefix("ANY:") for each in terms.gpu),
        "--nodes": terms.nodes,
        "--spread": terms.spread and "yes",
        "--ends-with": terms.ends_with,
        "--network": terms.network,
        "--rdma": terms.rdma and "yes",
        "--host": ", ".join(terms.hosts),
        "--label": ", ".join(map("=".join, terms.labels)),
        "--cloud": terms.cloud,
        "--time": spell_limit(terms.time_s),
        "--begin": terms.begin_at_us and spell_moment(terms.begin_at_us / 1e6),
        "--grace": spell_limit(program.grace_s),
        "--signal": signal_text(program.signal),
        "--warm": program.is_warm and "yes",
        "--retries": terms.retries,
        "--resumable": terms.is_resumable and "yes",
        "--resume-args": shlex.join(program.resume_args),
        "--array": terms.array,
        "--each": program.each and _sweep_text(program.each),
        "--score": program.score,
        "--allow-submit": program.allow_submit and "yes",
        "--class": terms.work_class,
        "--environment": row.environment,
        "--slurm": program.slurm and "yes",
    }
    return {name: str(value) for name, value in options.items() if value}


def _sweep_text(sweep: Sweep) -> str:
    return "; ".join(", ".join(row) for row in (sweep.names, *sweep.rows))


def git_text(git: GitState | None) -> str | None:
    """Return the commit, and how many files differed from it."""
    if git is None:
        return None
    count = git.changed_count
    changed = f" with {count:,} changed file{'s' * (count > 1)}" if count else ""
    return f"{git.commit[:12]}{changed}"


def last_reads(reads: Sequence[ReadRow]) -> dict[str, ReadRow]:
    """Return by volume the version of the last attempt; of an array, the earliest of its tasks'."""
    numbers = {(each.volume_id, each.position): each.attempt for each in reads}
    last = (each for each in reads if each.attempt == numbers[each.volume_id, each.position])
    return {each.volume_id: each for each in reversed(list(last))}


def replayed_reads(reads: Sequence[ReadRow]) -> dict[str, ReadRow]:
    """Return by volume the version that a replay gets.

    That is the last attempt's, as for the code. But if the job has written to the volume, later
    attempts have found its own checkpoints there, so it is the version before its first write.
    """
    return last_reads(reads) | {e.volume_id: e for e in reversed(reads) if e.is_written}


def unrecorded(row: JobRow, reads: Sequence[ReadRow]) -> list[str]:
    """Return a sentence for each input of a job whose content is not on record."""
    if row.terms.is_as_user:
        return ["it came from sbatch, so its code and data are in the directories of its hosts"]
    known, found = {each.volume_id for each in reads}, []
    for mount in row.program.mounts:
        if isinstance(mount, HostMount):
            found.append(f"{mount.path} is the host directory {mount.host_path}, without versions")
        elif isinstance(mount, BucketMount):
            found.append(f"{mount.path} is the bucket {mount.bucket}, without versions")
        elif mount.volume_id not in known and mount.path not in row.program.input_volumes():
            why = "it ran before versions were recorded, or it could not start"
            why = why if row.status.started_at_us else "it has not started"
            found.append(f"the version of the volume at {mount.path} is not recorded: {why}")
    return found


@dataclass(frozen=True)
class Provenance:
    """Carries out ``hostctl job keep`` and ``job replay``, and shows what they are about."""

    config: Config
    store: Store
    clock: Clock
    images: ImageStore
    fs: FileSystem
    job_controller: JobController
    jobs: Jobs

    async def of(self, found: Found, attempt: int = 0) -> JobProvenance:
        """Return what a job or task ran on, or only one of its attempts."""
        store = self.store
        row = await (self._at(found, attempt) if attempt else as_run(store, *found))
        reads = await store.job_volumes.read_by(row.id, found.position)
        reads = [each for each in reads if attempt in (0, each.attempt)]
        template = row.program.template_id
        image = await store.images.find(row.terms.image_id) if row.terms.image_id else None
        is_kept = bool(await store.job_volumes.kept([row.id]))
        gone = []
        if row.layers and await store.job_expiry.has_expired(row.layers[-1]):
            gone.append("its image has expired, because the job was not kept")
        days = self.config.limits.job_days
        expires = days and row.status.ended_at_us and not is_kept
        return JobProvenance(
            id=found.id,
            git=row.program.git,
            image_id=row.terms.image_id,
            image_names=list(image.names) if image is not None else [],
            sources={
                name.removeprefix(SOURCE_LABEL): content
                for name, content in (image.config.labels if image is not None else {}).items()
                if name.startswith(SOURCE_LABEL)
            },
            mount_paths=[each.path for each in row.program.mounts],
            volumes=_volume_reads(row, reads),
            unrecorded=unrecorded(row, reads) + await self._brought_by_locks(found, reads) + gone,
            changes=await self._changes(found),
            replay_of=row.program.replay_of,
            is_kept=is_kept,
            expires_at_us=row.status.ended_at_us + days * DAY_US if expires else None,
            command=list(program_of_task(row.program, found.position).command),
            runs=await self._runs(found, row),
            inputs=list(row.program.inputs),
            submitted_by=f"the schedule of job {template}"
            if template
            else row.program.submitted_by,
            shared_with=rule.grants_of(store, things.of_job(row)),
        )

    async def attempt_read_by(self, found: Found, reader: Found) -> int:
        """Return the attempt whose files another job has as an input; 0 if it is the last."""
        while reader.row.program.replay_of:  # A replay has the files that its original had.
            original = await self.store.jobs.get(reader.row.program.replay_of.partition("_")[0])
            if original is None:
                return 0
            reader = Found(original)
        program = reader.row.program
        path = next((each.path for each in program.inputs if each.job == found.id), "")
        taken = await self.store.volumes.latest(program.input_volumes().get(path, ""))
        attempts = await self.store.jobs.attempts(found.row.id, found.position)
        before = [each.number for each in attempts if taken and each.started_at_us < taken.at_us]
        return max(before, default=0) if len(before) < len(attempts) else 0

    async def _at(self, found: Found, number: int) -> JobRow:
        row = found.row
        for each in await self.store.jobs.attempts(row.id, found.position, limit=ATTEMPTS_MAX):
            if each.number == number:
                revisions = await self.store.job_actions.revisions(row.id)
                return form_at(row, revisions, each)
        raise NotFoundError(f"{found.title} has no attempt {number}")

    async def _runs(self, found: Found, shown: JobRow) -> list[JobRun]:
        """Return each program that has run, unless all attempts had that of ``shown``."""
        if not (revisions := await self.store.job_actions.revisions(shown.id)):
            return []
        newest = await self.store.jobs.get(shown.id) or found.row
        attempts = await self.store.jobs.attempts(shown.id, found.position, limit=ATTEMPTS_MAX)
        groups: dict[object, tuple[JobRow, list[JobAttemptRow]]] = {}
        differs = False
        for each in sorted((e for e in attempts if e.began_at_us), key=lambda e: e.started_at_us):
            form = form_at(newest, revisions, each)
            differs |= _program_key(form) != _program_key(shown.of_task(each.position))
            groups.setdefault(_program_key(form), (form, []))[1].append(each)
        if not differs:
            return []
        return [
            JobRun(
                tasks=index_text(sorted({e.position for e in group})) if form.terms.array else "",
                attempts=sorted({each.number for each in group}),
                git=form.program.git,
                image_id=form.terms.image_id,
                command=list(program_of_task(form.program, found.position).command),
            )
            for form, group in groups.values()
        ]

    async def _changes(self, found: Found) -> list[JobChange]:
        """Return the changes of a job. Those of a task leave out what only its siblings got."""
        row, position = found
        earlier = await self.store.job_actions.revisions(row.id)
        actions = await self.store.job_actions.of([row.id]) if earlier else []
        tasks = {each.at_us: each.position for each in actions if each.code == "revised"}
        forms = [row._replace(terms=e.terms, program=e.program, layers=e.layers) for e in earlier]
        changes = []
        for revision, old, new in zip(earlier, forms, [*forms[1:], row], strict=False):
            task = tasks.get(revision.at_us)
            if position is None:
                what = _changed_in_array(old, new, task)
            elif task in (None, position):
                what = _changed(old.of_task(position), new.of_task(position))
            else:
                continue
            what = what or ["its saved files"]
            changes.append(JobChange(at_us=revision.at_us, user=revision.user, what=what))
        return changes

    async def keep(self, found: Found, *, is_kept: bool) -> None:
        """Protect a whole job from expiry, or end that."""
        if is_kept and not found.row.status.ended_at_us:
            refuse_unbuilt(found, "hostctl job keep")
        if is_kept and found.row.layers:
            await self._replicate(found.row.layers[-1])
        await self.store.propose(
            KeepJob(at_us=self.clock.wall_us(), id=found.row.id, is_kept=is_kept)
        )
        # Whoever prunes a volume next counts on all versions being protected.
        while await self.store.job_volumes.is_being_protected(found.row.id):  # noqa: ASYNC110
            await asyncio.sleep(PROTECTION_POLL_S)

    async def _replicate(self, image: ImageId) -> None:
        """Return when a job's image has its copies, which its start has not waited for."""
        with suppress(BlobError, NotFoundError, HolderAwayError):  # Its files are worth keeping.
            await self.jobs.registration.builder.replication.replicate(image)

    async def replay(
        self, found: Found, program: JobProgram, new: str, who: Identity
    ) -> tuple[JobRow, list[str]]:
        """Queue a new job on what an earlier one ran on, and return it with notes for its owner.

        Args:
            program: the job's, with the variables and secrets that the replay gets.

        Raises:
            NotFoundError: names all that is gone.
        """
        refuse_call(found, "replay")
        refuse_template(found, "replay")
        refuse_unbuilt(found, "a replay")
        check_program(program.command, program.env)
        user_id = who.user_id if program.allow_submit else ""
        program = replace(program, submitted_by="", template_id="", user_id=user_id)
        row, new = found.row._replace(program=program), new or new_id("fc")
        if (known := await self.store.jobs.get(new)) is not None:
            if (known.owner, known.program.replay_of) != (who.name, found.id):
                raise ConflictError(f"another job has the id {new}")
            return known, []
        if who.name != row.owner:  # The recipe may have its owner's credentials.
            row = row._replace(terms=replace(row.terms, recipe=""))
        reads = await self.store.job_volumes.read_by(row.id, found.position)
        await self._check_stored(found._replace(row=row), reads)
        array = row.terms.array if found.position is None else str(found.position)
        terms = replace(row.terms, array=array, begin_at_us=0, has_inputs=False)
        self.jobs.check_count(await self.job_controller.ready(), who.name)
        for own in map(terms.of_task, (None, *terms.of_tasks)):
            self.jobs.time_limit_s(own.time_s)
            self.jobs.check_possible(
                request_of(new, row.name, who.name, own, at_us=0, priority=0, copies=1)
            )
        written = {each.volume_id for each in reads if each.is_written}
        if (shared := await self.store.live_volumes.of_job(row.id)) is not None:
            written.discard(shared.id)  # Its copy gets no name, and goes with the replay.
        copies = {
            key: self._copy(read, new, is_written=key in written)
            for key, read in replayed_reads(reads).items()
            if _mount_of(row, key) is not None
        }
        slurm = row.program.slurm and replace(row.program.slurm, key=secrets.token_hex(32))
        mounts = tuple(_on_copy(each, copies) for each in row.program.mounts)
        tasks = len(parse_array(array).indexes)
        command = AddReplay(
            at_us=self.clock.wall_us(),
            id=new,
            name=f"{row.name.removesuffix('-replay')[:57]}-replay",
            owner=who.name,
            environment=row.environment,
            terms=terms,
            program=replace(row.program, mounts=mounts, slurm=slurm, replay_of=found.id),
            layers=row.layers,
            numbers=tasks if slurm else 1,
            status=JobStatus(is_released=True, counts={"queued": tasks}),
            original=row.id,
            user_id=who.user_id,
            copies=tuple(copies.values()),
        )
        await self.store.propose(
            await self._without_ignored(row, await self._with_code(row, command))
        )
        await self.jobs.shared_directories.places.tell_scheduler()
        await self.job_controller.catch_up()
        added = await self.store.jobs.get(new)
        assert added is not None, new
        notes = _notes(row, reads, command.copies, who.name)
        if row.program.image_warning:
            notes.append(row.program.image_warning)
        notes += await self.jobs.cuda_notes(terms, row.program, row.layers)
        for copy in command.copies:
            if (live := await self.store.live_volumes.get(copy.of_id)) and not live.job_id:
                notes.append(
                    f"{live.title} may have changed while the job ran; the replay has a copy of"
                    f" version {copy.of_version}, which was saved before the job's start"
                )
        if found.row.program.allow_submit and not program.allow_submit:
            notes.append("the replay may not submit jobs, which its code would do in your name")
        if await self._runs(found, found.row):
            notes.append(
                "earlier attempts had other code, packages, variables or another command; the"
                " replay has those of the last one from the start, so its results may differ"
                + (
                    "; a replay of one task has what that task ran"
                    if array and found.position is None
                    else ""
                )
            )
        return added, notes

    async def _with_code(self, row: JobRow, command: AddReplay) -> AddReplay:
        """Let the copy of a shared directory begin with the code that the job was given last."""
        if (shared := await self.store.live_volumes.of_job(row.id)) is None:
            return command
        code = await self.jobs.shared_directories.code_of(row.layers, row.program.directory)
        copies = (
            replace(e, image_id=code, of_image_id=e.image_id) if e.of_id == shared.id else e
            for e in command.copies
        )
        return replace(command, copies=tuple(copies))

    async def _without_ignored(self, row: JobRow, command: AddReplay) -> AddReplay:
        """Return a replay as its owner may have it: a colleague gets no file that git ignores."""
        if is_same_person(command.owner, row.owner):
            return command
        ignored, layers = IgnoredFiles(self.images, self.fs), command.layers
        if row.program.ignored_by_git:
            layers = (await ignored.code_for_reader(row), *layers[1:])
        shared = await self.store.live_volumes.of_job(row.id)
        volumes = row.program.input_volumes()
        sources = {volumes[each.path]: each.job.partition("_")[0] for each in row.program.inputs}
        copies = []
        for copy in command.copies:
            image = copy.image_id
            if shared is not None and copy.of_id == shared.id and row.program.ignored_by_git:
                image = await ignored.directory_for_reader(row, image)
            elif copy.of_id in sources and (job := await self.store.jobs.get(sources[copy.of_id])):
                image = await ignored.input_for_reader(job, image)
            copies.append(
                replace(copy, image_id=image, of_image_id=copy.of_image_id or copy.image_id)
            )
        made = {e.image_id for e in copies if e.image_id != e.of_image_id}
        if made := made | (set(layers) - set(row.layers)):
            await self.jobs.copies.secure(images=made)
        program = replace(command.program, ignored_by_git=(), image_options=())
        return replace(command, layers=layers, program=program, copies=tuple(copies))

    def _copy(self, read: ReadRow, job_id: str, *, is_written: bool) -> VolumeCopy:
        manifest = self.images.manifest(read.image_id) if read.version else None
        return VolumeCopy(
            id=new_id("vo"),
            name=f"{read.name[:50]}-replay-{job_id[-6:]}" if is_written else None,
            of_id=read.volume_id,
            of_name=read.name,
            of_version=read.version,
            image_id=read.image_id,
            entries=manifest.entries if manifest else 0,
            size_bytes=manifest.size_bytes if manifest else 0,
        )

    async def _brought_by_locks(self, found: Found, reads: Sequence[ReadRow]) -> list[str]:
        """Return a sentence for each volume of which a job has seen more than one version."""
        names = {each.volume_id: each.name for each in reads}
        return [
            "it has taken locks after other work, and so has also read later versions of volume"
            f" {names[volume_id]} ({first if first == last else f'{first} to {last}'} at least)"
            for volume_id, first, last in await self.store.volume_locks.versions_of(
                found.row.id, found.position
            )
            if volume_id in names
        ]

    async def _check_stored(self, found: Found, reads: Sequence[ReadRow]) -> None:
        row, gone = found.row, []
        if further := await self._brought_by_locks(found, reads):
            raise ConflictError(
                f"{found.title} cannot be replayed: {further[0]}",
                hint="hostctl job rerun runs it on today's data",
            )
        if row.terms.is_as_user:
            raise ConflictError(
                f"{found.title} cannot be replayed: {unrecorded(row, reads)[0]}",
                hint="hostctl submit --slurm takes the same script, and records its files",
            )
        await refuse_expired_image(self.store, found.title, row.layers)
        chosen = replayed_reads(reads)
        needed = {row.layers[-1]: f"its image {row.layers[-1]}", row.layers[0]: "its code"}
        if row.terms.recipe and await self.store.images.find(row.layers[-1]) is not None:
            del needed[row.layers[-1]]  # If it is lost, the replay builds it again.
        needed |= dict.fromkeys(row.layers[1:-1], "the files of its workspace")
        for mount in row.program.mounts:
            if not isinstance(mount, VolumeMount):
                continue
            if (read := chosen.get(mount.volume_id)) is None:
                gone.append(f"the version of the volume at {mount.path}, which was not recorded")
            elif not read.is_stored:
                why = f" ({read.why_released})" if read.why_released else ""
                gone.append(f"version {read.version} of volume {read.name}{why}")
            elif read.version:
                needed[read.image_id] = f"version {read.version} of volume {read.name}"
        for image, what in needed.items():
            try:
                await self.fs.have_index(image)
            except Error as error:
                gone.append(f"{what} ({error.text})")
        named = (each for each in row.program.secrets if not each.startswith(SEALED))
        gone += [f"its secret {each}" for each in named if not await self.store.objects.find(each)]
        if gone:
            raise NotFoundError(
                f"{found.title} cannot be replayed, because this is gone: {'; '.join(gone)}",
                hint="hostctl job rerun runs it on today's data; hostctl job keep protects a job's",
            )


def _program_key(row: JobRow) -> object:
    return row.layers, row.program.command, frozenset(row.program.env.items())


def _mount_of(row: JobRow, volume_id: str) -> VolumeMount | None:
    mounts = (each for each in row.program.mounts if isinstance(each, VolumeMount))
    return next((each for each in mounts if each.volume_id == volume_id), None)


def _on_copy(mount: Mount, copies: dict[str, VolumeCopy]) -> Mount:
    if isinstance(mount, VolumeMount):
        return replace(mount, volume_id=copies[mount.volume_id].id)
    return mount


def _volume_reads(row: JobRow, reads: Sequence[ReadRow]) -> list[VolumeRead]:
    groups: dict[tuple[str, int], list[ReadRow]] = {}
    for each in reads:
        groups.setdefault((each.volume_id, each.version), []).append(each)
    return [
        VolumeRead(
            path=mount.path,
            name=group[0].name,
            version=version,
            attempts=sorted({each.attempt for each in group}),
            is_written=any(each.is_written for each in group),
            is_gone=not group[0].is_stored,
            why_gone="" if group[0].is_stored else group[0].why_released,
        )
        for (volume_id, version), group in groups.items()
        if (mount := _mount_of(row, volume_id)) is not None
        and mount.path not in row.program.input_volumes()
    ]


def _changed(old: JobRow, new: JobRow) -> list[str]:
    # The values of a sweep never change, and may be many.
    before, after = (
        options_of(each._replace(program=replace(each.program, each=None))) for each in (old, new)
    )
    what = [
        f"{name} from {before.get(name, 'none')} to {after.get(name, 'none')}"
        for name in {**before, **after}
        if before.get(name) != after.get(name)
    ]
    what += [
        f"--env {k}" for k, value in new.program.env.items() if old.program.env.get(k) != value
    ]
    if old.layers[-1:] != new.layers[-1:]:
        what.append(f"the image, which had been {old.layers[-1]}")
    if old.layers[:-1] != new.layers[:-1]:
        git = git_text(old.program.git)
        what.append(f"the code, which had been {git}" if git else "the code")
    return what


def _changed_in_array(old: JobRow, new: JobRow, task: int | None) -> list[str]:
    """Name what has changed for all tasks, and then what has changed otherwise for single ones."""
    common = _changed(old, new)
    own: dict[str, list[int]] = {}
    for index in sorted({*old.changed_tasks, *new.changed_tasks}) if task is None else [task]:
        for text in _changed(old.of_task(index), new.of_task(index)):
            if text not in common:
                own.setdefault(text, []).append(index)
    return common + [f"task {index_text(indexes)}: {text}" for text, indexes in own.items()]


def _notes(
    row: JobRow, reads: Sequence[ReadRow], copies: Sequence[VolumeCopy], who: str
) -> list[str]:
    notes = [f"{each}: the replay has it as it is now" for each in unrecorded(row, reads)]
    if row.program.ignored_by_git and not is_same_person(who, row.owner):
        notes.append(f"the replay lacks the files that git ignores, which stay {row.owner}'s")
    for copy in copies:
        versions = sorted({each.version for each in reads if each.volume_id == copy.of_id})
        if len(versions) > 1:
            notes.append(
                f"its attempts began with versions {versions[0]} to {versions[-1]} of volume"
                f" {copy.of_name}; the replay has version {copy.of_version}"
            )
        if copy.name:
            notes.append(f"what it writes to {copy.of_name} goes to the new volume {copy.name}")
    return notes
