"""Carries out ``hostctl job share``, and decides what a colleague's replay gets of a job."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from hostd.clock import Clock
from hostd.control.jobs.job_views import Found
from hostd.errors import ConflictError, InvalidError, PermissionDeniedError
from hostd.model import BucketMount, Mount, VolumeMount
from hostd.model.job_provenance import JobReaderList, JobReplay, JobSharing
from hostd.model.jobs import JobProgram
from hostd.store import ObjectRow, Store
from hostd.store.pipelines.job_readers import EVERYBODY, ShareJob
from hostd.store.work.job_records import JobRow

MayUse = Callable[[ObjectRow], bool]


@dataclass(frozen=True)
class SharedJobs:
    """Shares jobs. A reader gets a job's code, files and record, and none of its owner's rights."""

    store: Store
    clock: Clock

    async def share(self, found: Found, wanted: JobSharing) -> JobReaderList:
        """Change who may read a job, and return its readers with what a replay of theirs lacks."""
        row = found.row
        if found.position is not None:
            raise InvalidError("an array is only shared whole", hint=f"hostctl job share {row.id}")
        users = [await self.store.users.find(each) for each in wanted.users]
        await self.store.propose(
            ShareJob(
                at_us=self.clock.wall_us(),
                job_id=row.id,
                user_ids=tuple(each.id for each in users) or (EVERYBODY,),
                is_shared=wanted.is_shared,
                has_variables=wanted.with_variables,
            )
        )
        readers = await self.store.job_readers.of(row)
        notes, names = [], [each.name for each in users]
        if not self.store.policy.ownership:
            notes.append("everybody may read every job until hostctl cluster set ownership on")
        elif wanted.is_shared:
            name = names[0] if names else EVERYBODY
            if missing := await self._missing(row, name, lambda e: not e.is_private, JobReplay()):
                notes.append(f"this stays yours, so a replay lacks it: {'; '.join(missing)}")
        elif readers.keys() & {EVERYBODY, *(names or readers)}:
            raise ConflictError(
                f"{found.title} is still shared, with everybody or through its schedule",
                hint=f"hostctl job share --undo {row.id} {row.program.template_id}".strip(),
            )
        return JobReaderList(id=row.id, shared_with=list(readers), notes=notes)

    async def program_for(
        self, found: Found, name: str, may_use: MayUse, wanted: JobReplay
    ) -> JobProgram:
        """Return a job's program without anything that only its owner may have.

        Raises:
            PermissionDeniedError: names all that the replay would lack.
        """
        row = found.row
        if missing := await self._missing(row, name, may_use, wanted):
            raise PermissionDeniedError(
                f"{found.title} cannot be replayed with your rights, because you lack"
                f" {'; '.join(missing)}",
                hint="--env and --secret give the replay your own values;"
                f" {row.owner} can use hostctl volume share and hostctl job share --variables",
            )
        usable = [e for e in row.program.secrets if not await self._unusable("secret", e, may_use)]
        return replace(row.program, secrets=tuple(usable), notify=(), allow_submit=False)

    async def _missing(
        self, row: JobRow, name: str, may_use: MayUse, wanted: JobReplay
    ) -> list[str]:
        program = row.program
        missing = [f"the home of {row.owner}'s workspace"] if program.workspace else []
        missing += await self._missing_secrets(program.secrets, wanted.secrets, may_use)
        missing += [await self._missing_at(row, each, name, may_use) for each in program.mounts]
        if not await self.store.job_readers.has(row, name, with_variables=True):
            names = program.variable_names()
            missing += [f"the value of --env {key}" for key in names if key not in wanted.env]
            missing += ["the variables of its #SBATCH lines"] if program.slurm else []
        return list(filter(None, missing))

    async def _missing_secrets(
        self, secrets: Sequence[str], own: Sequence[str], may_use: MayUse
    ) -> list[str]:
        """A colleague's own secrets stand in for all those that they may not use."""
        return [] if own else [await self._unusable("secret", each, may_use) for each in secrets]

    async def _missing_at(self, row: JobRow, mount: Mount, name: str, may_use: MayUse) -> str:
        for each in (e for e in row.program.inputs if e.path == mount.path):
            source = await self.store.jobs.get(each.job.partition("_")[0])
            if source and (
                source.owner in ("", name) or await self.store.job_readers.has(source, name)
            ):
                return ""
            return f"the files of job {each.name} ({each.job}) at {mount.path}"
        what = ""
        shared = await self.store.live_volumes.of_job(row.id)  # It is among the job's files.
        if isinstance(mount, VolumeMount) and not (shared and shared.id == mount.volume_id):
            what = await self._unusable("volume", mount.volume_id, may_use)
        elif isinstance(mount, BucketMount) and mount.secret:
            what = await self._unusable("secret", mount.secret, may_use)
        return what and f"{what} at {mount.path}"

    async def _unusable(self, kind: str, object_id: str, may_use: MayUse) -> str:
        """Name an object unless it may be used. Nobody knows whether a deleted one was private."""
        if (row := await self.store.objects.find(object_id)) is None:
            return f"an unnamed or deleted {kind}"
        return "" if may_use(row) else f"the private {kind} {row.name}"
